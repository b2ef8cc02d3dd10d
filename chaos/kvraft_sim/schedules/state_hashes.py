"""Tests of the state hash, with which nodes compare their states."""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain

from kvraft.core.format.commands import LeaseGrant, SessionOpen
from kvraft.core.format.results import LeaseResult, SessionResult
from kvraft.core.frozen import FrozenState
from kvraft.replica import snapshots
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.schedules.clients import REPLICA, answered, digests, machine, put
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule


@schedule(settings=REPLICA)
def a_state_hash_sees_every_difference(world: World) -> Findings:
    world.boot("A")
    lease = answered(world, "A", LeaseGrant(60_000))
    assert isinstance(lease, LeaseResult)
    equal = digests(world)
    odd = machine(world, "C")._leases  # noqa: SLF001 - inject corruption
    odd.renew(lease.lease_id, odd.live(lease.lease_id)[1] + 1)
    return findings(
        differ_for_no_reason=len(set(equal)) != 1 or len(equal) != len(world.names),
        blind=len(set(digests(world))) == 1,
    )


@schedule(settings=REPLICA)
def a_state_hash_covers_sessions_and_history(world: World) -> Findings:
    world.boot("A")
    session = answered(world, "A", SessionOpen())
    assert isinstance(session, SessionResult)
    answered(world, "A", put("k", 1))
    answered(world, "A", put("k", 2))
    equal = set(digests(world))
    odd = machine(world, "C")._deduplication.sessions  # noqa: SLF001 - inject corruption
    first_unacked, used_ms = odd.table.get(session.session_id) or (0, 0)
    odd.use(session.session_id, first_unacked + 1, used_ms)
    sessions = set(digests(world))
    odd.use(session.session_id, first_unacked, used_ms)
    events = machine(world, "C")._history._chunks[-1]  # noqa: SLF001 - inject corruption
    before = events.befores[-1]
    assert before is not None
    events.befores[-1] = (b"3", *before[1:])
    history = set(digests(world))
    return findings(
        differ_for_no_reason=len(equal) != 1,
        blind_to_sessions=len(sessions) == 1,
        blind_to_history=len(history) == 1,
    )


# -- Mutants


@mutant(a_state_hash_sees_every_difference, "blind")
def state_hash_blind_to_leases() -> Patch:
    """Bug: the state hash covers only keys and counters, and ignores leases."""

    def keys_only(state: FrozenState) -> Iterator[str | None]:
        digest = blake2b(digest_size=32)
        for piece in (*state._heads(), *state._key_pieces()):  # noqa: SLF001 - the bug is injected here
            digest.update(piece)
            yield None
        yield digest.hexdigest()

    return replaced(snapshots, "state_hash", keys_only)


PIECES = (
    "_heads",
    "_lease_pieces",
    "_key_pieces",
    "_session_pieces",
    "_outcome_pieces",
    "_invariant_pieces",
    "_history_pieces",
)
"""Names of the methods that serialize each section of the state."""


def _hash_without(*left_out: str) -> Patch:
    def digest_of_the_rest(state: FrozenState) -> Iterator[str | None]:
        digest = blake2b(digest_size=32)
        for piece in chain(*(getattr(state, name)() for name in PIECES if name not in left_out)):
            digest.update(piece)
            yield None
        yield digest.hexdigest()

    return replaced(snapshots, "state_hash", digest_of_the_rest)


@mutant(a_state_hash_covers_sessions_and_history, "blind-to-sessions")
def state_hash_blind_to_sessions() -> Patch:
    """Bug: the state hash ignores sessions and stored request results."""
    return _hash_without("_session_pieces", "_outcome_pieces")


@mutant(a_state_hash_covers_sessions_and_history, "blind-to-history")
def state_hash_blind_to_history() -> Patch:
    """Bug: the state hash ignores the key history."""
    return _hash_without("_history_pieces")
