"""After a lost response, every result and every outcome is true, or is an error."""

import pickle
import time
from dataclasses import fields, is_dataclass, replace

import grpc
import pytest

from kvraft_client import (
    Applied,
    Client,
    Conflict,
    Entry,
    KeyIdentity,
    NeverApplied,
    OutcomeUnknown,
    Refused,
    ValueOmitted,
    actions,
    operations,
)
from kvraft_client.conditions import version
from kvraft_client.recipes import TokenPool
from kvraft_client.testing import MemoryStore
from tests.support.client.fake_node import bare, lost
from tests.support.client.fixtures import connect_on_both_streams

pytestmark = pytest.mark.tier("slow")

connect = connect_on_both_streams("slow")
LOST = lost(bare(grpc.StatusCode.UNAVAILABLE))
FALSE = version("k") == 7
OTHER = operations.put("other", "v")
READS = [operations.get("k"), operations.list("k"), operations.get("k")]
WRITES = {
    "put": ("Put", lambda kv, v, **o: kv.put("k", v, **o)),
    "put-false": ("Put", lambda kv, v, **o: kv.put("k", v, when=FALSE, **o)),
    "update": ("Update", lambda kv, _, **o: kv.update("k", actions.append("x"), **o)),
    "update-false": ("Update", lambda kv, v, **o: kv.update("k", actions.set(v), when=FALSE, **o)),
    "cas": ("CompareAndSet", lambda kv, v, **o: kv.cas("k", v, expect_version=1, **o)),
    "cas-conflict": ("CompareAndSet", lambda kv, v, **o: kv.cas("k", v, expect=None, **o)),
    "try-cas-conflict": ("CompareAndSet", lambda kv, v, **o: kv.try_cas("k", v, expect=None, **o)),
    "cas-false": ("CompareAndSet", lambda kv, v, **o: kv.cas("k", v, expect=None, when=FALSE, **o)),
    "delete": ("Delete", lambda kv, _, **o: kv.delete("k", **o)),
    "delete-conflict": ("Delete", lambda kv, _, **o: kv.delete("k", expect=None, **o)),
    "delete-prefix": ("Delete", lambda kv, _, **o: kv.delete_prefix("k", **o)),
    "delete-range": ("Delete", lambda kv, _, **o: kv.delete_range("k", "l", **o)),
    "txn": ("Txn", lambda kv, _, **o: kv.txn(then=[*READS, OTHER], **o)),
    "txn-false": ("Txn", lambda kv, _, **o: kv.txn(when=FALSE, then=[OTHER], **o)),
    "txn-orelse": ("Txn", lambda kv, _, **o: kv.txn(when=FALSE, orelse=[*READS, OTHER], **o)),
    "txn-many": ("Txn", lambda kv, _, **o: kv.txn(when=FALSE, orelse=[*READS * 70, OTHER], **o)),
}
SLOW = pytest.mark.tier("slow")
SIZES = [pytest.param(0, marks=SLOW), 5_000, pytest.param(1_000_000, marks=SLOW)]


def result_of(write, kv, value):
    try:
        return write(kv, value)
    except Conflict as conflict:
        return conflict


def assert_same_or_omitted(found, wanted):
    """Compare every part of two results that can be read without an error."""
    if isinstance(wanted, tuple):
        assert len(found) == len(wanted)
        for pair in zip(found, wanted, strict=True):
            assert_same_or_omitted(*pair)
    elif is_dataclass(wanted) or isinstance(wanted, Conflict):
        assert (type(found), bool(found)) == (type(wanted), bool(wanted))
        names = [each.name for each in fields(wanted)] if is_dataclass(wanted) else ["current"]
        for name in (each for each in names if not each.endswith("_omitted")):
            try:
                assert_same_or_omitted(getattr(found, name), getattr(wanted, name))
            except ValueOmitted:
                assert name in {"value", "results", "entries"}
    else:
        assert found == wanted


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("name", WRITES)
def test_a_retried_write_has_the_same_result(start, connect, name, size):
    (method, write), value, node = WRITES[name], b"v" * size, start()
    kv = connect(node)
    kv.put("k", value)
    node.script[method] = [LOST]
    found = result_of(write, kv, value)
    with MemoryStore() as store, Client(store.endpoints) as undisturbed:
        undisturbed.put("k", value)
        wanted = result_of(write, undisturbed, value)

    assert kv.metrics().replayed == 1
    assert_same_or_omitted(found, wanted)
    if "cas-" in name or name == "delete-conflict":
        assert (found.current if isinstance(found, Conflict) else found.entry).value == value


