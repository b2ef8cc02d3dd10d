"""The leader's command queue. It batches commands into log entries, and bounds its memory."""

from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from math import inf
from operator import attrgetter
from typing import NamedTuple

from kvraft.consensus.interface import DISK_STALL_MS, Applied, Consensus, Failure
from kvraft.core.checks.rights import AccessDenial
from kvraft.core.format.commands import (
    Acquire,
    As,
    Attach,
    Command,
    Entry,
    LeaseKeepAlive,
    Outcome,
    Reason,
    RenewLeases,
)
from kvraft.core.format.encoding import assemble_entry, encode_known, rebinds
from kvraft.core.machine import EntryResult
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Done, RequestFailure
from kvraft.replica.writes.admission import LeaderPolicy
from kvraft.replica.writes.catch_up import Throttle, is_slowed
from kvraft.replica.writes.commit_delay import CommitDelay
from kvraft.replica.writes.traits import EntryCosts, may_pass
from kvraft.scheduling.window import Window

OVERHEAD_BYTES = 64
"""Memory used by a queued command in addition to its encoding."""


def goes_first(command: Command, store: StoreView) -> bool:
    """Return whether a command may skip the queue. A keepalive for an unknown lease must not,
    because the command that creates the lease may still be queued.
    """
    return not isinstance(command, LeaseKeepAlive) or command.lease_id in store.leases


def renewed_by(command: Command) -> tuple[int, ...]:
    """Return the IDs of the leases that a command renews. It must not be wrapped in `As`."""
    if isinstance(command, LeaseKeepAlive):
        return (command.lease_id,)
    return command.lease_ids if isinstance(command, RenewLeases) else ()


def will_queue(command: Command, store: StoreView) -> bool:
    """Return whether a command is a lock request that will have to wait for its lock anyway.

    The leader can delay such a request at no cost, and batch it with the lock's release.
    """
    if command.__class__ is As:
        command = command.command
    return isinstance(command, Acquire) and command.wait_ms != 0 and store.would_wait(command)


# -- Batching: commands that arrive while an entry is in flight share the next entry
#
# Each caller gets exactly one response: a result, NOT_APPLIED if its command was never proposed, or
# UNKNOWN if the command was proposed and its outcome is not known.

STALL_S = DISK_STALL_MS / 1000
"""Time without a commit after which the leader stops cluster time, whatever the cause is."""


class _Waiting(Caller[Answer | RequestFailure]):
    __slots__ = ("command", "connection", "encoded", "size")

    def __init__(
        self, command: Command, encoded: bytes, deadline: float, done: Done, connection: str
    ) -> None:
        self.deadline = deadline
        self._done = done
        self.command = command
        self.connection = connection
        self.encoded = encoded
        self.size = len(encoded) + OVERHEAD_BYTES


class InFlightEntry(NamedTuple):
    """A proposed log entry, and the callers that wait for it."""

    payload: bytes
    entry: Entry
    batch: list[_Waiting]
    proposed_at: float
    costs: EntryCosts
    cost: int


