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
"""Log retained for lagging followers is limited to 1/3 of memory, because a restart loads it."""
LOG_BYTES = 1 << 30
"""The leader keeps up to this much log for a lagging follower, or twice the state size if that is
larger. The log must hold all writes that arrive during a slow snapshot transfer.
"""


def log_room(
    limits: ReplicaLimits, state_bytes: int, memory_limit: int, free_disk_bytes: int | None
) -> int:
    """Return the bytes of log to retain for a lagging follower. `memory_limit` is 0 if unknown.

    Return 0 if the disk might not have room for the next snapshot plus further log growth. A full
    disk would stop all writes.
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
"""While throttled, writes may use 1/3 of a lagging follower's replication bandwidth."""
SLOWED_PERIODS = 9
"""Seconds of throttling after which writes run freely for one second, to measure the demand."""
BURST_S = 0.1
"""Burst size of the write throttle, in seconds. It compensates for the timer's coarse ticks."""
HELD_CALLS, HELD_BYTES = 2_048, 8 << 20
"""Maximum count and total size of the throttled writes that are waiting for their response. The
values are half of a pipeline stream's limits, so that the stream still has room for keepalives.
"""


def is_slowed(command: Command) -> bool:
    """Return whether a command may be throttled. A delay would use up a new lease's TTL."""
    return takes_space(command) and not isinstance(command, LeaseGrant)


class _Delayed(Caller[Answer | Denied]):
    __slots__ = ("answer",)

    def __init__(self, due: float, done: Done, answer: Answer) -> None:
        super().__init__(due, done)
        self.answer = answer


class Throttle:
    """Throttles writes so that a lagging follower can catch up, by at most half of their rate."""

    def __init__(
        self, consensus: Consensus, limits: ReplicaLimits, now: Callable[[], float]
    ) -> None:
        self._consensus = consensus
        self._limits = limits
        self._now = now
        self.lacking: Mapping[str, int] = {}
        """The lag of each lagging follower, in bytes. While any follower lags, each write must pass
        through the throttle.
        """
        self._adjusted_at = -inf
        self._written = 0  # bytes written since the throttle was last adjusted
        self._demand = 0.0  # write rate in bytes per second, measured while not throttling
        self._rate: float | None = None  # allowed bytes per second; None if unthrottled
        self._slowed_periods = 0
        self._paid_at = -inf  # time at which the token bucket will allow the next write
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
        """Return the allowed write rate, given that a lagging follower receives `intake` bytes per
        second. The rate is unlimited if throttling would not let the follower catch up.
        """
        rate = max(self._demand / 2, intake / WRITERS_SHARE)
        return rate if rate < intake else inf

    def admit(self, size: int, deadline: float, done: Done) -> Done | None:
        """Throttle a write by wrapping `done` in a callback that delays the response.

        If too many writes are already delayed, fail the write with OVERLOAD and return None.
        """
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
        # Cap the tokens that one write takes, so that a large write causes no rejections.
        cost_s = min(size / self._rate, wait_s / 2)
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
