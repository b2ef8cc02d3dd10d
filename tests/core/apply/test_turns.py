"""Turns: lock requests without a lease, which order the writers of a key and protect nothing."""

from dataclasses import replace

import pytest

from kvraft.core.apply import lock_queues
from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import Grant, Mode, SetLeaseQuota, SetRole, Verb
from kvraft.core.format.commands import (
    ABSENT,
    As,
    CompareAndSet,
    Confirm,
    Fence,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    Put,
    Reason,
    Release,
    Request,
)
from kvraft.core.format.encoding import version_of
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import AcquireResult, LockRequestState, ReleaseResult
from kvraft.core.format.turns import TURN_MS, TURN_WAIT_MS, is_turn_name, turn_name
from kvraft.core.tables.history import Cause
from tests.support.core.access import ADA, ALICE, BOB, by, on_prefix, with_users
from tests.support.core.locks import acquire, changed, free, standings, turn
from tests.support.core.states import apply, bootstrapped, encoding, last_entry, loaded

LIMITS = RequestLimits()
CREATE = CompareAndSet(b"k", b"v", ABSENT)


def ending(key, write=CREATE):
    return Request(write, None, KeyRequestId(key.encode()), release=free(key, of_turn=True))


def test_turns_are_granted_in_order_without_a_lease_or_a_fencing_token():
    machine = bootstrapped()
    first, _, _ = apply(machine, turn("a"), turn("b"), turn("c"))
    assert first == AcquireResult(1, LockRequestState.GRANTED)
    assert [each.is_turn for each in last_entry(machine).lock_changes] == [True] * 3
    assert (standings(machine, "abc"), len(machine.store.leases.table)) == ("gqq", 0)
    assert apply(machine, free("a", of_turn=True)) == ReleaseResult(True)
    assert (standings(machine, "abc"), machine.store.locks.turn_count) == ("egq", 2)


def test_a_turn_and_the_lock_of_the_same_name_are_unrelated(machine):
    apply(machine, acquire("lock", "k"), turn("a"), turn("b", "l"), turn("c", "k2"))
    locks = machine.store.locks
    assert standings(machine, ["lock", "a"]) == "gg"
    assert [[each.name for each in locks.page(None, b"", 1)[0]], locks.page(None, b"", 1)[1]] == [
        [b"k"],
        False,
    ]
    assert [*locks.turn_keys(None, b"k")] == [b"k", b"k2"]
    assert [*locks.turn_keys(b"k", b"")] == [b"k2", b"l"]
    assert (locks.describe_turns(b"l").name, locks.has_turn(b"l")) == (b"l", True)
    assert not locks.has_turn(b"m")


def test_no_valid_lock_name_is_the_name_of_a_turn():
    assert not is_turn_name(b"\xff" * LIMITS.lock_name_bytes)
    fenced = Request(Put(b"k", b""), fences=(Fence(turn_name(b"k"), 1),))
    assert validate(fenced, LIMITS).reason is Reason.TOO_LARGE


def test_a_turn_does_not_satisfy_the_guard_of_its_key(machine):
    apply(machine, GuardPrefix(b"", per_key=True), turn("a"))
    assert apply(machine, ending("a")).reason is Reason.FENCE_REQUIRED


def test_a_write_ends_its_turn_only_if_it_succeeds_and_is_an_ordinary_write(machine):
    apply(machine, turn("a"), turn("b"), turn("c"))
    assert apply(machine, ending("a")).succeeded
    assert [event.cause for each in last_entry(machine).changes for event in each.events] == [
        Cause.REQUEST
    ]
    assert not apply(machine, ending("b")).succeeded
    assert standings(machine, "abc") == "egq"


def test_a_write_succeeds_after_its_turn_has_lapsed(machine):
    apply(machine, turn("a"), at=0)
    apply(machine, turn("b"), at=TURN_MS)
    assert apply(machine, ending("a")).succeeded
    assert standings(machine, "ab") == "eg"


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.ON])
def test_nothing_extends_a_turn_and_its_waiters_end_with_it(mode):
    machine = with_users(mode, version=11)
    requests = [turn(key, "s/k") for key in "abc"]
    by(machine, ALICE, *requests, turn("late", "s/k", 10), at=0)
    by(machine, ALICE, requests[0], Confirm(b"a"), at=TURN_MS - 1)
    assert standings(machine, [*"abc", "late"]) == "gqqe"
    machine = loaded(encoding(machine))
    apply(machine, at=TURN_MS)
    assert [(key, why) for _, key, _, why in changed(machine)] == [
        (key, "UNATTENDED") for key in "bca"
    ]
    assert not machine.store.locks.has_turn(b"s/k")


def test_finished_turns_do_not_fill_the_memory_of_finished_lock_requests(machine):
    apply(machine, turn("a"), turn("b", wait_ms=0), free("a", of_turn=True), at=0)
    assert apply(machine, free("unknown", of_turn=True)) == ReleaseResult(False)
    assert standings(machine, "ab") == "ee"
    apply(machine, at=TURN_MS)
    assert machine.store.amounts().ended_lock_requests == 0


