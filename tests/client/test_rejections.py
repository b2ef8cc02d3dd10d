"""What a refusal shows: the value that it met, and whether it is an earlier answer."""

import pickle

import grpc
import pytest

from kvraft_client import (
    Client,
    ConditionFailed,
    Conflict,
    InvariantViolated,
    TransactionConflict,
    actions,
    operations,
)
from kvraft_client._results.keys import Entry
from kvraft_client._wire.quoting import found, shown
from kvraft_client.conditions import value
from tests.support.client.fake_node import bare, deny, lost

Code = grpc.StatusCode


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (b"alice", '"alice"'),
        ("Grüße 🙂".encode(), '"Grüße 🙂"'),
        (b'say "no"\\', r'"say \"no\"\\"'),
        (b"\x1b[2J\a\r\n\t\x7f", r'"\x1b[2J\x07\r\n\t\x7f"'),
        ("\u202eevil\u0085\u2028".encode(), r'"\u{202e}evil\u{85}\u{2028}"'),
        (b"\xff\x00", r'"\xff\x00"'),
        (b"", '""'),
        (b"x" * 61, '"' + "x" * 60 + '"... (61 bytes)'),
        ("é".encode() * 1_000, '"' + "é" * 60 + '"... (2000 bytes)'),
        ("🙂".encode() * 60, '"' + "🙂" * 60 + '"'),
        ("🙂".encode() * 61, '"' + "🙂" * 60 + '"... (244 bytes)'),
    ],
    ids=range(11),
)
def test_data_are_shown_as_text_that_harms_no_terminal(data, told):
    assert shown(data) == told


def test_of_many_entries_a_few_are_shown():
    entries = [Entry(b"%d" % number, b"v", 1, 2, 2) for number in range(9)]

    assert found(entries) == '"0" is "v", "1" is "v", "2" is "v", 6 more'


def test_a_conflict_shows_what_stands_there(store, connect):
    kv = connect(store)
    kv.put("seat", "bob\x1b[31m")

    with pytest.raises(
        Conflict,
        match=r"^compare-and-set failed because \'seat\' is not as expected: "
        r'its value is "bob\\x1b\[31m"$',
    ):
        kv.cas("seat", "alice", expect_value="free")
    with pytest.raises(Conflict, match=r"is not as expected: the key is absent$"):
        kv.cas("seat/2", "alice", expect_value="free")
    with pytest.raises(
        ConditionFailed, match=r'clause 0 of its condition is false; "seat" is "bob\\x1b\[31m"$'
    ):
        kv.put("seat", "alice", when=value("seat") == "free")


def test_a_modify_that_gives_up_shows_what_stands_there(store):
    def other_writes(kv):
        def change(found):
            kv.put("n", "theirs")
            return b"mine"

        return change

    with Client(store.endpoints) as kv, pytest.raises(Conflict, match=r'its value is "theirs"$'):
        kv.modify("n", other_writes(kv), max_attempts=2)


def test_a_transaction_shows_what_was_changed(store):
    def late(kv):
        with kv.transaction() as t:
            t.put("b", t.get("a").value)
            kv.put("a", "2")

    with Client(store.endpoints) as kv:
        kv.put("a", "1")
        with pytest.raises(TransactionConflict, match=r'now "a" is "2"$'):
            late(kv)


# -- answers that were given before


def test_a_refusal_that_is_repeated_says_so(store, connect):
    """The seat is free by now, but this key has its answer for ten minutes."""
    kv = connect(store)
    kv.put("seat", "bob")

    with pytest.raises(Conflict) as first:
        kv.cas("seat", "alice", expect_value="free", idempotency_key="a")
    kv.put("seat", "free")
    with pytest.raises(Conflict, match="new key for a new") as again:
        kv.cas("seat", "alice", expect_value="free", idempotency_key="a")
    assert (first.value.replayed, again.value.replayed) == (False, True)
    assert kv.cas("seat", "alice", expect_value="free", idempotency_key="b").value == b"alice"


def test_a_false_condition_that_is_repeated_says_so(store, connect):
    kv = connect(store)
    free = value("seat") == "free"
    with pytest.raises(ConditionFailed):
        kv.put("seat", "alice", when=free, idempotency_key="a")

    with pytest.raises(ConditionFailed, match="same idempotency key") as again:
        kv.put("seat", "alice", when=free, idempotency_key="a")
    assert again.value.replayed


def test_a_failed_swap_that_is_repeated_says_so(store, connect):
    """`try_cas` raises nothing that could say it."""
    kv = connect(store)
    kv.put("seat", "bob")
    first = kv.try_cas("seat", "alice", expect_value="free", idempotency_key="a")
    kv.put("seat", "free")

    again = kv.try_cas("seat", "alice", expect_value="free", idempotency_key="a")
    assert (first.swapped, first.replayed) == (False, False)
    assert (again.swapped, again.replayed) == (False, True)


def test_a_success_that_is_repeated_says_so(store):
    """What the first answer gave may have ended by now: a leader's key has expired, say."""
    kv = Client(store.endpoints)
    free = {"expect_absent": True, "idempotency_key": "a"}
    calls = [
        lambda: kv.try_cas("leader", "a", **free),
        lambda: kv.update("n", actions.add(1), idempotency_key="b"),
        lambda: kv.txn(then=[operations.put("k", "v")], idempotency_key="c"),
        lambda: kv.leases.grant(ttl=60, idempotency_key="d"),
        lambda: kv.put("k", "v", idempotency_key="e"),
        lambda: kv.cas("l", "v", expect_absent=True, idempotency_key="f"),
    ]
    first = [call() for call in calls]
    kv.delete("leader")

    again = [call() for call in calls]
    assert [each.replayed for each in first] == [False] * 6
    assert [each.replayed for each in again] == [True] * 6
    assert again == first
    assert all(pickle.loads(pickle.dumps(each)).replayed for each in again)
    assert not kv.modify("k", lambda _: "w").replayed


def test_a_refusal_of_the_store_says_so_too(start, connect):
    node = start()
    node.script["Update"] = [deny(Code.FAILED_PRECONDITION, "INVARIANT", replayed="true")] * 2
    kv = connect(node)

    with pytest.raises(InvariantViolated, match="same idempotency key"):
        kv.update("n", actions.add(1), idempotency_key="a")
    with pytest.raises(InvariantViolated, match="denied") as own:
        kv.update("n", actions.add(1))  # this client's own copy: nothing to tell
    assert "earlier" not in str(own.value)


def test_a_lost_reply_is_nobodys_second_try(start, connect):
    node = start()
    kv = connect(node)
    kv.put("seat", "bob")
    node.script["CompareAndSet"] = [lost(bare(Code.UNAVAILABLE))]

    result = kv.try_cas("seat", "alice", expect_value="free")
    assert (bool(result), result.replayed) == (False, False)
    assert kv.metrics().replayed == 1
