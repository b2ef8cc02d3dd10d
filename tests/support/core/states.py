"""Helpers that create state machines in the unit tests of the core."""

from dataclasses import replace
from weakref import WeakKeyDictionary

from kvraft.core.format.commands import (
    Acquire,
    Bootstrap,
    Confirm,
    Entry,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    LockMode,
    Member,
    MemberDisk,
    Put,
    Release,
    Request,
    Resolve,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Upgrade,
)
from kvraft.core.format.limits import ApplyLimits, default_limits
from kvraft.core.format.results import UpgradeResult
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import StateLoader, state_hash

MEMBERS = (Member("n1", 11), Member("n2", 12), Member("n3", 13))
_LAST = WeakKeyDictionary()


def newest():
    """Return an empty state at the newest cluster version, which has applied no entry."""
    machine = StateMachine()
    alter(machine, version=NEWEST_VERSION, limits=default_limits(NEWEST_VERSION))
    return machine


def at_first_version(**limits):
    """Return a new cluster before its first upgrade, as the replay of an old log finds it."""
    machine = StateMachine()
    apply(machine, Bootstrap(7, MEMBERS, ApplyLimits(**limits)))
    return machine


def bootstrapped(**limits):
    """Return a new cluster at the newest version, which has applied one entry."""
    machine = StateMachine()
    members = tuple(replace(each, command_version=NEWEST_VERSION) for each in MEMBERS)
    apply(machine, Bootstrap(7, members, ApplyLimits(**limits)), Upgrade(NEWEST_VERSION))
    return machine


def knowing(version):
    """Return the commands that make every member know a version."""
    return [MemberDisk(replace(member, command_version=version)) for member in MEMBERS]


def upgraded(version=NEWEST_VERSION, **limits):
    machine = at_first_version(**limits)
    apply(machine, *knowing(version))
    assert apply(machine, Upgrade(version)) == UpgradeResult(version)
    return machine


def apply(machine, *commands, at=None):
    """Apply one entry at a cluster time; return its results, or the only one."""
    results = apply_entry(machine, Entry(at, commands))
    return results[0] if len(results) == 1 else results


def apply_entry(machine, entry, index=None):
    """Apply a whole entry, by default at the next index, and return its commands' results."""
    _LAST[machine] = machine.apply_whole(index or machine.store.index + 1, entry)
    return _LAST[machine].results


def last_entry(machine):
    """Return the `EntryResult` of the last entry that `apply` or `apply_entry` has applied."""
    return _LAST[machine]


def alter(machine, **fields):
    """Set the index, the limits, the version or the cluster's identity without a log entry."""
    for name, value in fields.items():
        setattr(machine._context, name, value)
    machine._next_version = machine._context.version  # or the next entry would switch back
    machine.store.publish()


def install(node, machine):
    """Replace the state machine of a node or a harness, as a snapshot install does."""
    machine.publish_to(node.machine.store)
    node.machine = machine


def encoding(machine):
    frozen = machine.freeze()
    whole = b"".join(frozen.blocks())
    frozen.release()
    return whole


def digest(machine):
    frozen = machine.freeze()
    *_, value = state_hash(frozen)
    frozen.release()
    return value


def loaded(whole, piece=1 << 16):
    loader = StateLoader()
    for start in range(0, len(whole), piece):
        loader.feed(whole[start : start + piece])
    return loader.finish()


def asked(mutation, identity):
    """Return a request with an identity."""
    return Request(mutation, identity=identity)


def full(create=bootstrapped):
    """Make a machine that has something in every section of its state."""
    machine = create()
    apply(machine, SessionOpen(), SessionOpen(), SetInvariant(b"i", True, minimum=0), at=50)
    apply(machine, asked(Put(b"c", b"2"), SessionRequestId(2, 1, 1)))
    apply(machine, asked(Put(b"c", b"2"), KeyRequestId(b"id")), Resolve(KeyRequestId(b"burned")))
    apply(machine, LeaseGrant(5_000, lease_id=5), LeaseGrant(6_000), at=100)
    apply(machine, Put(b"a", b"1", lease_id=5), Put(b"b", b"", ttl_ms=3_000), Put(b"c", b"3"))
    apply(machine, Put(b"c", b"4"), at=200)
    return machine


def with_locks(create=bootstrapped):
    """Like `full`, with all kinds of places, endings and guards."""
    machine = full(create)
    shared, counted = LockMode.SHARED, LockMode.COUNTED
    apply(
        machine,
        Acquire(b"both", (b"x", b"y"), lease_id=5, owner=b"o", max_hold_ms=70),
        Acquire(b"next", (b"x",), ttl_ms=6_000, wait_ms=900),
        Acquire(b"r1", (b"z",), shared, lease_id=5),
        Acquire(b"r2", (b"z",), shared, lease_id=5),
        Acquire(b"w", (b"z",), lease_id=5, owner=b"w"),
        Acquire(b"c1", (b"n",), counted, 3, lease_id=5),
        Acquire(b"try", (b"x",), lease_id=5, wait_ms=0),
        Confirm(b"both"),
        Release(b"never"),
        GuardPrefix(b"g", b"x"),
        GuardPrefix(b"h", per_key=True),
        at=300,
    )
    return machine
