"""`kv.undo`, against the real state machine."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace

import pytest

from kvraft_client import AsyncClient, Client, Compacted, InvalidRequest, LockLost
from kvraft_client.operations import delete, put
from kvraft_client.testing import MemoryStore
from tests.support.client.undoing import (  # noqa: F401 - fixtures
    InterruptedUndoError,
    OvertakenClient,
    interrupt,
    kv,
    next_revision,
    once,
    store,
    undoer,
    values,
)

# ruff: noqa: F811 - the fixtures


class Mistake:
    """Remembers the revisions that are written in `with mistake():` blocks."""

    def __init__(self, kv):
        self.kv, self.revisions = kv, set()

    @contextmanager
    def __call__(self):
        since = next_revision(self.kv)
        yield
        self.revisions |= {it.revision for it in self.kv.history(prefix="", since=since).events}

    def undo(self, client=None, prefix="", **options):
        client = client or self.kv
        history = client.history(prefix=prefix, since=f"rev:{min(self.revisions)}")
        return client.undo(history, where=lambda it: it.revision in self.revisions, **options)


@pytest.fixture
def mistake(kv):
    return Mistake(kv)


def kept(result):
    return {each.key.decode(): each.reason for each in result.kept}


def close(kv, **grants):
    """Turn access control on, and return a token for `root` and for each user with its grants."""
    kv.access.add_user("root", roles=["admin"])
    for name, given in grants.items():
        kv.access.set_role(name, given)
        kv.access.add_user(name, roles=[name])
    return {name: kv.access.create_token(name).secret for name in ("root", *grants)}


# -- Runs


def test_each_key_returns_to_its_earlier_state_unless_it_was_changed_since(kv):
    kv.txn(then=[put(key, "old") for key in "abcd"])
    since = next_revision(kv)
    kv.txn(then=[put("a", "bad"), delete("b"), put("c", "bad"), put("e", "bad")])
    kv.put("a", "worse")
    history = kv.history(prefix="", since=since)
    kv.put("c", "good")

    report, before = kv.undo(history, dry_run=True), values(kv)
    result = kv.undo(history)

    assert before == {"a": "worse", "c": "good", "d": "old", "e": "bad"}
    assert values(kv) == {"a": "old", "b": "old", "c": "good", "d": "old"}
    assert (result.restored, result.deleted, kept(result)) == (
        (b"a", b"b"),
        (b"e",),
        {"c": "changed"},
    )
    assert report == replace(result, revisions=())
    assert list(kv.leases.list()) == []


def test_the_asynchronous_client_undoes_too(kv, store):
    kv.put("a", "bad")

    async def undo():
        async with AsyncClient(store.endpoints) as client:
            return await client.undo(await client.history("a", since="1h"))

    assert (asyncio.run(undo()).deleted, values(kv)) == ((b"a",), {})


def test_only_the_newest_run_of_a_key_is_reversed(kv, mistake):
    kv.put("a", "old")
    with mistake():
        kv.put("a", "bad")
    kv.put("a", "good")
    with mistake():
        kv.delete("a")
        kv.put("a", "bad again")

    assert (mistake.undo().kept, values(kv)) == ((), {"a": "good"})


def test_a_deleted_key_that_was_created_and_deleted_since_stays_absent(kv, mistake):
    kv.put("a", "old")
    with mistake():
        kv.delete("a")
    kv.put("a", "good")
    kv.delete("a")

    assert (kept(mistake.undo()), values(kv)) == ({"a": "changed"}, {})


def test_a_key_that_has_its_earlier_state_counts_as_restored(kv, mistake):
    kv.txn(then=[put("a", "old"), put("c", "old")])
    with mistake():
        kv.txn(then=[put("a", "bad"), put("b", "bad"), delete("c")])
    kv.txn(then=[put("a", "old"), delete("b"), put("c", "other")])
    kv.delete("c")
    kv.put("c", "old")  # an undo's revival has the same history

    result = mistake.undo()

    assert result.restored == result.unchanged == (b"a", b"b", b"c")
    assert (result.kept, result.revisions, values(kv)) == ((), (), {"a": "old", "c": "old"})


def test_an_undo_can_be_undone(kv, mistake):
    kv.txn(then=[put("a", "old"), put("b", "old")])
    with mistake():
        kv.txn(then=[put("a", "new"), delete("b"), put("c", "new")])
    written = mistake.undo().revisions

    kv.undo(kv.history(prefix="", since=f"rev:{written[0]}"))

    assert values(kv) == {"a": "new", "c": "new"}


@pytest.mark.parametrize(
    ("prefix", "is_selected"), [("", False), ("kvr", False), ("kvraft/", True)]
)
def test_the_clients_own_records_need_their_prefix(kv, mistake, prefix, is_selected):
    with mistake():
        kv.put("kvraft/once/pay", "done")

    assert bool(mistake.undo(prefix=prefix).selected) == is_selected == (not values(kv))


def test_a_transaction_that_is_reversed_in_part_is_named(kv, mistake):
    with mistake():
        kv.txn(then=[put("app/a", "1"), put("app/b", "1")])
        overtaken = kv.txn(then=[put("app/c", "1"), put("app/d", "1")]).revision
        wider = kv.txn(then=[put("a", "1"), put("app/e", "1"), put("z", "1")]).revision
        kv.txn(then=[put("app/f", "1"), put("y", "1")])
    kv.txn(then=[put("app/d", "good"), put("app/f", "good")])

    result = mistake.undo(prefix="app/", dry_run=True)

    assert result.partial == {overtaken: (b"app/d",), wider: (b"a", b"z")}
    assert result.partial_complete


def test_large_values_are_spread_over_transactions(kv, mistake):
    for key in "abc":
        kv.put(key, key * 700_000)
    with mistake():
        kv.delete_range("a", None)
    steps = []

    mistake.undo(progress=lambda *step: steps.append(step))

    assert values(kv) == {key: key * 700_000 for key in "abc"}
    assert steps == [(0, 3), (1, 3), (2, 3), (3, 3)]


# -- Leases


def test_a_key_gets_its_earlier_lease_or_none(kv, mistake):
    alive, ended = (kv.leases.grant(600).lease_id for _ in range(2))
    kv.txn(then=[put("permanent", "old"), put("alive", "old", lease=alive)])
    kv.txn(
        then=[
            put("ended", "old", lease=ended),
            *(put(it, "old", ttl=600) for it in ("ttl", "same")),
        ]
    )
    leases = {each.key: each.lease_id for each in kv.list("")}
    with mistake():
        kv.txn(then=[put(key, "bad", ttl=600) for key in ("permanent", "alive", "ended", "ttl")])
        kv.put("same", "bad", keep_lease=True)
    kv.leases.revoke(ended)

    report, result = mistake.undo(dry_run=True), mistake.undo()

    assert kept(report) == kept(result) == {"ended": "lease", "ttl": "lease"}
    restored = {each.key: each.lease_id for each in kv.list("") if each == "old"}
    assert restored == {key: leases[key] for key in (b"permanent", b"alive", b"same")}


def test_only_the_expiry_of_a_lease_that_the_run_attached_belongs_to_it(kv, store, mistake):
    kv.txn(then=[put("a", "old"), put("b", "old"), put("c", "old", ttl=5), put("d", "old", ttl=5)])
    with mistake():
        kv.txn(
            then=[put("a", "bad", ttl=5), put("b", "bad", ttl=5), put("c", "bad", keep_lease=True)]
        )
    kv.put("b", "good", keep_lease=True)
    with mistake():
        store.advance(10)
        kv.delete("absent")

    result = mistake.undo()

    assert (values(kv), kept(result)) == ({"a": "old"}, {"b": "changed", "c": "changed"})


def test_leases_may_end_during_the_undo(kv, store, undoer, mistake):
    kv.txn(then=[put("a", "old"), put("b", "old", lease=kv.leases.grant(5).lease_id)])
    with mistake():
        kv.txn(then=[put("a", "bad", ttl=5), put("b", "bad")])
    undoer.before = once(lambda: store.advance(10))

    assert (kept(mistake.undo(undoer)), values(kv)) == ({"b": "lease"}, {"a": "old", "b": "bad"})


# -- Other writers, and interruptions


def test_a_busy_key_holds_up_no_other(kv, undoer, mistake):
    with mistake():
        kv.txn(then=[put("busy", "bad"), put("idle", "bad")])
    undoer.before = lambda: kv.put("busy", "good")

    assert (kept(mistake.undo(undoer)), values(kv)) == ({"busy": "changed"}, {"busy": "good"})


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_key_that_is_created_and_deleted_meanwhile_ends_absent(
    kv, undoer, mistake, is_interrupted
):
    kv.put("a", "old")
    with mistake():
        kv.delete("a")
    undoer.before = once(lambda: (kv.put("a", "good"), kv.delete("a")))
    if is_interrupted:
        undoer.after = once(interrupt)
        with pytest.raises(InterruptedUndoError):
            mistake.undo(undoer)
        assert values(kv) == {"a": "old"}

    assert (kept(mistake.undo(undoer)), values(kv)) == ({"a": "changed"}, {})
    assert list(kv.leases.list()) == []


def test_a_repeated_undo_keeps_a_key_that_an_application_toggles(kv, undoer, mistake):
    kv.put("online", "1")
    with mistake():
        kv.delete("online")
    undoer.before = once(interrupt)
    with pytest.raises(InterruptedUndoError):
        mistake.undo(undoer)
    kv.put("online", "1")
    kv.delete("online")
    kv.put("online", "1")

    assert (mistake.undo().kept, values(kv)) == ((), {"online": "1"})


def interrupt_undo(mistake, undoer, *, meanwhile, is_sent):
    """Interrupt an undo before or after its first transaction, which `meanwhile` overtakes."""
    undoer.before = once(meanwhile if is_sent else lambda: (meanwhile(), interrupt()))
    undoer.after = once(interrupt) if is_sent else lambda: None
    with pytest.raises(InterruptedUndoError):
        mistake.undo(undoer)


@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize("size", [1, 128])
def test_a_repeated_undo_keeps_a_good_write_that_looks_like_a_revival(
    kv, undoer, mistake, is_sent, size
):
    keys = [f"{number:0100}" for number in range(size)]  # 128 results are too large to be stored
    kv.txn(then=[put(key, "old") for key in keys])
    with mistake():
        kv.delete_range("0", None)

    def recreate():
        kv.txn(then=[put(key, "good") for key in keys])
        kv.delete_range("0", None)
        kv.txn(then=[put(key, "old") for key in keys])

    interrupt_undo(mistake, undoer, meanwhile=recreate, is_sent=is_sent)

    assert (mistake.undo().kept, values(kv)) == ((), dict.fromkeys(keys, "old"))
    assert list(kv.leases.list()) == []


@pytest.mark.parametrize("value", ["good", "old"])
def test_a_revival_is_deleted_beside_a_good_write_of_the_same_shape(kv, undoer, mistake, value):
    kv.txn(then=[put("a", "old"), put("b", "old")])
    with mistake():
        kv.delete_range("a", None)

    def overtake():
        kv.txn(then=[put("a", value), put("b", value)])
        kv.delete_range("a", None)
        kv.put("b", "old")

    interrupt_undo(mistake, undoer, meanwhile=overtake, is_sent=True)

    assert (kept(mistake.undo()), values(kv)) == ({"a": "changed"}, {"b": "old"})


def test_a_possible_revival_stays_and_is_named_once_the_outcome_is_forgotten(
    kv, store, undoer, mistake
):
    kv.put("a", "old")
    with mistake():
        kv.delete("a")
    interrupt_undo(
        mistake, undoer, meanwhile=lambda: (kv.put("a", "good"), kv.delete("a")), is_sent=True
    )
    store.advance(700)
    kv.delete("absent")

    (named,) = mistake.undo().kept

    assert "perhaps from an interrupted undo" in named.message
    assert (values(kv), list(kv.leases.list())) == ({"a": "old"}, [])


@pytest.mark.parametrize(("user", "left"), [("team", {}), ("root", {"app/a": "old"})])
def test_only_the_same_user_can_identify_a_revival(kv, store, mistake, user, left):
    tokens = close(kv, team=["read,write app/"])
    with (
        Client(store.endpoints, token=tokens["root"]) as root,
        OvertakenClient(store.endpoints, token=tokens["team"]) as team,
    ):
        root.access.set_mode("on")
        mistake.kv = root
        root.put("app/a", "old")
        with mistake():
            root.delete("app/a")
        team.before = once(lambda: (root.put("app/a", "good"), root.delete("app/a")))
        team.after = once(interrupt)
        with pytest.raises(InterruptedUndoError):
            mistake.undo(team, "app/")

        result = mistake.undo({"root": root, "team": team}[user], "app/")

        assert (kept(result), values(root)) == ({"app/a": "changed"}, left)


def test_a_concurrent_report_does_not_end_an_undo(kv, undoer, mistake):
    kv.txn(then=[put("a", "old"), put("b", "old")])
    with mistake():
        kv.delete_range("a", None)
    kv.put("b", "good")
    kv.delete("b")
    kv.put("b", "old")  # makes the report ask for the outcome of the undo's next write
    undoer.before = once(lambda: mistake.undo(dry_run=True))

    assert (mistake.undo(undoer).kept, values(kv)) == ((), {"a": "old", "b": "old"})
    assert list(kv.leases.list()) == []


# -- Refusals


def test_invariants_guards_and_quotas_refuse_only_their_keys(kv, mistake):
    kv.txn(then=[put(key, "-1") for key in ("free", "guarded/a", "stock", "q/a", "q/b")])
    with mistake():
        kv.txn(then=[put("free", "0"), put("guarded/a", "0"), put("stock", "0"), put("q/c", "0")])
        kv.txn(then=[delete("q/a"), delete("q/b")])
    kv.set_invariant("stock", minimum=0)
    kv.guard("guarded/", lock="owner")
    kv.access.set_quota("q/", max_keys=1)

    result = mistake.undo()

    assert set(kept(result).values()) == {"refused"}
    assert set(kept(result)) - {"q/a", "q/b"} == {"guarded/a", "stock"}
    assert (values(kv)["free"], list(values(kv, "q/").values())) == ("-1", ["-1"])
    with kv.lock("owner") as lock:
        stale = ("owner", lock.token)
        assert b"guarded/a" in mistake.undo(prefix="guarded/", fence=lock).restored
    with pytest.raises(LockLost):
        mistake.undo(fence=stale)


def test_reading_and_writing_the_prefix_suffices(kv, store, mistake):
    tokens = close(kv, team=["read,write app/"], other=["read,write app/"], reader=["read app/"])
    root, team, other, reader = (Client(store.endpoints, token=it) for it in tokens.values())
    with root, team, other, reader:
        root.access.set_mode("on")
        mistake.kv = root
        team.put("app/own", "old", lease=team.leases.grant(600).lease_id)
        other.put("app/foreign", "old", lease=other.leases.grant(600).lease_id)
        with mistake():
            root.delete_prefix("app/")

        assert set(kept(mistake.undo(reader, "app/")).values()) == {"refused"}
        report, result = (mistake.undo(team, "app/", dry_run=it) for it in (True, False))

        assert kept(report) == kept(result) == {"app/foreign": "lease"}
        assert (values(root), result.partial_complete) == ({"app/own": "old"}, False)


def test_a_history_that_may_lack_changes_is_refused(kv):
    kv.put("a", "1")
    kv.put("a", "2")
    history = kv.history("a", since="1h")

    with pytest.raises(InvalidRequest, match="truncated"):
        kv.undo(kv.history("a", since="1h", limit=1))
    with pytest.raises(Compacted):
        kv.undo(replace(history, complete=False))
    with pytest.raises(TypeError, match="where="):
        kv.undo(history.events)
    with (
        MemoryStore() as another,
        Client(another.endpoints) as stranger,
        pytest.raises(InvalidRequest, match="another cluster"),
    ):
        stranger.undo(history)
    assert kept(kv.undo(replace(history, events=history.events[1:]))) == {"a": "changed"}
    assert values(kv) == {"a": "2"}
