"""What a leader does for a follower that is far behind: gives its log room, and slows writers."""

from collections.abc import Callable, Iterator, Mapping
from math import inf

from kvraft.consensus.interface import Consensus
from kvraft.core.commands import Command, LeaseGrant, Reason
from kvraft.problems import Code, Problem
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Denied, Done, denied_by
from kvraft.replica.traits import takes_space

# -- Room for the log that is kept for a laggard


MEMORY_SHARE = 3
"""The log takes at most this part (one in 3) of the memory, as a start reads all of it."""
LOG_BYTES = 1 << 30
"""Its limit, or twice the state if that is more: what is written during a slow copy of that."""


def log_room(
    limits: ReplicaLimits, state_bytes: int, memory_limit: int, free_disk_bytes: int | None
) -> int:
    """Return how many bytes of log may be kept for a laggard; `memory_limit` 0: unknown.

    None may if the disk could run short before the next snapshot, and the log until then, are on
    it: that would stop all writes.
    """
    needed = 2 * (limits.free_disk_bytes + state_bytes)
    if free_disk_bytes is not None and free_disk_bytes < needed:
        return 0
    most = max(LOG_BYTES, 2 * state_bytes)
    return min(most, memory_limit // MEMORY_SHARE) if memory_limit else most


# -- Slowing writers
#
# A write is proposed at once, and only its answer waits (a token bucket). So no renewal, release or
# delete ever queues behind a write that is held back. Callers that do not wait for their answers
# are refused in the end, as in any overload.


WRITERS_SHARE = 3
"""New writes may take this part (one in 3) of what a laggard can receive; with the rest it gets
nearer."""
SLOWED_PERIODS = 9
"""After so many looks in a row, writers go free until the next: that shows what half is now."""
BURST_S = 0.1
"""Time for which an unused rate is kept: answers leave only every few milliseconds."""
HELD_CALLS, HELD_BYTES = 2_048, 8 << 20
"""Most writes whose answers wait: half of a pipeline's window, which its renewals need too."""


def is_slowed(command: Command) -> bool:
    """Return whether a command is a write. A new lease is none: the wait would use up its time."""
    return takes_space(command) and not isinstance(command, LeaseGrant)


class _Delayed(Caller[Answer | Denied]):
    """A caller whose answer waits until `deadline`."""

    __slots__ = ("answer",)

    def __init__(self, due: float, done: Done, answer: Answer) -> None:
        super().__init__(due, done)
        self.answer = answer


class Throttle:
    """Slows writers to half at most, and only while a laggard gets nearer at that rate."""

    def __init__(
        self, consensus: Consensus, limits: ReplicaLimits, now: Callable[[], float]
    ) -> None:
        self._consensus = consensus
        self._limits = limits
        self._now = now
        self.lacking: Mapping[str, int] = {}
        """What each laggard lacked at the last look. If there is one, writes go to `admit`."""
        self._adjusted_at = -inf
        self._written = 0  # bytes since the last look
        self._demand = 0.0  # bytes a second, while writers last went free
        self._rate: float | None = None  # bytes a second that they may write; None: any
        self._slowed_periods = 0
        self._paid_at = -inf  # when the rate has made up for all that was written
        self.deadlines: Deadlines[_Delayed] = Deadlines()
        self.slowed = 0
        """Number of answers that have waited."""

    def adjust(self) -> None:
        """Set the rate by what has happened since the last look; called once a second."""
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
        """Return the writers' rate for a laggard that stays as far behind at the rate `intake`."""
        rate = max(self._demand / 2, intake / WRITERS_SHARE)
        return rate if rate < intake else inf

    def admit(self, size: int, deadline: float, done: Done) -> Done | None:
        """Count a write, and return what answers it in time; None: it was refused."""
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
        due = min(paid_at, (now + deadline) / 2)  # the answer must not come too late

        def answer(outcome: Answer | Denied) -> None:
            if isinstance(outcome, Denied) or self._rate is None or self._now() >= due:
                done(outcome)
            else:
                self.slowed += 1
                self.deadlines.add(_Delayed(due, done, outcome))

        return answer

    def expire(self, now: float) -> None:
        """Give the answers that are due."""
        for delayed in self.deadlines.take_due(now):
            delayed.finish(delayed.answer)

    def stop(self) -> None:
        """Give all answers, as this node stops or no longer leads."""
        self.lacking = {}
        self._release()

    def _release(self) -> None:
        self._rate, self._paid_at = None, -inf
        self.expire(inf)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning while writers are slowed."""
        if self._rate is not None:
            yield self._why

    @property
    def _why(self) -> Problem:
        return Code.WRITES_SLOWED.of(peers=", ".join(self.lacking))