def test_the_release_of_a_turn_ends_no_lock_and_no_lease(machine):
    apply(machine, acquire("lock", "k"), turn("a"))
    assert apply(machine, free("lock", of_turn=True)) == ReleaseResult(False)
    assert machine.store.lease_extent(free("a", end_lease=True)) == 0
    assert apply(machine, free("a", end_lease=True)) == ReleaseResult(True)
    assert standings(machine, ["lock", "a"]) == "ge"


def test_the_key_of_a_turn_cannot_be_reused_for_a_lock(machine):
    apply(machine, turn("a"))
    assert apply(machine, acquire("a", "k", ttl_ms=5_000)).reason is Reason.KEY_REUSED


def test_the_number_of_turns_is_bounded_in_each_queue_and_in_the_store(monkeypatch):
    monkeypatch.setattr(lock_queues, "TURNS", 3)
    machine = bootstrapped(waiters_per_lock=1)
    _, _, crowded, _, surplus = apply(machine, *map(turn, "abcde", "kkklm", strict=True))
    assert (crowded.reason, surplus.reason) == (Reason.TOO_MANY_WAITERS,) * 2
    assert standings(machine, "abd") == "gqg"
    assert apply(machine, acquire("lock", "k", ttl_ms=5_000)).fences


def test_a_full_memory_of_lock_requests_refuses_a_turn_with_a_reason_that_is_not_retried():
    machine = bootstrapped(ended_places=1)
    _, refused, lock = apply(machine, turn("a"), turn("b"), acquire("lock", "k", ttl_ms=5_000))
    assert (refused.reason, lock.reason) == (Reason.TOO_MANY_WAITERS, Reason.OVERLOAD)


def with_writers():
    """Return a state in which Alice and Bob may read and write `s/`, and may lock nothing."""
    machine, grants = with_users(version=11), on_prefix(b"s/", Verb.READ, Verb.WRITE)
    by(machine, ADA, SetRole("a", grants), SetRole("b", grants), SetLeaseQuota("alice", 1))
    return machine


def test_reading_and_writing_a_key_allows_its_turn_whatever_the_lease_quota():
    machine = with_writers()
    by(machine, ALICE, LeaseGrant(60_000), turn("a", "s/k"), turn("b", "s/k"))
    assert by(machine, ALICE, ending("a", replace(CREATE, key=b"s/k"))).succeeded
    assert standings(machine, "ab") == "eg"
    assert by(machine, ALICE, free("b", of_turn=True), free("gone", of_turn=True)) == [
        ReleaseResult(True),
        ReleaseResult(False),
    ]


@pytest.mark.parametrize("verb", [Verb.READ, Verb.WRITE])
def test_a_turn_needs_both_rights(verb):
    machine = with_writers()
    by(machine, ALICE, turn("a", "s/k"))
    by(machine, ADA, SetRole("a", (Grant(verb), Grant(Verb.LOCK))))
    denied = by(machine, ALICE, turn("b", "s/k"), free("a", of_turn=True))
    assert [each.reason for each in denied] == [Reason.PERMISSION_DENIED] * 2


def test_a_user_cannot_end_the_turn_of_another():
    machine = with_writers()
    by(machine, ALICE, turn("a", "s/k"))
    denied = by(machine, BOB, free("a", of_turn=True), ending("a", replace(CREATE, key=b"s/k")))
    assert [each.reason for each in denied] == [Reason.PERMISSION_DENIED] * 2


@pytest.mark.parametrize("command", [turn("a"), free("a", of_turn=True), ending("a")], ids=repr)
def test_turns_need_version_11(command):
    assert (validate(command, LIMITS), version_of(As(ALICE, command))) == (None, 11)


def test_a_turn_may_name_the_longest_key_and_its_write_needs_no_request_id():
    assert validate(turn("a", "k" * LIMITS.key_bytes, TURN_WAIT_MS), LIMITS) is None
    assert validate(replace(ending("a"), identity=None), LIMITS) is None


@pytest.mark.parametrize(
    "command",
    [
        *(turn("a", wait_ms=wait_ms) for wait_ms in (None, -1, TURN_WAIT_MS + 1)),
        *(replace(turn("a"), names=names) for names in ((), (b"a", b"b"), (b"",))),
        *(
            replace(turn("a"), **{it: 2})
            for it in ("capacity", "lease_id", "ttl_ms", "max_hold_ms")
        ),
        replace(turn("a"), owner=b"task"),
        turn(""),
        free("a", of_turn=True, end_lease=True),
        Release(fence=Fence(b"k", 1), of_turn=True),
        ending("a", Put(b"k", b"")),
        replace(ending("a"), release=free("", of_turn=True)),
    ],
)
def test_an_invalid_turn_is_refused(command):
    assert validate(command, LIMITS).reason is Reason.INVALID
