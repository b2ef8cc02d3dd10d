"""Random uses of locks, compared with the model."""

import re
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.format.commands import Acquire, Confirm, LeaseGrant, LeaseRevoke, Reason, Release
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import AcquireResult, LockRequestState, Refused
from kvraft_sim.model.locks import NEVER
from kvraft_sim.model.state import LockRequest
from tests.support.core.locks import COUNTED, EXCLUSIVE, LEASE, SHARED, acquire, tokens, with_lease
from tests.support.core.pair import Pair
from tests.support.core.states import apply, bootstrapped, encoding, last_entry, loaded

NAMES = (b"a", b"b", b"c", b"d")
name_sets = st.sets(st.sampled_from(NAMES), min_size=1).map(lambda names: tuple(sorted(names)))
wants = st.one_of(
    st.tuples(name_sets, st.just(EXCLUSIVE)),
    st.tuples(st.tuples(st.sampled_from(NAMES[:3])), st.sampled_from((EXCLUSIVE, SHARED))),
    st.tuples(st.just((b"n",)), st.just(COUNTED)),
)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("acquire"), wants, st.sampled_from((LEASE, LEASE + 1))),
        st.tuples(st.just("release"), st.integers(0, 30)),
        st.tuples(st.just("revoke")),
        st.tuples(st.just("load")),
    ),
    min_size=1,
    max_size=40,
)
CAPACITY = 2
DAY_MS = 86_400_000


def check_holders(machine):
    for lock in machine.store.locks.page(None, b"", 99)[0]:
        modes = [record.mode for record in machine.store.locks.describe(lock.name, 99).holders]
        assert EXCLUSIVE not in modes or len(modes) == 1
        assert COUNTED not in modes or len(modes) <= CAPACITY


def check_order(machine, last_token, last_place):
    """Tokens only grow and, of one lock, in the order of its places."""
    for change in last_entry(machine).lock_changes:
        if change.kind is not LockRequestState.GRANTED:
            continue
        for name, token in zip(change.names, change.tokens, strict=True):
            assert token == last_token + 1
            last_token = token
            assert change.place_id > last_place.get(name, 0)
            last_place[name] = change.place_id
    return last_token


@pytest.mark.tier("slow")
@given(steps)
def test_queues_are_served_in_order_and_as_by_the_model(run):
    pair = Pair(ApplyLimits()).upgraded()
    pair.apply([LeaseGrant(DAY_MS, lease_id=lease_id) for lease_id in (LEASE, LEASE + 1)])
    last_token, last_place = 0, {}
    for number, (kind, *rest) in enumerate(run):
        if kind == "acquire":
            (names, mode), lease = rest
            capacity = CAPACITY if mode is COUNTED else 1
            pair.apply([Acquire(b"%d" % number, names, mode, capacity, lease_id=lease)])
        elif kind == "release":
            pair.apply([Release(key=b"%d" % rest[0])])
        elif kind == "revoke":
            pair.apply([LeaseRevoke(LEASE + 1), LeaseGrant(DAY_MS, lease_id=LEASE + 1)])
        else:
            pair.reload(1 << 16)
            continue
        last_token = check_order(pair.machine, last_token, last_place)
        check_holders(pair.machine)
        pair.check_locks()


@pytest.mark.tier("slow")
@given(st.lists(st.tuples(name_sets, st.integers(0, 99)), min_size=2, max_size=25), st.randoms())
def test_acquiring_all_locks_at_once_never_deadlocks(sets, chance):
    machine = with_lease(bootstrapped())
    left = {}
    for number, (names, _) in enumerate(sets):
        words = [name.decode() for name in names]
        answer = apply(machine, acquire(f"{number}", *words, owner=b"o%d" % number))
        assert isinstance(answer, AcquireResult)
        left[b"%d" % number] = answer.place
    while left:
        held = [
            key
            for key in left
            if machine.store.acquisition(key).standing is LockRequestState.GRANTED
        ]
        assert held, "somebody can always go on"
        key = chance.choice(held)
        apply(machine, Confirm(key), Release(key=key))
        del left[key]
    assert len(machine.store.locks) == 0
    assert all(tokens(machine, name.decode()) == () for name in NAMES)


@pytest.mark.tier("slow")
@given(
    st.lists(
        st.tuples(wants, st.integers(0, 5), st.none() | st.integers(0, 9), st.integers(0, 4)),
        max_size=25,
    ),
    st.integers(1, 4),
    st.integers(1, 4),
)
def test_small_bounds_only_delay_grants_and_a_loaded_state_behaves_the_same(run, grants, expiries):
    machine = with_lease(
        bootstrapped(attach_ms=6, grants_per_entry=grants, expiries_per_entry=expiries)
    )
    for number, ((names, mode), pause, wait_ms, freed) in enumerate(run):
        other = loaded(encoding(machine))
        capacity = CAPACITY if mode is COUNTED else 1
        lease = {"ttl_ms": 1_000} if number % 3 else {"lease_id": LEASE}
        key = b"%d" % number
        entry = (
            Acquire(key, names, mode, capacity, **lease, wait_ms=wait_ms),
            Release(key=b"%d" % (number - freed), end_lease=freed == 4),
        )
        at = machine.store.cluster_time_ms + pause
        assert apply(other, *entry, at=at) == apply(machine, *entry, at=at)
        assert last_entry(other).lock_changes == last_entry(machine).lock_changes
        assert other.store.next_deadline_ms() == machine.store.next_deadline_ms()
        assert encoding(other) == encoding(machine)
    while len(machine.store.locks):
        due = machine.store.next_deadline_ms()
        assert due is not None, "whoever is there has a deadline"
        apply(machine, at=max(due, machine.store.cluster_time_ms))
        check_holders(machine)


STEP = re.compile(r"(.+?) waits for lock '(.+?)' (held by|behind) (.+)")


def called(record):
    owner, key = record.request.owner.decode(), record.request.key.decode()
    return f"'{owner}'" if owner else f"acquisition '{key}'"


def check_cycle(model, request, message):
    """Check that each step of a refused cycle exists, and that the last one leads to the first."""
    new = LockRequest(NEVER, request, 0, NEVER, NEVER, 0)
    lock_requests, last = [new], called(new)
    for step in message.split("; "):
        waiting, lock, how, other = STEP.fullmatch(step).groups()
        lock = lock.encode()
        assert waiting == last, message
        there = model.holders(lock) if how == "held by" else model.queue(lock)
        waited_for = [each for record in lock_requests for each in model.blockers(record)]
        assert any(called(each) == other for each in there if each in waited_for), message
        lock_requests = [
            each for each in model.lock_requests if called(each) == other and not each.tokens
        ]
        last = other
    assert last == called(new), message


@pytest.mark.tier("slow")
def test_a_refused_deadlock_names_a_cycle_that_exists():
    chance, cycles = Random(1), 0
    for _ in range(150):
        pair = Pair(ApplyLimits()).upgraded()
        pair.apply([LeaseGrant(DAY_MS, lease_id=LEASE)])
        for number in range(12):
            names = tuple(sorted(chance.sample(NAMES, chance.choice([1, 1, 2]))))
            mode = SHARED if len(names) == 1 and chance.random() < 0.3 else EXCLUSIVE
            owner = chance.choice([b"x", b"y", b"z", b""])
            request = Acquire(b"%d" % number, names, mode, lease_id=LEASE, owner=owner)
            (told,) = pair.apply([request])
            if told == Refused(Reason.DEADLOCK, ""):
                check_cycle(pair.model, request, apply(pair.machine, request).message)
                cycles += 1
    assert cycles > 100
