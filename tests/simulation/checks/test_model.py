"""The model agrees with the state machine, and reports any difference."""

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    Attach,
    Confirm,
    Delete,
    Fence,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Put,
    Release,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.layouts import INT64_MAX
from kvraft.core.format.results import DeleteResult
from kvraft_sim.checks.past_reads import get_at
from kvraft_sim.mutants import MUTANTS
from tests.support.chaos.watched_log import WatchedLog

LIMITS = {
    "attach_ms": 1_000,
    "ended_ms": 5_000,
    "released_ms": 2_000,
    "grants_per_entry": 2,
    "key_retention_ms": 2_000,
    "session_idle_ms": 500,
    "session_window": 4,
    "history_revisions": 4,
    "history_ms": 1_000,
}
LEASE, SHORT = 11, 12
SHARED, COUNTED = LockMode.SHARED, LockMode.COUNTED


def started():
    log = WatchedLog(**LIMITS)
    log.at(0, LeaseGrant(60_000, LEASE), LeaseGrant(1_000, SHORT))
    return log


@pytest.fixture
def log():
    return started()


def ask(key, *names, lease=LEASE, **more):
    if "ttl_ms" not in more:
        more["lease_id"] = lease
    return Acquire(key, names or (b"lock",), **more)


def put(value, key=b"k", **more):
    return Request(Put(key, value), **more)


def absent(key):
    return Clause(key, Target.EXISTS, Operator.EQ, (False,))


def add(key, amount):
    return Update(key, (Action(ActionKind.ADD, amount),))


ORDER = {"identity": KeyRequestId(b"order 1")}


def in_session(sequence, first_unacked=1):
    return put(b"s", identity=SessionRequestId(1, sequence, first_unacked))


def test_the_state_machine_agrees_with_the_model(log):
    log.at(0.01, ask(b"one"), ask(b"two"), ask(b"three", mode=SHARED), ask(b"four", mode=SHARED))
    log.at(0.02, Confirm(b"one"), ask(b"try", wait_ms=0), ask(b"one"), Confirm(b"nobody"))
    log.at(0.03, ask(b"short", lease=SHORT), ask(b"own", ttl_ms=1_000, wait_ms=500))
    log.at(0.04, Release(b"one"), Release(b"one"), Release(b"early"), ask(b"early"))
    log.at(0.4, Attach((2, 3, 4, 99)), put(b"1", **ORDER), put(b"2", **ORDER), SessionOpen())
    log.at(0.7, Release(fence=Fence(b"lock", 2)), Confirm(b"three"), in_session(1), in_session(1))
    log.at(1.3, in_session(2), SessionClose(1), Resolve(KeyRequestId(b"never")))
    log.at(2, ask(b"all", b"a", b"b", ttl_ms=2_000), ask(b"n", b"n", mode=COUNTED, capacity=2))
    log.at(2.1, Release(b"all", end_lease=True), Txn(absent(b"k"), (), (Delete(b"k"),)))
    log.at(2.2, LeaseRevoke(LEASE), Put(b"k", b"3", ttl_ms=1_000))
    log.at(3.2)
    log.at(9, LeaseGrant(60_000, LEASE), ask(b"one"))
    log.model.check_state(log.machine.store)
    assert log.reported == []


# -- Bugs of the state machine, which the model finds in one log


def readers(log):
    log.at(0.01, ask(b"1", mode=SHARED), ask(b"2"), ask(b"3", mode=SHARED))


def cycle(log):
    log.at(0.01, ask(b"1", b"a", owner=b"x"), ask(b"2", b"b", owner=b"y"))
    log.at(0.02, ask(b"3", b"b", owner=b"x"), ask(b"4", b"a", owner=b"y"))


def two_tasks(log):
    log.at(0.01, ask(b"1", b"a", owner=b"x"), ask(b"2", b"b", owner=b"y"))
    log.at(0.02, ask(b"4", b"a", owner=b"y"))


def hand_over(log):
    log.at(0.01, ask(b"1"), ask(b"2", mode=SHARED), ask(b"3", mode=SHARED))
    log.at(0.02, Release(b"1"))


