"""Places, endings and guards in a snapshot: they return, and what is impossible is refused."""

import re
from dataclasses import replace
from itertools import pairwise

import pytest

from kvraft.core import frozen
from kvraft.core.format.commands import Acquire, Fence, GuardPrefix, LockMode, Release
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.limits import REVISION_LEAP
from kvraft.core.format.results import AcquireResult, Ending, LockRequestState
from kvraft.core.format.turns import turn_name
from kvraft.core.frozen import Section
from kvraft.core.snapshot import restored
from tests.support.core.sections import (
    counters,
    ended,
    guards,
    key,
    keys,
    leases,
    place,
    places,
    section,
    state,
)
from tests.support.core.states import (
    alter,
    apply,
    at_first_version,
    bootstrapped,
    digest,
    encoding,
    last_entry,
    loaded,
    with_locks,
)

SHARED, COUNTED = int(LockMode.SHARED), int(LockMode.COUNTED)
LEASES = leases((4, 9, 90, 1), (5, 9, 200, 0), (6, 9, 200, 0))


def locked(**parts):
    """A state with room for places 1 to 9 and tokens 1 to 9, and with leases 5 and 6."""
    some = {
        "counters": counters(next_token=10, next_place=10),
        "leases": LEASES,
        "keys": keys(key(b"k", lease_id=4)),
    }
    return state(**(some | parts))


def held(number, token, **given):
    return place(number, b"p%d" % number, tokens=(token,), **given)


def test_lock_requests_endings_and_guards_survive_a_snapshot():
    machine = with_locks()
    returned = loaded(encoding(machine), 7)
    assert encoding(returned) == encoding(machine)
    assert list(returned._lock_requests.locks) == list(machine._lock_requests.locks)
    for name in (b"n", b"x", b"y", b"z"):
        assert returned.store.locks.describe(name, 9) == machine.store.locks.describe(name, 9)
    for asked in (b"both", b"next", b"r1", b"w", b"c1", b"try", b"never"):
        told = returned.store.acquisition(asked)
        assert told == machine.store.acquisition(asked)
        assert told is not None
    assert returned.store.guards.rows() == machine.store.guards.rows()
    assert returned.store.next_deadline_ms() == machine.store.next_deadline_ms()


def test_a_reloaded_state_behaves_the_same():
    machine = with_locks()
    returned = loaded(encoding(machine))
    for one in (machine, returned):
        apply(one, Release(b"both"), Release(b"r1"), Release(b"r2"), at=400)
        apply(one, Acquire(b"new", (b"x",), lease_id=5), Release(b"next"), at=1_000)
    assert last_entry(returned).lock_changes == last_entry(machine).lock_changes
    assert digest(returned) == digest(machine)
    assert machine.store.acquisition(b"new").standing == LockRequestState.GRANTED


def test_grants_that_an_entry_did_not_reach_are_known_again():
    machine = with_locks()
    alter(machine, limits=replace(machine.store.limits, grants_per_entry=1))
    apply(machine, Release(b"r1"), Release(b"both"), Release(b"r2"), at=400)
    assert machine.store.next_deadline_ms() == 400
    assert machine.store.acquisition(b"w").standing == LockRequestState.QUEUED
    returned = loaded(encoding(machine))
    assert returned.store.next_deadline_ms() == 400
    for one in (machine, returned):
        apply(one)
        assert one.store.acquisition(b"w").standing == LockRequestState.GRANTED
    assert digest(returned) == digest(machine)


def test_a_wait_without_an_end_returns():
    """Its deadline is beyond int64: a valid request must never stop a snapshot."""
    machine = with_locks()
    apply(machine, Acquire(b"long", (b"x",), lease_id=5, wait_ms=(1 << 63) - 1), at=500)
    assert machine.store.acquisition(b"long").standing == LockRequestState.QUEUED
    assert digest(loaded(encoding(machine))) == digest(machine)


def test_a_frozen_state_keeps_lock_requests_that_have_ended():
    machine = with_locks()
    before, frozen = encoding(machine), machine.freeze()
    apply(machine, Release(b"both"), Acquire(b"new", (b"q",), lease_id=5), GuardPrefix(b"g"))
    assert b"".join(frozen.blocks()) == before
    frozen.release()
    assert encoding(machine) != before
    apply(machine)
    assert not machine._lock_requests.table._views + machine._locks.ended.table._views


def test_lock_requests_are_encoded_for_the_block_that_is_asked_for(monkeypatch):
    """Encoding a chunk of 512 places of 32 KB at once would take 20 ms."""
    encoded, encode = [], frozen.encode_lock_request

    def noted(place_id, record):
        encoded.append(place_id)
        return encode(place_id, record)

    monkeypatch.setattr(frozen, "encode_lock_request", noted)
    machine = bootstrapped()
    for number in range(20):
        names = tuple(b"%02d/%02d" % (number, each) + bytes(495) for each in range(64))
        apply(machine, Acquire(b"%d" % number, names, ttl_ms=9_000))
    counts = [len(encoded) for _ in machine.freeze().blocks()]
    assert counts[-1] == 20
    assert max(later - count for count, later in pairwise(counts)) <= 3


