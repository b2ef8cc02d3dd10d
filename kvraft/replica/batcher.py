"""The leader's queue: commands are batched into log entries, or refused if they would wait long."""

from collections import OrderedDict
from collections.abc import Callable, Sequence, Sized
from math import inf
from typing import NamedTuple

from kvraft.consensus.interface import Applied, Consensus, Failure
from kvraft.core.commands import (
    Acquire,
    Command,
    Entry,
    LeaseKeepAlive,
    Outcome,
    Reason,
    assemble_entry,
    encode_known,
    rebinds,
)
from kvraft.core.layouts import value
from kvraft.core.machine import StateMachine
from kvraft.core.results import Result
from kvraft.replica.catch_up import Throttle, is_slowed
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Denied, Done
from kvraft.replica.traits import EntryCosts, may_pass

OVERHEAD_BYTES = 64
"""Memory of a queued command besides its encoding."""

# -- Admission to the queue, by the expected wait
#
# A command that waits for seconds is answered too late, and the work is done all the same. So new
# work is refused if what is ahead of it takes longer than `queue_wait_ms`, at the pace of the last
# entries (Little's law). A short burst is no congestion (Nichols and Jacobson 2012, "Controlling
# Queue Delay"): if the queue was empty a moment ago, `queue_burst` commands may wait.


PACE_DECAY = 0.875
"""Weight of earlier entries in the measured pace, at each new one: about the last eight count."""


def goes_first(command: Command, machine: StateMachine) -> bool:
    """Return whether a sign of life may go first: not while its lease is still to be granted."""
    return not isinstance(command, LeaseKeepAlive) or machine.has_lease(command.lease_id)


def will_queue(command: Command, machine: StateMachine) -> bool:
    """Return whether an Acquire will wait for a lock anyway.

    It may then share the entry of the release that it waits for.
    """
    return isinstance(command, Acquire) and command.wait_ms != 0 and machine.would_wait(command)


class Congestion:
    """Measures how fast the queue drains, once an entry, so that a command costs nothing."""

    def __init__(self, limits: ReplicaLimits) -> None:
        self._limits = limits
        self._wait_s = limits.queue_wait_ms / 1000
        self.command_s = limits.command_ms / 1000
        """Seconds that a queued command adds to the wait of those behind it."""
        self._count = float(limits.batch_commands)
        self._spent_s = self._count * self.command_s
        self.at = -inf
        """When the last entry was proposed."""
        self.behind = 0
        """Number of commands in that entry if others were left in the queue, else 0."""
        self._backlog_since = inf
        """Since when every entry has left commands in the queue."""
        self.room = 0
        """Number of commands that may wait; new work beyond it is refused."""
        self._update_room()

    def proposed(self, now: float, batch: Sized, *, more: bool) -> None:
        """Learn from an entry with these commands; `more`: others were left in the queue.

        If neither this entry nor the last one left any, only `at` has to be updated.
        """
        if self.behind:  # limited, so that one stall does not count as the new pace
            self._spent_s = self._spent_s * PACE_DECAY + min(now - self.at, self._wait_s)
            self._count = self._count * PACE_DECAY + self.behind
            self.command_s = self._spent_s / self._count
        self.at = now
        if more:
            self.behind = len(batch)
            self._backlog_since = min(self._backlog_since, now)
            self._update_room()
        else:
            self.cleared()

    def cleared(self) -> None:
        """Start anew with an empty queue."""
        self.behind = 0
        self._backlog_since = inf
        self._update_room()

    def _update_room(self) -> None:
        limits = self._limits
        room = int(self._wait_s / self.command_s) if self.command_s > 0 else limits.queue_commands
        if self.at - self._backlog_since < self._wait_s:
            room = max(room, limits.queue_burst)
        self.room = min(room, limits.queue_commands)


# -- Batching: what arrives while an entry is written shares the next one
#
# Each caller gets exactly one answer: a result, NOT_APPLIED if its command was not proposed,
# UNKNOWN if it was and its outcome is not known.


RETRY_MIN_MS, RETRY_MAX_MS = 100, 1_000
"""Bounds of the pause that a refused caller is asked for, which is the expected wait."""


class _Waiting(Caller[Answer | Denied]):
    """A queued command with its encoding and its caller."""

    __slots__ = ("command", "encoded", "size")

    def __init__(self, command: Command, encoded: bytes, deadline: float, done: Done) -> None:
        self.deadline = deadline
        self._done = done
        self.command = command
        self.encoded = encoded
        self.size = len(encoded) + OVERHEAD_BYTES


class InFlightEntry(NamedTuple):
    """A proposed entry, and the callers that wait for it."""

    payload: bytes
    entry: Entry
    batch: list[_Waiting]
    proposed_at: float