def expiry(log):
    log.at(0.01, ask(b"1", lease=SHORT), ask(b"2", wait_ms=9_000))
    log.at(0.6, ask(b"2", wait_ms=9_000))
    log.at(1.1)


def both_expire(log):
    log.at(0, LeaseGrant(1_000, 13))
    log.at(0.01, ask(b"1", lease=SHORT), ask(b"2", lease=13))
    log.at(1)


def silence(log):
    log.at(0.01, ask(b"1"))
    log.at(1.1)


def waits(log):
    log.at(0.01, ask(b"1"), ask(b"2", wait_ms=300))
    log.at(0.5)


def overtaken_cancel(log):
    log.at(0.01, Release(b"1"))
    log.at(0.02, ask(b"1"))


def late_copy(log):
    log.at(0.01, ask(b"1"))
    log.at(0.02, Release(b"1"))
    log.at(0.03, ask(b"1"))


def in_part(log):
    log.at(0.01, ask(b"1", b"a"), ask(b"2", b"b"), ask(b"3", b"a", b"b"))
    log.at(0.02, Release(b"1"))


def stale(log):
    log.at(0.01, ask(b"1"))
    log.at(0.02, Release(b"1"))
    log.at(0.03, put(b"1", fences=(Fence(b"lock", 1),)))


def other_lock(log):
    log.at(0.01, ask(b"1"), ask(b"2", b"other"))
    log.at(0.03, put(b"1", fences=(Fence(b"lock", 2),)))


def reader_writes(log):
    log.at(0.01, GuardPrefix(b"g/", b"lock"), ask(b"1", mode=SHARED))
    log.at(0.03, put(b"1", b"g/k", fences=(Fence(b"lock", 1),)))


def unguarded_inside(log):
    log.at(0.01, GuardPrefix(b"g/", b"lock"), Txn(None, (Put(b"g/k", b"1"),)))


def below_the_minimum(log):
    log.at(0.01, SetInvariant(b"n", is_prefix=False, minimum=0), Txn(None, (add(b"n", -1),)))


def second_half_refused(log):
    log.at(0.01, Put(b"most", b"%d" % INT64_MAX), Txn(None, (add(b"n", 1), add(b"most", 1))))


def sold_twice(log):
    log.at(0.01, put(b"1", condition=absent(b"k")), put(b"2", condition=absent(b"k")))


def keys_of_a_lease(log):
    log.at(0.01, Put(b"k", b"1", lease_id=SHORT))
    log.at(1.1)


def two_requests_of_one_name(log):
    log.at(0.01, put(b"1", **ORDER), put(b"2", **ORDER))


def two_copies(log):
    log.at(0.01, put(b"1", **ORDER), put(b"1", **ORDER))


def a_copy_within_the_retention(log):
    log.at(0.01, put(b"1", **ORDER))
    log.at(1.2, put(b"1", **ORDER))


def a_copy_of_the_refused(log):
    log.at(0.01, put(b"1", fences=(Fence(b"lock", 1),), **ORDER), ask(b"1"))
    log.at(0.02, put(b"1", fences=(Fence(b"lock", 1),), **ORDER))


def done_after_all(log):
    log.at(0.01, Resolve(ORDER["identity"]), put(b"1", **ORDER))


