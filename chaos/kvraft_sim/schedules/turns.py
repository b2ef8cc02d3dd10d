"""Tests of turns, which decide the order in which clients change a contended key."""

from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.format.commands import Acquire, Confirm, LockMode, Release
from kvraft.core.format.results import LockRequestState
from kvraft.core.format.turns import TURN_MS, TURN_WAIT_MS
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.tables import locks
from kvraft.core.tables.locks import LockRequests
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited, replaced
from kvraft_sim.schedules.clients import REPLICA, answered, machine
from kvraft_sim.schedules.locks import asked, is_held, lease, state_of, take
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule

KEY = b"counter"
LAPSED_S = 1.5 * TURN_MS / 1000
"""Seconds after its grant by which a turn has lapsed, but a second turn would not have."""


def _queue(world: World, *requests: bytes) -> None:
    """Boot a cluster that has turns, and request turns on the key in order."""
    world.boot("A")
    world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
    for request in requests:
        take(world, request, KEY, mode=LockMode.TURN, wait_ms=TURN_WAIT_MS)


@schedule(settings=REPLICA)
def turns_are_granted_one_at_a_time_in_order(world: World) -> Findings:
    _queue(world, b"first", b"second", b"third")
    is_shared = is_held(world, b"second")
    answered(world, "B", Release(b"first", of_turn=True))
    return findings(
        two_turns=is_shared or is_held(world, b"third"), skipped=not is_held(world, b"second")
    )


@schedule(settings=REPLICA)
def a_turn_lapses_although_its_client_confirms_it(world: World) -> Findings:
    _queue(world, b"first")
    world.run(LAPSED_S / 2)
    is_early = not is_held(world, b"first")
    answered(world, "B", Confirm(b"first"))
    world.run(LAPSED_S / 2)
    return findings(lapsed_early=is_early, key_blocked=is_held(world, b"first"))


@schedule(settings=REPLICA)
def a_lapsed_turn_ends_its_queue(world: World) -> Findings:
    """The waiters may have stopped with the holder, and must not each block the key for a turn."""
    _queue(world, b"first", b"second")
    world.run(LAPSED_S)
    return findings(key_blocked=state_of(world, b"second").standing is not LockRequestState.ENDED)


@schedule(settings=REPLICA)
def a_turn_and_a_lock_of_one_name_are_independent(world: World) -> Findings:
    """A turn needs no right to a lock, so it must neither block nor release one."""
    _queue(world, b"turn")
    asked(world, b"lock", KEY, lease_id=lease(world))
    if not is_held(world, b"lock"):
        return {"lock-blocked"}
    answered(world, "B", Release(b"lock", of_turn=True))
    return findings(lock_released=not is_held(world, b"lock"))


# -- Mutants


@mutant(turns_are_granted_one_at_a_time_in_order, "two-turns")
def turn_shared_by_its_waiters() -> Patch:
    """Bug: a turn is granted while another client has one on the same key."""
    return edited(locks, "admits", " or record.is_turn", "")


@mutant(a_turn_lapses_although_its_client_confirms_it, "key-blocked")
def turn_lasts_as_long_as_an_unconfirmed_lock() -> Patch:
    """Bug: a turn lapses only after the time that a client has to confirm a lock."""
    return edited(LockQueues, "_with_tokens", "TURN_MS if record.is_turn else ", "")


@mutant(a_turn_lapses_although_its_client_confirms_it, "key-blocked")
def confirmed_turn_never_lapses() -> Patch:
    """Bug: a confirmation keeps a turn permanently, although a turn has no lease."""
    return edited(LockQueues, "confirm_request", " and not record.is_turn", "")


@mutant(a_lapsed_turn_ends_its_queue, "key-blocked")
def lapsed_turn_passes_to_a_stopped_waiter() -> Patch:
    """Bug: the waiters behind a lapsed turn stay in the queue."""
    return replaced(LockQueues, "dismiss_waiters", lambda *_: None)


@mutant(a_turn_and_a_lock_of_one_name_are_independent, "lock-blocked")
def turn_takes_the_lock_of_its_key() -> Patch:
    """Bug: a turn has its key's own name in the lock table."""
    return edited(Acquire, "table_names", "turn_name(self.names[0])", "self.names[0]")


@mutant(a_turn_and_a_lock_of_one_name_are_independent, "lock-released")
def end_of_a_turn_releases_a_lock() -> Patch:
    """Bug: the release of a turn, which needs no right to a lock, can name a lock request."""
    return edited(LockRequests, "released_by", "None if is_lock else found", "found")