def ask(kv, identity):
    """Return the type of a request's outcome, or None if the store no longer knows it."""
    try:
        return type(kv.outcome(identity))
    except OutcomeUnknown as error:
        if error.reason != "SESSION_EXPIRED":
            raise
    return None


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("key", [None, "order-17"], ids=["session", "key"])
@pytest.mark.parametrize("name", WRITES)
def test_an_outcome_is_true_or_unknown(store, connect, name, key, size):
    kv, value = connect(store), b"v" * size
    kv.put("k", value)
    before = kv.list("")
    store.lose_answer()
    with pytest.raises(OutcomeUnknown) as raised:
        WRITES[name][1](kv, value, idempotency_key=key)
    identity = pickle.loads(pickle.dumps(raised.value)).identity
    truth = Refused if kv.list("") == before else Applied

    assert ask(connect(store), identity) is truth
    assert ask(kv, replace(identity, has_orelse=None)) in {truth, None}
    store.advance(3_700)
    kv.put("traffic", "")
    assert ask(kv, identity) is None


@pytest.mark.parametrize("keys", [1, 200])
def test_a_commit_that_had_a_conflict_is_refused(store, kv, keys):
    def commit():
        with kv.transaction() as t:
            t.get_many(names)
            t.put("receipt", "30")
            kv.put("0", bytes(5_000))
            store.lose_answer()

    names = [str(number) for number in range(keys)]
    kv.txn(then=[operations.put(each, "") for each in names])
    with pytest.raises(OutcomeUnknown) as raised:
        commit()

    assert kv.outcome(raised.value.identity).reason == "CONDITION"


@pytest.mark.parametrize(
    ("age_s", "outcome"), [(1, NeverApplied), (590, NeverApplied), (600, None), (-60, None)]
)
def test_a_missing_record_counts_only_while_the_store_would_have_it(store, connect, age_s, outcome):
    assert ask(connect(store), KeyIdentity(b"new", time.time() - age_s)) is outcome


def test_a_missing_record_is_unknown_without_the_time_of_the_attempt(kv):
    with pytest.raises(OutcomeUnknown, match="sent_at="):
        kv.outcome(KeyIdentity(b"new"))


def test_a_repeated_call_keeps_the_time_of_the_first_attempt(store, connect):
    kv = connect(store)
    for _ in range(2):
        store.lose_answer()
        with pytest.raises(OutcomeUnknown) as raised:
            kv.update("sold", actions.add(1), idempotency_key="order-17")
        store.advance(400)
    kv.put("traffic", "")

    assert (ask(kv, raised.value.identity), kv.get("sold")) == (None, "1")


def test_every_use_of_an_omitted_value_says_how_to_read_it(store, connect):
    kv = connect(store)
    kv.put("k", bytes(800_000))
    listing = operations.list("k", keys_only=True)
    done = kv.txn(then=[*READS[:1] * 2, listing, operations.txn(then=[listing])])
    _, large, listed, nested = done.results

    for entry in (
        large,
        *listed.entries,
        *nested.results[0].entries,
        *kv.list("k", keys_only=True),
        pickle.loads(pickle.dumps(large)),
        Entry(b"k", b"", 1, 2, 2, value_omitted=True),
    ):
        assert (entry, hash(entry)) == (large, hash(large))
        assert "value=<omitted>" in repr(entry)
        for use in lambda it: it.value, lambda it: it == b"":
            with pytest.raises(ValueOmitted, match=r"get\(b'k', revision=2\)"):
                use(entry)


@SLOW
def test_a_repeated_order_gets_its_tokens_after_a_lost_response(start):
    node = start()
    with Client(node.endpoint) as kv:
        pool = TokenPool(kv, "vouchers")
        pool.mint([f"{number:0100}" for number in range(100)])
        first = pool.take("order", 50)
        node.script["Txn"] = [LOST]

        assert pool.take("order", 50) == first