@pytest.mark.parametrize(
    ("name", "play"),
    [
        ("reader_passes_a_waiting_writer", readers),
        ("deadlock_not_detected", cycle),
        ("owner_is_the_lease", two_tasks),
        ("token_is_the_revision", hand_over),
        ("expiry_without_hand_over", expiry),
        ("lock_granted_to_a_lease_that_ends", both_expire),
        ("unconfirmed_grant_kept", silence),
        ("wait_without_end", waits),
        ("early_cancellation_ignored", overtaken_cancel),
        ("ended_lock_request_forgotten_at_once", late_copy),
        ("several_locks_granted_for_the_first", in_part),
        ("fence_not_checked", stale),
        ("fence_checked_against_any_lock", other_lock),
        ("shared_token_satisfies_a_guard", reader_writes),
        ("guard_not_checked_in_a_transaction", unguarded_inside),
        ("invariant_not_checked_in_a_transaction", below_the_minimum),
        ("transaction_half_applied", second_half_refused),
        ("condition_on_the_state_before_the_entry", sold_twice),
        ("expiry_without_its_keys", keys_of_a_lease),
        ("request_id_not_bound_to_its_content", two_requests_of_one_name),
        ("request_ids_of_a_batch_checked_up_front", two_copies),
        ("key_evicted_before_its_retention", a_copy_within_the_retention),
        ("refusal_not_recorded", a_copy_of_the_refused),
        ("resolve_does_not_burn", done_after_all),
    ],
)
def test_a_mutant_is_detected_from_the_log_alone(name, play):
    unchanged = started()
    play(unchanged)
    assert unchanged.reported == []
    mutated = started()
    with MUTANTS[name].apply():
        play(mutated)
    assert mutated.reported


# -- What else is compared


def other_result(applied):
    applied.results[0] = DeleteResult(1)


def other_revision(applied):
    applied.revisions = [9]


def no_events(applied):
    applied.changes = []


def no_lock_changes(applied):
    applied.lock_changes = []


@pytest.mark.parametrize(
    ("command", "tamper", "found"),
    [
        (Delete(b"k"), other_result, "wrong-result"),
        (Delete(b"k"), other_revision, "wrong-revision"),
        (Put(b"k", b"1"), no_events, "wrong-events"),
        (ask(b"one"), no_lock_changes, "wrong-lock-changes"),
    ],
)
def test_a_result_that_differs_from_the_model_is_reported(log, command, tamper, found):
    log.at(0.01, command, tamper=tamper)
    assert log.reported == [found]


def test_wrong_reads_of_older_revisions_are_reported(log):
    log.at(0.01, Put(b"k", b"1"), Put(b"k", b"2"), Delete(b"k"))
    first = log.machine.store.revision - 2
    seen = [get_at(log.machine.store, b"k", revision) for revision in range(first - 1, first + 3)]
    assert [each and each.value for each in seen] == [None, b"1", b"2", None]
    for revision, entry in enumerate(seen, first - 1):
        log.model.check_read(b"k", revision, entry)
    assert log.reported == []
    log.model.check_read(b"k", first, seen[2])
    assert log.reported == ["wrong-read"]


def test_history_that_is_dropped_too_early_is_reported(log):
    log.at(0.01, *(Put(b"k", b"%d" % number) for number in range(6)))
    log.at(1.1)
    oldest = log.machine.store.history.compacted_revision
    assert oldest > 1
    log.model.check_forgotten(oldest - 1)
    assert log.reported == []
    log.model.check_forgotten(oldest)
    assert log.reported == ["history-lost"]


def test_a_wrong_token_in_an_answer_is_reported(log):
    log.at(0.01, ask(b"one"))
    log.model.check_tokens(b"one", (1,))
    assert log.reported == []
    log.model.check_tokens(b"one", (2,))
    assert log.reported == ["wrong-tokens"]


def test_a_state_that_changed_without_an_entry_is_reported(log):
    log.machine._leases.end(SHORT)
    log.model.check_state(log.machine.store)
    assert log.reported == ["wrong-state"]


def test_a_keepalive_confirms_what_its_lease_was_granted_for(log):
    log.at(0.01, ask(b"one", ttl_ms=5_000))
    (lease_id,) = set(log.model.model.leases) - {LEASE, SHORT}
    log.at(0.9, LeaseKeepAlive(lease_id))
    log.at(1.5)
    assert len(log.machine.store.locks) == 1
    assert log.reported == []


def test_more_than_one_entry_grants_is_granted_later(log):
    log.at(0.01, ask(b"one"), *(ask(bytes([n]), mode=SHARED) for n in range(5)))
    log.at(0.02, Release(b"one"))
    log.at(0.03)
    log.at(0.04)
    assert log.reported == []
    assert len(log.model.granted) == 6
