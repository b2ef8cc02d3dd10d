"""How the leader helps a lagging follower: it retains more log and throttles writes."""

from collections.abc import Callable, Iterator, Mapping
from math import inf

from kvraft.consensus.interface import Consensus
from kvraft.core.format.commands import Command, LeaseGrant, Reason, unwrapped
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.problems import Code, Problem
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Done, RequestFailure, denied_by
from kvraft.replica.writes.traits import takes_space

# -- Log retention for lagging followers


MEMORY_SHARE = 3
"""The log kept for lagging followers is limited to 1/3 of memory, as it is loaded on restart."""
LOG_BYTES = 1 << 30
"""Maximum bytes of log kept for a lagging follower, or twice the state size if that is larger. The
limit is high so that the log can hold all writes that arrive during a slow snapshot transfer.
"""


def log_room(state_bytes: int, memory_limit: int) -> int:
    """Return how many bytes of log may be retained for a lagging follower, if the disk has room.

    Pass 0 as `memory_limit` if the limit is unknown.
    """
    most = max(LOG_BYTES, 2 * state_bytes)
    return min(most, memory_limit // MEMORY_SHARE) if memory_limit else most


# -- Throttling writes
#
# The throttle is a token bucket that delays the response to a write, not the write itself. So
# keepalives, lock releases and deletes never queue behind throttled writes. A client that keeps
# sending without waiting for responses eventually gets OVERLOAD errors.


WRITERS_SHARE = 3
"""The throttle limits writes to 1/3 of the rate at which a lagging follower receives data."""
SLOWED_PERIODS = 9
"""After this many seconds, throttling pauses for one second to measure the unthrottled rate."""
BURST_S = 0.1
"""The write throttle allows bursts of this many seconds, because its timer is imprecise."""
HELD_CALLS, HELD_BYTES = 2_048, 8 << 20
"""Maximum number and total size of the writes whose responses the throttle is delaying. Both are
half of what one client stream may have in flight, so that the client can still send keepalives.
"""


def is_slowed(command: Command) -> bool:
    """Return whether the response to a command may be delayed by the write throttle. Lease grants
    are exempt, because the delay would use up part of the new lease's TTL.
    """
    return takes_space(command) and not isinstance(unwrapped(command), (LeaseGrant, EtcdLeaseGrant))


class _Delayed(Caller[Answer | RequestFailure]):
    __slots__ = ("answer",)

    def __init__(self, due: float, done: Done, answer: Answer) -> None:
        super().__init__(due, done)
        self.answer = answer


class Throttle:
    """Slows down writes, by at most 50 %, so that a lagging follower can catch up."""

    def __init__(
        self, consensus: Consensus, limits: ReplicaLimits, now: Callable[[], float]
    ) -> None:
        self._consensus = consensus
        self._limits = limits
        self._now = now
        self.lacking: Mapping[str, int] = {}
        """The lag of each lagging follower, in bytes. Writes bypass the throttle if this is
        empty.
        """
        self._adjusted_at = -inf
        self._written = 0  # bytes written since the throttle was last adjusted
        self._unthrottled_rate = 0.0  # the last unthrottled write rate, in bytes per second
        self._rate: float | None = None  # allowed bytes per second; None if unthrottled
        self._slowed_periods = 0
        self._paid_at = -inf  # earliest time at which the throttle allows the next write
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
            self._unthrottled_rate, self._slowed_periods = written / seconds, 0
        rates = [
            self._rate_for((before[peer] - lacks + written) / seconds)
            for peer, lacks in self.lacking.items()
            if peer in before
        ]
        rate = min(rates, default=inf)
        if rate < self._unthrottled_rate and self._slowed_periods < SLOWED_PERIODS:
            self._rate, self._slowed_periods = rate, self._slowed_periods + 1
        else:
            self._release()

    def _rate_for(self, intake: float) -> float:
        """Return the write rate limit for a lagging follower that receives `intake` bytes per
        second. Return infinity if even throttled writes would outpace the follower.
        """
        rate = max(self._unthrottled_rate / 2, intake / WRITERS_SHARE)
        return rate if rate < intake else inf

    def admit(self, size: int, deadline: float, done: Done) -> Done | None:
        """Throttle a write: return a wrapper for `done` that delays the response.

        If too many responses are already delayed, reject the write with OVERLOAD and return None.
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
        # Cap the cost of a single write, so that one large write does not get later ones rejected.
        cost_s = min(size / self._rate, wait_s / 2)
        self._paid_at = paid_at + cost_s
        due = min(paid_at, (now + deadline) / 2)  # delay by at most half the remaining timeout

        def answer(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, RequestFailure) or self._rate is None or self._now() >= due:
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
