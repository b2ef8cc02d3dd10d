"""How the leader helps a lagging follower: it retains more log and throttles writes."""

from collections.abc import Callable, Iterator, Mapping
from math import inf

from kvraft.consensus.interface import Consensus
from kvraft.core.commands import Command, LeaseGrant, Reason
from kvraft.problems import Code, Problem
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Denied, Done, denied_by
from kvraft.replica.traits import takes_space

# -- Log retention for lagging followers


MEMORY_SHARE = 3
"""The retained log is limited to a third of the memory limit, as a restart reads the whole log."""
LOG_BYTES = 1 << 30
"""Limit on the log retained for a lagging follower, or twice the state size if that is larger. The
log must hold the writes that arrive during a slow snapshot transfer.
"""


def log_room(
    limits: ReplicaLimits, state_bytes: int, memory_limit: int, free_disk_bytes: int | None
) -> int:
    """Return the bytes of log to retain for a lagging follower. `memory_limit` is 0 if unknown.

    Returns 0 if the disk might not hold the next snapshot and the log written until then, because a
    full disk would stop all writes.
    """
    needed = 2 * (limits.free_disk_bytes + state_bytes)
    if free_disk_bytes is not None and free_disk_bytes < needed:
        return 0
    most = max(LOG_BYTES, 2 * state_bytes)
    return min(most, memory_limit // MEMORY_SHARE) if memory_limit else most


# -- Throttling writes
#
# A throttled write is proposed at once, and a token bucket delays only its response. Keepalives,
# releases and deletes therefore never queue behind a throttled write. Clients that keep sending
# without waiting for responses are eventually rejected with OVERLOAD.


WRITERS_SHARE = 3
"""Throttled writes may use a third of a lagging follower's bandwidth; the rest reduces its lag."""
SLOWED_PERIODS = 9
"""After this many throttled seconds, writes run freely for one second to measure the demand."""
BURST_S = 0.1
"""Burst allowance of the token bucket, needed because delayed responses are sent only at polls."""
HELD_CALLS, HELD_BYTES = 2_048, 8 << 20
"""Limits on writes with delayed responses: half a pipeline's window, leaving room for
keepalives.
"""


def is_slowed(command: Command) -> bool:
    """Return whether a command can be throttled. Delaying a lease grant would waste its TTL."""
    return takes_space(command) and not isinstance(command, LeaseGrant)


class _Delayed(Caller[Answer | Denied]):
    """A caller whose response is delayed until `deadline`."""

    __slots__ = ("answer",)

    def __init__(self, due: float, done: Done, answer: Answer) -> None:
        super().__init__(due, done)
        self.answer = answer


class Throttle:
    """Slows writes by at most half, and only if that lets a lagging follower reduce its lag."""

    def __init__(
        self, consensus: Consensus, limits: ReplicaLimits, now: Callable[[], float]
    ) -> None:
        self._consensus = consensus
        self._limits = limits
        self._now = now
        self.lacking: Mapping[str, int] = {}
        """The lag in bytes of each lagging follower. Writes must call `admit` unless it is
        empty.
        """
        self._adjusted_at = -inf
        self._written = 0  # bytes written since the last adjustment
        self._demand = 0.0  # bytes per second written in the last unthrottled period
        self._rate: float | None = None  # allowed bytes per second; None if unthrottled
        self._slowed_periods = 0
        self._paid_at = -inf  # time at which the token bucket has paid for all admitted writes
        self.deadlines: Deadlines[_Delayed] = Deadlines()
        self.slowed = 0
        """Number of responses that have been delayed."""

    def adjust(self) -> None:
        """Adjust the write rate to the progress of lagging followers; called once per second."""
        now, before = self._now(), self.lacking
        self.lacking = {
            peer: lacks
            for peer, lacks in self._consensus.lagging_followers().items()
            if peer in before or lacks >= self._limits.laggard_bytes
        }
        seconds, written = now - self._adjusted_at, self._written
        self._adjusted_at, self._written = now, 0
        if self._rate is None:
            self._demand, self._slowed_periods = written / seconds, 0
        rates = [
            self._rate_for((before[peer] - lacks + written) / seconds)
            for peer, lacks in self.lacking.items()
            if peer in before
        ]
        rate = min(rates, default=inf)
        if rate < self._demand and self._slowed_periods < SLOWED_PERIODS:
            self._rate, self._slowed_periods = rate, self._slowed_periods + 1
        else:
            self._release()

    def _rate_for(self, intake: float) -> float:
        """Return the write rate to allow if a lagging follower receives `intake` bytes per
        second.
        """
        rate = max(self._demand / 2, intake / WRITERS_SHARE)
        return rate if rate < intake else inf

    def admit(self, size: int, deadline: float, done: Done) -> Done | None:
        """Count a write and return the callback that delays its response; None if rejected."""
        if self._rate is None:
            self._written += size
            return done
        now = self._now()
        wait_s = self._limits.laggard_wait_ms / 1000
        is_full = (
            len(self.deadlines) >= HELD_CALLS or (self._paid_at - now) * self._rate > HELD_BYTES
        )
        if is_full or self._paid_at - now > wait_s:
            done(denied_by(self._why, Reason.OVERLOAD, self._limits.retry_ms))
            return None
        self._written += size
        paid_at = max(self._paid_at, now - BURST_S)
        cost_s = min(size / self._rate, wait_s / 2)  # one large write must not cause rejections
        self._paid_at = paid_at + cost_s
        due = min(paid_at, (now + deadline) / 2)  # respond well before the client's deadline

        def answer(outcome: Answer | Denied) -> None:
            if isinstance(outcome, Denied) or self._rate is None or self._now() >= due:
                done(outcome)
            else:
                self.slowed += 1
                self.deadlines.add(_Delayed(due, done, outcome))

        return answer

    def expire(self, now: float) -> None:
        """Send the delayed responses that are due."""
        for delayed in self.deadlines.take_due(now):
            delayed.finish(delayed.answer)

    def stop(self) -> None:
        """Send all delayed responses, because this node is shutting down or stepping down."""
        self.lacking = {}
        self._release()

    def _release(self) -> None:
        self._rate, self._paid_at = None, -inf
        self.expire(inf)

    def problems(self) -> Iterator[Problem]:
        if self._rate is not None:
            yield self._why

    @property
    def _why(self) -> Problem:
        return Code.WRITES_SLOWED.of(peers=", ".join(self.lacking))
