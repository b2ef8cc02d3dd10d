"""The time limits of a run's availability checks, which follow the cluster's election timeout."""

from collections.abc import Iterable
from dataclasses import dataclass

from kvraft.consensus.settings import ELECTION_TIMEOUTS_MS, Timing
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.workloads.perform import CALL_SECONDS

CATCH_UP_MS = 3_000
"""Time that nodes and clients get to reconnect and catch up, once a leader is elected."""


@dataclass(frozen=True, slots=True)
class TimeLimits:
    """The limits for a cluster with this election timeout."""

    election_timeout_ms: int = Timing().election_min_ms

    @property
    def leader_ms(self) -> int:
        """Time for an election: the longest wait of a node, and a second one for a split vote."""
        return 2 * Timing().with_election_timeout(self.election_timeout_ms).election_max_ms

    @property
    def silent_ms(self) -> int:
        """The longest outage with a quorum: an election, and a call to the old leader."""
        return self.leader_ms + round(1_000 * CALL_SECONDS)

    @property
    def operations_ms(self) -> int:
        """Time after the last heal in which all requests must be served again."""
        return self.leader_ms + CATCH_UP_MS


DEFAULT_LIMITS = TimeLimits()
SLOWEST = TimeLimits(ELECTION_TIMEOUTS_MS[-1])
"""The limits for the highest election timeout that a node accepts."""
NOT_REPORTED = "the nodes do not report their election timeout"


def recorded_timeout_ms(marks: Iterable[Mark]) -> int | None:
    """Return the election timeout: 0 if the nodes report none, or None for a run before 0.7."""
    return next((mark.value for mark in marks if mark.type == "timing"), None)


def limits_of(marks: Iterable[Mark]) -> TimeLimits:
    """Return a run's limits. An unknown election timeout is assumed to be the default."""
    timeout_ms = recorded_timeout_ms(marks)
    return TimeLimits(timeout_ms) if timeout_ms else DEFAULT_LIMITS
