"""Holds locks, leadership, leases and announcements, and checks what each holder believes."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

from kvraft_client import AsyncLock, LeaseState
from kvraft_sim.scenarios.coordination.process import Process, owner

TTLS_S = (1.0, 2.5, 8.0, 30.0)
"""Two TTLs below the scenario's deadline to confirm a grant, and two above it."""
WAITS_S = (0.0, 0.2, 1.0)
ANNOUNCED_TTL_S = 2.0
EPHEMERAL = b"ephemeral/"
"""The prefix of the keys that must disappear after their blocks."""
_MODES: tuple[dict[str, Any], ...] = (
    {"name": "x"},
    {"name": "y"},
    {"name": ("y", "z")},
    {"name": "x", "shared": True},
    {"name": "semaphore", "capacity": 2},
)


def times(process: Process) -> dict[str, Any]:
    """Return a random `ttl` and `wait`."""
    return {"ttl": process.rng.pick(TTLS_S), "wait": process.rng.pick(WAITS_S)}


def check_lock(process: Process, lock: AsyncLock) -> None:
    """Check that the store has granted a lock to the task, if the client reports it as held."""
    if not lock.lost.is_set() and lock.held:
        owners = {process.timeline.holders.get(token) for token in lock.tokens}
        detail = f"{owner()!r} holds {lock.fences}, but the store's holders are {owners}"
        process.require(owners == {owner()}, "lock-not-held", detail)


async def _hold(process: Process, check: Callable[[], None]) -> None:
    check()
    process.disturb(0.06)
    await asyncio.sleep(process.rng.spread(0.01, 0.6))
    check()


async def lock(process: Process, **options: Any) -> None:
    """Hold a lock of a random mode, and write with its fence."""
    options |= process.rng.pick(_MODES) | times(process)
    process.disturb(0.02, within_s=0.03)
    async with process.kv.lock(**options) as held:
        await _hold(process, lambda: check_lock(process, held))
        was_held = all(token in process.timeline.holders for token in held.tokens)
        await process.kv.put("fenced", process.unique(), fence=held)
        process.require(was_held, "stale-fence-accepted", f"a write under {held.names} succeeded")


async def lease(process: Process) -> None:
    """Attach a key and a lock to a lease."""
    key = b"leased/" + process.unique()
    async with process.kv.lease(ttl=process.rng.pick(TTLS_S)) as held:
        lost = held.lost

        def check() -> None:
            is_lost = held.state is LeaseState.LOST and lost.is_set()
            detail = f"lease {held.id} is {held.state}, but {key!r} is gone"
            process.require(is_lost or process.timeline.value(key), "lease-not-held", detail)

        await process.kv.put(key, "held", lease=held)
        await _hold(process, check)
        await lock(process, lease=held)


async def election(process: Process) -> None:
    """Ask for the leader, and lead once or twice with the same candidate."""
    name, begun = owner().decode(), process.world.now
    candidate = process.kv.election("leader", candidate=name, **times(process))
    leader = await candidate.leader()
    tokens = [_token(each) for each in process.timeline.values_since(candidate.key, begun)]
    is_current = (None if leader is None else leader.token) in tokens
    process.require(is_current, "wrong-leader", f"{leader} is not among the tokens {tokens}")

    def check() -> None:
        check_lock(process, candidate.lock)
        stored = process.timeline.value(candidate.key)
        is_true = not candidate.is_leader or _token(stored) == candidate.lock.token
        process.require(is_true, "wrong-leader", f"{name} leads, but the store has {stored!r}")

    for _ in range(process.rng.integer(1, 2)):
        async with candidate:
            await _hold(process, check)


def _token(leader: bytes | None) -> int | None:
    return None if leader is None else int(json.loads(leader)["token"])


async def announce(process: Process) -> None:
    """Announce a key for a moment."""
    key, begun = EPHEMERAL + process.unique(), process.world.now
    async with process.kv.announce(key, "up", ttl=ANNOUNCED_TTL_S):
        was_written = b"up" in process.timeline.values_since(key, begun)
        process.require(was_written, "not-announced", f"{key!r} was never written")
        await _hold(process, lambda: None)