@value
class AppliedBatch:
    """What `Application.apply` returns for an entry: the results, and the revision after each."""

    results: Sequence[Result]
    revisions: Sequence[int]


class Batcher:
    """The leader's queue of commands and its entries in flight."""

    def __init__(
        self,
        consensus: Consensus,
        limits: ReplicaLimits,
        *,
        costs: Callable[[], EntryCosts],
        may_gather: Callable[[Command], bool],
        wake: Callable[[], None],
        throttle: Throttle,
    ) -> None:
        """Set up an empty queue.

        `costs` estimates the commands of the next entry. `may_gather` tells whether a command may
        still wait for others to share its entry, after an entry was applied.
        """
        self._consensus = consensus
        self._limits = limits
        self._costs = costs
        self._may_still_gather = may_gather
        self._wake = wake
        self._throttle = throttle
        self._first: OrderedDict[_Waiting, None] = OrderedDict()
        """Commands that go before those in `_queue`."""
        self._queue: OrderedDict[_Waiting, None] = OrderedDict()
        self._congestion = Congestion(limits)
        self.overloaded: Denied | None = None
        """The refusal for new work, until the next entry or poll; None: nothing was refused
        since."""
        self.deadlines: Deadlines[_Waiting] = Deadlines()
        self._queue_bytes = 0
        self._in_flight: list[InFlightEntry] = []
        self._may_gather = True
        """Whether all queued commands may wait for others to share their entry."""
        self._gather_until = 0.0
        self.entries = 0
        self.commands = 0

    def submit(
        self,
        command: Command,
        deadline: float,
        done: Done,
        *,
        first: bool = False,
        gather_from: float | None = None,
    ) -> None:
        """Queue a command, or refuse it at once if it would wait too long.

        `first`: put it before the others. `gather_from`: from then on, it may wait `gather_ms` for
        others to share its entry.
        """
        ahead, congestion = len(self._first) + len(self._queue), self._congestion
        if ahead >= congestion.room or ahead * congestion.command_s > deadline - congestion.at > 0:
            beyond = ahead - self._limits.queue_commands
            if beyond >= self._limits.queue_spare_commands or not (first or may_pass(command)):
                done(self._refusal(ahead))
                return
        encoded, command = encode_known(command)
        waiting = _Waiting(command, encoded, deadline, done)
        beyond = self._queue_bytes + waiting.size - self._limits.queue_bytes
        if beyond > 0 and (
            beyond > self._limits.queue_spare_bytes or not (first or may_pass(command))
        ):
            done(self._refusal(ahead))
            return
        if self._throttle.lacking and is_slowed(command):
            slowed = self._throttle.admit(len(encoded), deadline, done)
            if slowed is None:
                return
            waiting = _Waiting(command, encoded, deadline, slowed)
        (self._first if first else self._queue)[waiting] = None
        if gather_from is None:
            self._may_gather = False
        elif not ahead:
            self._gather_until = gather_from + self._limits.gather_ms / 1000
        self.deadlines.add(waiting)
        self._queue_bytes += waiting.size

    def flush(self, now: float, stamp_ms: int) -> None:
        """Propose queued commands, while another entry may be in flight."""
        if now < self._gather_until and self.is_gathering:
            return
        while (self._first or self._queue) and self._may_propose():
            batch = self._take(now)
            self.overloaded = None
            is_left = bool(self._first or self._queue)
            self._may_gather = not is_left  # a command that did not fit has waited long enough
            if batch:
                congestion = self._congestion
                if is_left or congestion.behind:
                    congestion.proposed(now, batch, more=is_left)
                congestion.at = now
                self._propose(stamp_ms, batch, now)

    def _may_propose(self) -> bool:
        """Return whether another entry may be in flight: a second after one with one command.

        With few callers, a lock's release would otherwise wait for the whole write of the next
        caller's request. With many callers, entries hold many commands and gather during each
        write.
        """
        flights, most = self._in_flight, self._limits.entries_in_flight
        return len(flights) < most or (len(flights) == most and len(flights[-1].batch) <= 1)

    @property
    def is_gathering(self) -> bool:
        """Whether all queued commands can wait for the next poll, and do not fill an entry."""
        count = len(self._first) + len(self._queue)
        return self._may_gather and 0 < count < self._limits.batch_commands

    def tick(self, now: float, stamp_ms: int) -> None:
        """Propose an entry without commands, for its stamp, unless one is in flight anyway."""
        if not self._in_flight:
            self._propose(stamp_ms, [], now)

    def known(self, payload: bytes) -> InFlightEntry | None:
        """Return the entry with this payload if it was proposed here."""
        for flight in self._in_flight:
            if flight.payload == payload:
                return flight
        return None

    @property
    def idle(self) -> bool:
        """Whether nothing waits and nothing is in flight."""
        return not self._first and not self._queue and not self._in_flight

    def expire(self, now: float) -> None:
        """Answer callers whose deadline has passed: NOT_APPLIED if queued, UNKNOWN if in flight."""
        for waiting in self.deadlines.take_due(now):
            line = self._first if waiting in self._first else self._queue
            if waiting in line:
                del line[waiting]
                self._queue_bytes -= waiting.size
                waiting.finish(late_unproposed())
            else:
                waiting.finish(late_proposed())

    def clear_overload(self) -> None:
        """Forget the last overload error. The next rejected command sets it again."""
        self.overloaded = None

    def refuse_queued(self, denied: Denied) -> None:
        """Answer all queued commands with `denied`, which says NOT_APPLIED."""
        refused = (*self._first, *self._queue)
        self._first, self._queue, self._queue_bytes = OrderedDict(), OrderedDict(), 0
        self._congestion.cleared()
        self._may_gather, self.overloaded = True, None
        for waiting in refused:
            self._finish(waiting, denied)

    def _refusal(self, ahead: int) -> Denied:
        wait_ms = int(ahead * self._congestion.command_s * 1000)
        text = f"{ahead} commands ({self._queue_bytes} bytes) wait, the last for {wait_ms} ms"
        retry_ms = min(max(wait_ms, RETRY_MIN_MS), RETRY_MAX_MS)
        denied = Denied(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)
        if ahead >= self._congestion.room:
            self.overloaded = denied
        return denied

    def _take(self, now: float) -> list[_Waiting]:
        limits, size, cost = self._limits, 0, 0
        costs = self._costs()
        batch: list[_Waiting] = []
        while (line := self._first or self._queue) and len(batch) < limits.batch_commands:
            waiting = next(iter(line))
            cost += costs.of(waiting.command)
            size += len(waiting.encoded)
            if batch and (size > limits.batch_bytes or cost > limits.batch_cost):
                break
            del line[waiting]
            self._queue_bytes -= waiting.size
            if waiting.deadline <= now:
                self._finish(waiting, late_unproposed())
                size -= len(waiting.encoded)
                continue
            batch.append(waiting)
        return batch

    def _propose(self, stamp_ms: int, batch: list[_Waiting], now: float) -> None:
        commands = tuple([waiting.command for waiting in batch])
        encoded = [waiting.encoded for waiting in batch]
        payload = assemble_entry(stamp_ms, encoded, rebinds=rebinds(commands))
        entry = Entry(stamp_ms, commands)
        flight = InFlightEntry(payload, entry, batch, now)
        self._in_flight.append(flight)
        self.entries += 1
        self.commands += len(batch)

        def done(outcome: Applied | Failure) -> None:
            self._in_flight = [other for other in self._in_flight if other is not flight]
            if self._first or self._queue:  # do not wait for the next poll
                if self._may_gather:  # this entry may have granted what they wait for
                    self._may_gather = all(
                        self._may_still_gather(each.command) for each in self._queue
                    )
                if not self.is_gathering:
                    self._wake()
            self._answer(batch, outcome)

        self._consensus.propose(payload, done)

    def _answer(self, batch: list[_Waiting], outcome: Applied | Failure) -> None:
        if isinstance(outcome, Failure):
            denied = proposal_failed(outcome)
            for waiting in batch:
                self._finish(waiting, denied)
            return
        applied = outcome.result
        assert isinstance(applied, AppliedBatch), "apply answers with a batch"
        index, forget = outcome.index, self.deadlines.discard
        answers = zip(batch, applied.results, applied.revisions, strict=True)
        for waiting, result, revision in answers:
            forget(waiting)
            waiting.finish(Answer(result, revision, index))

    def _finish(self, waiting: _Waiting, outcome: Answer | Denied) -> None:
        self.deadlines.discard(waiting)
        waiting.finish(outcome)


def proposal_failed(failure: Failure) -> Denied:
    """Return the answer to the caller of a failed proposal."""
    if failure is Failure.LEADERSHIP_LOST:
        text = "leadership was lost after the command was proposed"
        return Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text)
    if failure is Failure.NOT_LEADER:
        return Denied(Reason.NOT_LEADER, Outcome.NOT_APPLIED, "this node does not lead any more")
    return Denied(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no majority of the nodes is in contact")


def late_unproposed() -> Denied:
    """Return the answer to a command whose deadline passed before it was proposed."""
    text = "the deadline passed before the command was proposed"
    return Denied(Reason.DEADLINE, Outcome.NOT_APPLIED, text)


def late_proposed() -> Denied:
    """Return the answer to a command whose deadline passed after it was proposed."""
    text = "the deadline passed after the command was proposed"
    return Denied(Reason.DEADLINE, Outcome.UNKNOWN, text)