def test_a_restore_ends_all_lock_requests_and_hands_out_no_number_twice():
    machine = with_locks(at_first_version)
    token, number, leases_before = (
        machine._locks.next_token,
        machine._lock_requests.next_id,
        machine.store.leases.granted_count,
    )
    first = restored(machine)
    assert (len(first.store.locks), first.store.locks.describe(b"x", 9)) == (0, None)
    assert first.store.leases.granted_count == leases_before
    assert [guard.prefix for guard in first.store.guards.rows()] == [b"g", b"h"]
    assert first.store.acquisition(b"try").ending == Ending.TIMED_OUT
    assert first.store.acquisition(b"both") is None
    assert apply(first, Acquire(b"both", (b"x",), lease_id=5)) == AcquireResult(
        number + REVISION_LEAP, LockRequestState.GRANTED, 5, (Fence(b"x", token + REVISION_LEAP),)
    )
    assert digest(loaded(encoding(first))) == digest(first)


@pytest.mark.parametrize(
    "rows",
    [
        [held(1, 3), place(2), place(4, b"q", lease_id=6, wait_deadline_ms=(1 << 64) - 1)],
        [held(1, 3, attach_deadline_ms=None), place(9, own_lease=True)],
        [held(1, 3, mode=SHARED), held(2, 4, mode=SHARED), place(3)],
        [held(1, 3, mode=COUNTED, capacity=2), held(2, 4, mode=COUNTED, capacity=2)],
        [place(1, names=(b"x", b"y"), tokens=(1, 2)), held(2, 3, names=(b"z",))],
    ],
)
def test_possible_lock_requests_load(rows):
    raw = locked(places=places(*rows))
    assert encoding(loaded(raw)) == raw