class Batcher:
    """The leader's command queue, and the log entries that are proposed but not yet applied."""

    def __init__(
        self,
        consensus: Consensus,
        limits: ReplicaLimits,
        *,
        policy: LeaderPolicy,
        costs: Callable[[Sequence[EntryCosts]], EntryCosts],
        may_gather: Callable[[Command], bool],
        wake: Callable[[], None],
        delay: CommitDelay,
        window: Window,
        now: Callable[[], float],
        throttle: Throttle,
        unix_ms: Callable[[], int],
        together: Callable[..., None],
    ) -> None:
        """Create an empty command queue.

        `costs` creates an estimator for the time that a batch takes to apply. `may_gather` returns
        whether a command can be delayed in order to form a larger batch. `unix_ms` returns the
        wall-clock time for an entry. `together` is `Answers.together`.
        """
        self._consensus = consensus
        self._limits = limits
        self._costs = costs
        self._may_still_gather = may_gather
        self._wake = wake
        self._delay, self._window, self._now = delay, window, now
        self._throttle = throttle
        self._unix_ms, self._together = unix_ms, together
        self._first: OrderedDict[_Waiting, None] = OrderedDict()
        """High-priority commands, such as keepalives, which are proposed before all others. While
        other commands wait, they get half of each entry.
        """
        self.expiries_ms: dict[_Waiting, float] = {}
        """For each queued keepalive, the cluster time at which its first lease would expire."""
        self.stamp_ms = 0
        """The timestamp of the last proposed entry."""
        self._queue: OrderedDict[_Waiting, None] = OrderedDict()
        self._shares: Counter[str] | None = None
        """The number of queued commands by connection. It is counted once per log entry, and only
        if the queue is too long.
        """
        self._policy = policy
        self.deadlines: Deadlines[_Waiting] = Deadlines()
        self.queue_bytes = 0
        self._in_flight: list[InFlightEntry] = []
        self._applied_at = -inf
        self._may_gather = True
        """Whether all queued commands may be delayed to form a larger batch."""
        self._gather_until = 0.0
        self._nonce: _Waiting | None = None
        self.entries = 0
        self.commands = 0

    def start_term(self, nonce: int, cluster_time_ms: int) -> None:
        """Make this leader's first log entry unique, by adding a random number to it.

        Nodes compare checksums of that entry to detect diverged logs. For compatibility, the number
        is encoded as a keepalive for a nonexistent lock request, which all versions ignore.
        """
        encoded, command = encode_known(Attach((nonce,)))
        self._nonce = _Waiting(command, encoded, inf, lambda _: None, "")
        self.stamp_ms = cluster_time_ms

    def submit(  # noqa: C901 - the hot path, where a further call would cost time
        self,
        command: Command,
        deadline: float,
        done: Done,
        connection: str = "",
        *,
        first: bool = False,
        gather_from: float | None = None,
        expiry_ms: float = inf,
    ) -> None:
        """Queue a command, or reject it at once if it would wait too long.

        `first` puts the command ahead of all normal commands. `gather_from` allows the command to
        be delayed for batching, until `gather_ms` after the given time. `expiry_ms` is when the
        first lease that the command renews would expire.
        """
        ahead = len(self._queue)
        if urgent := len(self._first):
            ahead += urgent if first else min(urgent, ahead)
        if not self._policy.admits(ahead, deadline):
            beyond = ahead - self._limits.queue_commands
            is_spare = beyond < self._limits.queue_spare_commands and (first or may_pass(command))
            if not is_spare and not (
                self._has_urgent_room(0)
                if first
                else self._takes_share(connection, ahead, deadline)
            ):
                done(self._policy.reject(connection, ahead, self.queue_bytes, is_full=beyond >= 0))
                return
        encoded, command = encode_known(command)
        waiting = _Waiting(command, encoded, deadline, done, connection)
        beyond = self.queue_bytes + waiting.size - self._limits.queue_bytes
        if beyond > 0:
            is_spare = beyond <= self._limits.queue_spare_bytes and (first or may_pass(command))
            if not (is_spare or (first and self._has_urgent_room(waiting.size))):
                done(self._policy.reject(connection, ahead, self.queue_bytes, is_full=True))
                return
        if self._throttle.lacking and is_slowed(command):
            slowed = self._throttle.admit(len(encoded), deadline, done)
            if slowed is None:
                return
            waiting = _Waiting(command, encoded, deadline, slowed, connection)
        (self._first if first else self._queue)[waiting] = None
        if expiry_ms < inf:
            self.expiries_ms[waiting] = expiry_ms
        if gather_from is None:
            self._may_gather = False
        elif not (ahead or urgent):
            self._gather_until = gather_from + self._limits.gather_ms / 1000
        self.deadlines.add(waiting)
        self.queue_bytes += waiting.size

    def _takes_share(self, connection: str, ahead: int, deadline: float) -> bool:
        """Count a command against its connection's share of a long queue, if the share has room."""
        if self._shares is None:
            self._shares = Counter(map(attrgetter("connection"), self._queue))
        shares = self._shares
        if not self._policy.admits_share(ahead, deadline, shares[connection], len(shares)):
            return False
        shares[connection] += 1
        return True

    def _has_urgent_room(self, size: int) -> bool:
        """Return whether a high-priority command of `size` bytes fits into the queue's reserve.

        Only high-priority commands are counted. Other commands can use that reserve too, but must
        not keep out the keepalives.
        """
        first, limits = self._first, self._limits
        return (
            len(first) < limits.queue_spare_commands
            and size + sum([each.size for each in first]) <= limits.queue_spare_bytes
        )

    def flush(self, now: float, stamp_ms: int) -> None:
        """Propose the queued commands, up to the limit on entries in flight."""
        if now < self._gather_until and self.is_gathering:
            return
        while (self._first or self._queue) and self.may_propose():
            delay, policy, queued = self._delay, self._policy, len(self._queue)
            is_queueing = policy.behind or self.queue_bytes >= self._limits.batch_bytes
            if delay.is_active and not (self._first or is_queueing) and delay.holds(now, queued):
                return
            costs = self._costs([each.costs for each in self._in_flight])
            batch, cost = self._take(now, costs)
            if delay.is_active or queued >= self._limits.commit_delay_commands:
                # A window's spacing already delays entries, so a commit delay would add nothing.
                delay.proposed(now, queued - len(self._queue) if self._window.size == 1 else 0)
            self._shares = None
            policy.rejections.clear()
            is_left = bool(self._first or self._queue)
            # Commands that did not fit into this entry are proposed without a batching delay.
            self._may_gather = not is_left
            if batch:
                if is_left or policy.behind:
                    policy.on_proposed(now, len(batch), is_queueing=is_left)
                policy.proposed_at = now
                self._propose(stamp_ms, batch, now, costs, cost)

    def may_propose(self) -> bool:
        """Return whether the uncommitted log entries leave room for another proposal.

        One extra entry may follow an entry with one command, unless the commit delay is active.
        This saves a lock release from waiting for another client's request to commit. More entries
        are allowed in flight only if the round trip to the followers is long.
        """
        flights, limits = self._in_flight, self._limits
        count, least = len(flights), limits.entries_in_flight
        if count < least or (
            count == least and len(flights[-1].batch) <= 1 and not self._delay.is_active
        ):
            return True
        return (
            self._window.is_open(count)
            and sum([len(each.payload) for each in flights]) < limits.window_bytes
            and sum([each.cost for each in flights]) < limits.window_cost
        )

    @property
    def is_gathering(self) -> bool:
        """Whether the queued commands are being delayed to form a larger batch."""
        count = len(self._first) + len(self._queue)
        return self._may_gather and 0 < count < self._limits.batch_commands

    def tick(self, now: float, stamp_ms: int) -> None:
        """Propose an empty entry to advance the cluster's clock, unless an entry is in flight."""
        if not self._in_flight:
            self._propose(stamp_ms, [], now, self._costs(()), 0)

    def known(self, payload: bytes) -> InFlightEntry | None:
        """Return the in-flight entry with this payload, if this node proposed it."""
        for flight in self._in_flight:
            if flight.payload == payload:
                return flight
        return None

    def is_stalled(self, now: float) -> bool:
        """Return whether entries have been in flight for `STALL_S` without any being applied."""
        flights = self._in_flight
        return bool(flights) and now - max(flights[0].proposed_at, self._applied_at) > STALL_S

    @property
    def queued(self) -> int:
        """The number of commands that wait to be proposed."""
        return len(self._first) + len(self._queue)

    @property
    def idle(self) -> bool:
        return not self._first and not self._queue and not self._in_flight

    def expire(self, now: float) -> None:
        """Fail timed-out commands. Their outcome is UNKNOWN if they were already proposed."""
        for waiting in self.deadlines.take_due(now):
            line = self._first if waiting in self._first else self._queue
            if waiting in line:
                del line[waiting]
                self.expiries_ms.pop(waiting, None)
                self.queue_bytes -= waiting.size
                waiting.finish(late_unproposed())
            else:
                waiting.finish(late_proposed())

    def refuse_queued(self, failure: RequestFailure) -> None:
        """Fail all unproposed commands with `failure`, whose outcome must be NOT_APPLIED."""
        refused = (*self._first, *self._queue)
        self._first, self._queue, self.queue_bytes = OrderedDict(), OrderedDict(), 0
        self.expiries_ms.clear()
        self._policy.on_empty()
        self._policy.rejections.clear()
        self._may_gather, self._shares = True, None
        for waiting in refused:
            self._finish(waiting, failure)

    def _take(self, now: float, costs: EntryCosts) -> tuple[list[_Waiting], int]:
        """Dequeue the commands for one log entry, and return them with their estimated apply cost.

        The high-priority queue and the normal queue share the entry, so neither can starve the
        other. The first command of each queue always fits, even if it is as large as an entry.
        """
        limits, size, cost = self._limits, 0, 0
        batch: list[_Waiting] = []
        shares = [(self._queue, 1)]
        if self._first:
            shares = [(self._first, 2), *shares, (self._first, 1)]
        for line, divisor in shares:
            count, most_cost = -(-limits.batch_commands // divisor), limits.batch_cost // divisor
            most_bytes = limits.batch_bytes // divisor
            fitting = 0 if line is self._first else len(batch)
            while line and len(batch) < count:
                waiting = next(iter(line))
                if waiting.deadline > now:
                    more_cost, more_size = costs.of(waiting.command), len(waiting.encoded)
                    is_over = size + more_size > most_bytes or cost + more_cost > most_cost
                    if is_over and len(batch) > fitting:
                        break
                    size, cost = size + more_size, cost + more_cost
                    batch.append(waiting)
                del line[waiting]
                self.queue_bytes -= waiting.size
                if self.expiries_ms:
                    self.expiries_ms.pop(waiting, None)
                if waiting.deadline <= now:
                    self._finish(waiting, late_unproposed())
        return batch, cost

    def _propose(
        self, stamp_ms: int, batch: list[_Waiting], now: float, costs: EntryCosts, cost: int
    ) -> None:
        if self._window.size > 1:
            cost += costs.expiries(stamp_ms)
        self.commands += len(batch)
        self.stamp_ms = stamp_ms
        nonce, self._nonce = self._nonce, None
        if nonce is not None:
            batch = [nonce, *batch]
        commands = tuple([waiting.command for waiting in batch])
        encoded = [waiting.encoded for waiting in batch]
        entry = Entry(stamp_ms, commands, self._unix_ms())
        payload = assemble_entry(
            stamp_ms, encoded, rebinds=rebinds(commands), unix_ms=entry.unix_ms
        )
        flight = InFlightEntry(payload, entry, batch, now, costs, cost)
        self._in_flight.append(flight)
        self._window.on_started(now)
        self.entries += 1

        def done(outcome: Applied | Failure) -> None:
            self._in_flight = [other for other in self._in_flight if other is not flight]
            if isinstance(outcome, Applied):
                self._applied_at = self._now()
                self._window.on_finished(self._applied_at - now, self._consensus.round_trip_s)
            elif nonce is not None and outcome is Failure.NO_QUORUM:  # the entry was not appended
                self._nonce = nonce
            if self._first or self._queue:  # more commands are queued, and may be ready to propose
                if self._may_gather:  # stop delaying lock requests once their lock is free
                    self._may_gather = all(
                        self._may_still_gather(each.command) for each in self._queue
                    )
                if not self.is_gathering:
                    self._wake()
            self._together(self._answer, batch, outcome)

        self._consensus.propose(payload, done)

    def _answer(self, batch: list[_Waiting], outcome: Applied | Failure) -> None:
        if isinstance(outcome, Failure):
            failure = proposal_failed(outcome)
            for waiting in batch:
                self._finish(waiting, failure)
            return
        applied = outcome.result
        assert isinstance(applied, EntryResult), "apply answers with a batch"
        index, forget = outcome.index, self.deadlines.discard
        denials: list[AccessDenial | None] = [None] * len(batch)
        for record in applied.audit:
            if record.is_denial and record.refused is not None:
                denials[record.position] = AccessDenial(record.refused, record.requirement)
        answers = zip(batch, applied.results, applied.revisions, denials, strict=True)
        for waiting, result, revision, denial in answers:
            forget(waiting)
            waiting.finish(Answer(result, revision, index, denial))

    def _finish(self, waiting: _Waiting, outcome: Answer | RequestFailure) -> None:
        self.deadlines.discard(waiting)
        waiting.finish(outcome)


def proposal_failed(failure: Failure) -> RequestFailure:
    if failure is Failure.LEADERSHIP_LOST:
        text = "leadership was lost after the command was proposed"
        return RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text)
    if failure is Failure.NOT_LEADER:
        return RequestFailure(
            Reason.NOT_LEADER, Outcome.NOT_APPLIED, "this node is no longer the leader"
        )
    return RequestFailure(
        Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no majority of the nodes is reachable"
    )


def late_unproposed() -> RequestFailure:
    text = "the deadline passed before the command was proposed"
    return RequestFailure(Reason.DEADLINE, Outcome.NOT_APPLIED, text)


def late_proposed() -> RequestFailure:
    text = "the deadline passed after the command was proposed"
    return RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, text)
