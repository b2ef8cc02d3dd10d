"""Helpers for locks in the unit tests of the core."""

from kvraft.core.format.commands import Acquire, Fence, LeaseGrant, LockMode, Release
from kvraft.core.format.results import LockRequestState
from tests.support.core.states import apply, last_entry

EXCLUSIVE, SHARED, COUNTED = LockMode.EXCLUSIVE, LockMode.SHARED, LockMode.COUNTED
LEASE = 900
"""The lease of all acquisitions by default; it lasts a day."""
ATTACH_MS = 10_000


def with_lease(machine, lease_id=LEASE, ttl_ms=86_400_000):
    """Grant a lease, and return the machine."""
    apply(machine, LeaseGrant(ttl_ms, lease_id=lease_id))
    return machine


def acquire(key, *names, **how):
    """Return an Acquire, by default on the long lease."""
    if "ttl_ms" not in how:
        how.setdefault("lease_id", LEASE)
    return Acquire(key.encode(), tuple(name.encode() for name in names), **how)


def turn(key, on="k", wait_ms=5_000):
    """Return a request for the turn on a key."""
    return Acquire(key.encode(), (on.encode(),), LockMode.TURN, wait_ms=wait_ms)


def free(key, **how):
    return Release(key=key.encode(), **how)


def standings(machine, keys):
    """Return q(ueued), g(ranted) or e(nded) for each key."""
    letters = {
        LockRequestState.QUEUED: "q",
        LockRequestState.GRANTED: "g",
        LockRequestState.ENDED: "e",
    }
    return "".join(letters[machine.store.acquisition(key.encode()).standing] for key in keys)


def tokens(machine, name, limit=9_999):
    described = machine.store.locks.describe(name.encode(), limit)
    return () if described is None else tuple(place.token for place in described.holders)


def fence(machine, name):
    """Return the fence of a lock's only holder."""
    (token,) = tokens(machine, name)
    return Fence(name.encode(), token)


def changed(machine):
    """Return what the last entry did: (kind, key, tokens, ending), kinds and endings as names."""
    return [
        (
            change.kind.name,
            change.key.decode(),
            change.tokens,
            None if change.ending is None else change.ending.name,
        )
        for change in last_entry(machine).lock_changes
    ]