def test_endings_and_guards_load():
    raw = locked(
        places=places(place(3)),
        ended=ended((50, 9, b"a", 1), (60, 1, b"b", 5), (60, 2, b"c", 3)),
        guards=guards(GuardPrefix(b"", b"x"), GuardPrefix(b"a", per_key=True)),
    )
    assert encoding(loaded(raw)) == raw


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([place(10)], "lock request 10 has an invalid or unsorted ID"),
        ([place(0)], "lock request 0 has an invalid or unsorted ID"),
        ([place(2), place(2, b"q")], "lock request 2 has an invalid or unsorted ID"),
        ([place(1), place(2)], "lock request 2 is invalid or duplicated"),
        ([place(1, b"")], "lock request 1 is invalid or duplicated"),
        ([place(1, names=())], "lock request 1 is invalid or duplicated"),
        ([place(1, names=(b"",))], "lock request 1 is invalid or duplicated"),
        ([place(1, names=(b"y", b"x"))], "lock request 1 is invalid or duplicated"),
        ([place(1, names=(b"x", b"x"))], "lock request 1 is invalid or duplicated"),
        ([place(1, names=(b"x", b"y"), mode=SHARED)], "lock request 1 is invalid or duplicated"),
        ([place(1, capacity=2)], "lock request 1 is invalid or duplicated"),
        ([place(1, mode=COUNTED, capacity=0)], "lock request 1 is invalid or duplicated"),
        ([place(1, max_hold_ms=-1)], "lock request 1 is invalid or duplicated"),
        ([place(1, attach_deadline_ms=None)], "lock request 1 is invalid or duplicated"),
        ([place(1, attach_deadline_ms=-1)], "lock request 1 is invalid or duplicated"),
        ([place(1, since_ms=101)], "lock request 1 is invalid or duplicated"),
        ([place(1, since_ms=-1)], "lock request 1 is invalid or duplicated"),
        ([held(1, 3, wait_deadline_ms=150)], "lock request 1 is invalid or duplicated"),
        ([held(1, 0)], "lock request 1 is invalid or duplicated"),
        ([held(1, 10)], "lock request 1 is invalid or duplicated"),
        ([place(1, names=(b"x", b"y"), tokens=(2, 1))], "lock request 1 is invalid or duplicated"),
        ([place(1, lease_id=7)], "lock request 1 refers to unknown lease 7"),
        ([place(1, lease_id=4)], "lock request 1 refers to unknown lease 4"),
        (
            [place(1, own_lease=True), place(2, b"q", own_lease=True)],
            "two lock requests claim to own lease 5",
        ),
        (
            [place(1, owner=b"o"), place(2, b"q", owner=b"o")],
            "request 2 conflicts with others on lock b'x'",
        ),
        ([held(1, 3), held(2, 4)], "request 2 conflicts with others on lock b'x'"),
        ([place(1), held(2, 4)], "request 2 conflicts"),
        ([held(1, 3), place(2), held(3, 4, mode=SHARED)], "request 3 conflicts"),
        ([held(1, 4, mode=SHARED), held(2, 3, mode=SHARED)], "request 2 conflicts"),
        ([held(1, 3, mode=SHARED), held(2, 4)], "request 2 conflicts"),
        ([held(1, 3), held(2, 4, mode=SHARED)], "request 2 conflicts"),
        ([held(1, 3), place(2, mode=COUNTED)], "request 2 conflicts"),
        (
            [place(1, mode=COUNTED, capacity=2), place(2, b"q", mode=COUNTED, capacity=3)],
            "request 2 conflicts",
        ),
        (
            [held(number, number, mode=COUNTED, capacity=2) for number in (1, 2, 3)],
            "request 3 conflicts",
        ),
    ],
)
def test_an_impossible_lock_request_is_refused(rows, words):
    with pytest.raises(CodecError, match=re.escape(words)):
        loaded(locked(places=places(*rows)))


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([(50, 2, b"a", 1), (50, 2, b"b", 1)], "finished lock request 2 is out of order"),
        ([(50, 2, b"a", 1), (49, 4, b"b", 1)], "finished lock request 4 is out of order"),
        ([(-1, 2, b"a", 1)], "finished lock request 2 is out of order"),
        ([(50, 0, b"a", 1)], "finished lock request 0 is invalid"),
        ([(50, 10, b"a", 1)], "finished lock request 10 is invalid"),
        ([(50, 3, b"a", 1)], "finished lock request 3 is invalid"),
        ([(50, 2, b"", 1)], "finished lock request 2 is invalid"),
        ([(50, 2, b"a", 0)], "finished lock request 2 is invalid"),
        ([(50, 2, b"a", 6)], "finished lock request 2 is invalid"),
        ([(50, 2, b"p", 1)], "finished lock request 2 is invalid"),
        ([(50, 1, b"a", 1), (50, 2, b"a", 1)], "finished lock request 2 is invalid"),
    ],
)
def test_an_impossible_ending_is_refused(rows, words):
    with pytest.raises(CodecError, match=words):
        loaded(locked(places=places(place(3)), ended=ended(*rows)))


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        (
            [GuardPrefix(b"b", b"x"), GuardPrefix(b"a", b"x")],
            "guard on prefix b'a' is out of order",
        ),
        (
            [GuardPrefix(b"a", b"x"), GuardPrefix(b"a", b"y")],
            "guard on prefix b'a' is out of order",
        ),
        ([GuardPrefix(b"a")], "must name exactly one lock"),
        ([GuardPrefix(b"a", b"")], "must name exactly one lock"),
        ([GuardPrefix(b"a", b"x", per_key=True)], "must name exactly one lock"),
    ],
)
def test_an_impossible_guard_is_refused(rows, words):
    with pytest.raises(CodecError, match=words):
        loaded(locked(guards=guards(*rows)))


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({"places": places((1, place(1)[1]._replace(mode=5)))}, "place: 5 is not a valid LockMode"),
        ({"places": section(Section.PLACES, b"\xff" * 8)}, "PLACES claims to have -1 items"),
        ({"places": places(place(1)) + b"!"}, "section 33"),
        ({"counters": counters(next_place=0)}, "counters are out of range"),
    ],
)
def test_a_malformed_section_is_refused(parts, words):
    with pytest.raises(CodecError, match=words):
        loaded(locked(**parts))


TURN = {"names": (turn_name(b"k"),), "mode": int(LockMode.TURN), "lease_id": 0}


@pytest.mark.parametrize(
    "fields",
    [
        {"names": (b"k",)},
        {"mode": int(LockMode.EXCLUSIVE), "lease_id": 5},
        {"lease_id": 5},
        {"own_lease": True},
        {"owner": b"task"},
        {"attach_deadline_ms": None},
    ],
    ids=str,
)
def test_an_impossible_turn_is_refused(fields):
    turn = held(1, 1)[1]._replace(**TURN, attach_deadline_ms=900, owner=b"", own_lease=False)
    assert loaded(locked(places=places((1, turn)))).store.locks.has_turn(b"k")
    with pytest.raises(CodecError, match="lock request 1 is invalid"):
        loaded(locked(places=places((1, turn._replace(**fields)))))


def test_unknown_options_of_a_lock_request_are_refused():
    whole = places(place(1))
    at = len(places()) + 4 + 8  # behind the size and the id
    with pytest.raises(CodecError, match="place: unknown options 0x28"):
        loaded(locked(places=whole[:at] + bytes([whole[at] | 32]) + whole[at + 1 :]))
