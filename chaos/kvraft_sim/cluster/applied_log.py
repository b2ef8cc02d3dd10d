"""Records every log entry that a run applies, and checks client responses against that record."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from kvraft.consensus.interface import OLDEST_VERSION
from kvraft.core.format.commands import (
    Acquire,
    As,
    Bootstrap,
    Command,
    CompareAndSet,
    Confirm,
    Entry,
    GuardPrefix,
    HashMarker,
    LeaseKeepAlive,
    Operation,
    Put,
    Reason,
    Release,
    RenewLeases,
    Request,
    Resolve,
    Txn,
    Upgrade,
    unwrapped,
)
from kvraft.core.format.encoding import decode_entry, version_of
from kvraft.core.format.float_operands import with_floats
from kvraft.core.format.layouts import value
from kvraft.core.format.results import (
    LeaseResult,
    OperationResult,
    Refused,
    RenewalResult,
    Replayed,
    Result,
    TxnResult,
    Unmet,
)
from kvraft.core.format.versions import FIRST_VERSION, STRICT_CONDITIONS_SINCE
from kvraft.core.frozen import state_hash
from kvraft.core.machine import EntryResult, StateMachine
from kvraft.core.tables.history import Revision
from kvraft.core.tables.leases import lease_not_found
from kvraft.core.tables.locks import LockChange

# -- The applied log: every entry with its results and the time when it was first applied
#
# The first node that applies an index records the results, and every other node must get the same
# results. Each response to a mutation must match an entry that was applied between the request and
# the response. Each read must reflect every entry that any node applied before the read was sent.
# `ModelChecks` checks the contents of the responses. Together, these checks are stronger than a
# linearizability check, need only one lookup per response, and fail at the first wrong response.


HASH_EVERY = 32
"""Interval, in log entries, at which every node hashes its whole state for comparison."""
_NUMBERED = (Put, CompareAndSet)
"""The write commands whose value is a unique number, by which the checks identify the write."""

Report = Callable[[str, str], None]


@value
class AppliedEntry:
    """An applied log entry, with its results and the changes that it made."""

    index: int
    moment: int
    """Logical time (event sequence number) at which the first node applied the entry."""
    time: float
    """Simulated time, in seconds, at which the first node applied the entry."""
    payload: bytes
    entry: Entry
    results: Sequence[Result]
    revisions: Sequence[int]
    """The store's revision after each command in the entry."""
    revision: int
    """The store's revision after the whole entry."""
    changes: Sequence[Revision]
    """The key changes that the entry made."""
    lock_changes: Sequence[LockChange]
    """The changes that the entry made to lock holders and waiters."""
    cluster_time_ms: int
    identities: int
    """Number of uniquely numbered test writes in the log, up to and including this entry."""

    def executed(self) -> Iterator[tuple[int, Command, Result]]:
        """Yield (position, command, result) for each command in the entry. After a command that
        renews several leases, also yield an equivalent keepalive for each lease.
        """
        for position, (command, result) in enumerate(
            zip(self.entry.commands, self.results, strict=True)
        ):
            yield position, command, result
            if not isinstance(renewal := unwrapped(command), RenewLeases):
                continue
            for number, lease_id in enumerate(renewal.lease_ids):
                own, single = result, LeaseKeepAlive(lease_id)
                if isinstance(result, RenewalResult):
                    if (ttl_ms := result.ttls_ms[number]) < 0:
                        continue
                    own = (
                        LeaseResult(lease_id, ttl_ms, ttl_ms)
                        if ttl_ms
                        else lease_not_found(lease_id)
                    )
                yield (
                    position,
                    As(command.caller, single) if isinstance(command, As) else single,
                    own,
                )


class AppliedLog:
    """A record of every log entry that any node has applied. The simulated nodes add the entries,
    and the checks compare client responses with them.
    """

    def __init__(self, report: Report, now: Callable[[], float], order: list[int]) -> None:
        """Create an empty record. `order` lists the IDs of all applied operations in order, and is
        kept up to date by the invariant checker.
        """
        self.report = report
        self.now = now
        self.order = order
        self.at: dict[int, AppliedEntry] = {}
        self.indexes: list[int] = []
        self.applied: Counter[Command] = Counter()
        """Number of times that each command was applied, not counting deduplicated retries. The
        keys are in the form of `with_floats`, because retries can straddle an upgrade.
        """
        self.hash_at: dict[int, str] = {}
        self.marked: set[int] = set()
        """The log indexes at which every node must hash its state, because a client requested the
        hashes.
        """
        self.hashes = 0
        """Number of state hashes that were recorded for comparison between nodes."""
        self.listeners: list[Callable[[AppliedEntry], None]] = []
        self.revision = 1
        """The newest revision on any node."""
        self._version = FIRST_VERSION
        self._has_converted = False
        """Whether the cluster has served at a version whose nodes convert exact operands."""
        self._decoded: dict[bytes, Entry] = {}
        self._moment = 0
        self._identities = 0

    def moment(self) -> int:
        """Return the next value of a logical clock, which orders events even if they happen at the
        same simulated time.
        """
        self._moment += 2
        return self._moment

    def entry(self, payload: bytes) -> Entry:
        """Decode a log entry. For speed, all simulated nodes share one cache of decoded entries."""
        entry = self._decoded.get(payload)
        if entry is None:
            entry = self._decoded[payload] = decode_entry(payload)
        return entry

    def write(
        self, index: int, payload: bytes, batch: EntryResult, machine: StateMachine
    ) -> list[int]:
        """Record a log entry when the first node applies it, and return the IDs of the test writes
        that the entry contains.
        """
        entry = self.entry(payload)
        identities = identities_of(entry)
        self._identities += len(identities)
        applied = AppliedEntry(
            index,
            self.moment(),
            self.now(),
            payload,
            entry,
            batch.results,
            batch.revisions,
            machine.store.revision,
            [each._replace(events=tuple(each.events)) for each in batch.changes],
            batch.lock_changes,
            machine.store.cluster_time_ms,
            self._identities,
        )
        if self.indexes and index < self.indexes[-1]:
            self.report("state-divergence", f"entry {index} is first applied after a later one")
        self.at[index] = applied
        if any(isinstance(each, HashMarker) for each in entry.commands):
            self.marked.add(index)
        self.revision = machine.store.revision
        self.indexes.append(index)
        self.applied.update(
            with_floats(each)
            for _, each, logged in applied.executed()
            if not is_repeated(each, logged)
        )
        self._check_versions(entry, machine.store.version)
        for listener in self.listeners:
            listener(applied)
        return identities

    def _check_versions(self, entry: Entry, next_version: int) -> None:
        """Check that every member could apply the entry. An upgrade begins with the next entry."""
        # The leader proposes these two kinds only when every member can decode them.
        others = [each for each in entry.commands if not isinstance(each, Bootstrap | Upgrade)]
        version = next_version if len(others) == len(entry.commands) else self._version
        for command in others:
            if version_of(command) > version:
                self.report("command-too-new", f"{command} at cluster version {version}")
        self._version = next_version
        self._has_converted |= OLDEST_VERSION <= next_version < STRICT_CONDITIONS_SINCE

    def compare(
        self, name: str, index: int, payload: bytes, batch: EntryResult, machine: StateMachine
    ) -> None:
        """Check that a node's log entry and its results equal those of the first node that applied
        the same index.
        """
        applied = self.at[index]
        if payload != applied.payload:
            self.report("state-divergence", f"{name} applied another entry {index} than others")
        if (
            batch.results != applied.results
            or batch.revisions != applied.revisions
            or machine.store.cluster_time_ms != applied.cluster_time_ms
            or batch.changes != applied.changes
            or batch.lock_changes != applied.lock_changes
        ):
            detail = f"{name} has other results at entry {index}"
            self.report("state-divergence", detail)

    def compare_state(self, name: str, machine: StateMachine) -> None:
        """Hash a node's whole state, and compare it with other nodes' hashes at the same index."""
        frozen = machine.freeze()
        *_, digest = state_hash(frozen)
        frozen.release()
        assert digest is not None, "the digest comes last"
        self.compare_hash(name, machine.store.index, digest)

    def compare_hash(self, name: str, index: int, digest: str) -> None:
        """Record a node's state hash, and check that it equals other hashes at the same index."""
        known = self.hash_at.setdefault(index, digest)
        self.hashes += 1
        if known != digest:
            self.report("state-hash", f"{name} has another state at entry {index} than others")

    def check_answer(self, command: Command, index: int, result: Result, asked: int) -> None:
        """Check that a response matches a log entry that was applied after the request was sent."""
        applied = self.at.get(index)
        forms = (command, with_floats(command)) if self._has_converted else (command,)
        if applied is None or not any(
            each in forms and logged == result for _, each, logged in applied.executed()
        ):
            self.report("wrong-answer", f"entry {index} does not answer {command} by {result}")
        elif applied.moment < asked:
            self.report("wrong-answer", f"{command} was applied at {index} before it was asked")

    def check_read(self, what: str, index: int, asked: int) -> int:
        """Check that a read served at `index` is not stale, and return the revision at that index.

        A read is stale if any node had applied a later entry before the read was sent.
        """
        at = bisect_right(self.indexes, index)
        if at < len(self.indexes) and self.at[self.indexes[at]].moment < asked:
            newer = self.indexes[at]
            self.report("stale-read", f"{what} saw entry {index}, {newer} was applied before")
        return self.at[self.indexes[at - 1]].revision if at else 1


def is_repeated(command: Command, result: Result) -> bool:
    """Whether the server skipped a mutation because its request ID was a duplicate or was no longer
    valid.
    """
    if not isinstance(unwrapped(command), Request):
        return False
    if isinstance(result, Replayed):
        return True
    return isinstance(result, Refused) and result.reason in (
        Reason.KEY_REUSED,
        Reason.SESSION_EXPIRED,
        Reason.ABANDONED,
    )


def identities_of(entry: Entry) -> list[int]:
    """Return the IDs of the test writes in a log entry. Each such write stores its ID as its
    value.
    """
    writes = [each for each in map(unwrapped, entry.commands) if isinstance(each, _NUMBERED)]
    return [int(each.value) for each in writes if each.value[:1].isdigit()]


# -- Checks that no client mutation is lost or applied twice


_REPEATED = (LeaseKeepAlive, Resolve, Acquire, Confirm, Release, GuardPrefix)


def _may_repeat(command: Command) -> bool:
    return isinstance(command, _REPEATED) or isinstance(unwrapped(command), LeaseKeepAlive)


@dataclass(slots=True, eq=False)
class PendingMutation:
    """A mutation that a client has sent and that has no outcome yet."""

    command: Command
    moment: int
    settled: bool = False


@dataclass(slots=True)
class MutationTally:
    """Counts all client mutations of a run by outcome, in the form of `AppliedLog.applied`."""

    applied_log: AppliedLog
    answered: list[Command] = field(default_factory=list)
    unknown: Counter[Command] = field(default_factory=Counter)
    refused: Counter[Command] = field(default_factory=Counter)
    """Counts the mutations that the server reported to the client as not applied."""
    open: dict[PendingMutation, None] = field(default_factory=dict)
    done: int = 0

    def begin(self, command: Command, moment: int | None = None) -> PendingMutation:
        """Record that a client is sending a mutation. If the mutation is a retry, `moment` must be
        the logical timestamp of the first attempt.
        """
        asked = PendingMutation(command, self.applied_log.moment() if moment is None else moment)
        self.open[asked] = None
        return asked

    def finish(self, asked: PendingMutation, answer: Result, index: int) -> None:
        """Record the state machine's response to a mutation."""
        self._settle(asked)
        self.done += 1
        if isinstance(answer, Refused) and answer.reason is Reason.ABANDONED:
            self.refused[with_floats(asked.command)] += 1
        else:
            self.answered.append(with_floats(asked.command))
        self.applied_log.check_answer(asked.command, index, answer, asked.moment)

    def fail(self, asked: PendingMutation, *, unknown: bool) -> None:
        """Record a failed mutation, which either had no effect or has an unknown outcome."""
        self._settle(asked)
        tally = self.unknown if unknown else self.refused
        tally[with_floats(asked.command)] += 1

    def crash(self, asked: Sequence[PendingMutation]) -> None:
        """Mark the pending mutations of a crashed client as having an unknown outcome."""
        for each in asked:
            if not each.settled:
                self.fail(each, unknown=True)

    def check_read(self, what: str, index: int, asked: int) -> int:
        """Check that a linearizable read served at log index `index` is not stale, and return the
        store's revision at that index.
        """
        self.done += 1
        return self.applied_log.check_read(what, index, asked)

    def _settle(self, asked: PendingMutation) -> None:
        assert not asked.settled
        asked.settled = True
        del self.open[asked]

    def check(self) -> None:
        """After all clients have finished, check how often each of their mutations was applied.

        - An acknowledged mutation must be applied exactly once, even if it was acknowledged several
          times under the same request ID.
        - A rejected mutation must never be applied.
        - A mutation with an unknown outcome may be applied at most once.

        Mutations that are safe to repeat may be applied more often.
        """
        self.crash(list(self.open))
        answered = Counter(self.answered)
        for command, owed in answered.items():
            is_identified = isinstance(command, Request) and command.identity is not None
            may_share = isinstance(unwrapped(command), LeaseKeepAlive)  # nodes merge keepalives
            self._check_count(command, 1 if is_identified or may_share else owed)
        for command in {**self.unknown, **self.refused}:
            if command not in answered:
                self._check_count(command, 0)

    def _check_count(self, command: Command, owed: int) -> None:
        report, count = self.applied_log.report, self.applied_log.applied.get(command, 0)
        if count == owed:
            return
        unknown, refused = self.unknown[command], self.refused[command]
        if count < owed:
            report("acknowledged-write-lost", f"{command}: {owed} answers, {count} in the log")
        elif count > owed + unknown and not _may_repeat(command):
            kind = "refused-but-applied" if refused else "applied-twice"
            detail = f"{count} in the log, {owed} answered, {unknown} unknown, {refused} refused"
            report(kind, f"{command}: {detail}")

    def check_durable(self, name: str, index: int) -> None:
        """Check that a recovered node has applied every entry that any other node applied."""
        indexes = self.applied_log.indexes
        if bisect_left(indexes, index) < len(indexes) - 1:
            detail = f"{name} is at {index}, {indexes[-1]} had been applied"
            self.applied_log.report("acknowledged-write-lost", detail)


# -- Helpers that unwrap requests and transactions into single operations


Effect = tuple[Command | Operation, Result | OperationResult]

_NOTHING = (Refused, Unmet, Replayed)
"""Result types of commands that changed nothing. The tuple is a constant for speed."""


def bare(command: Command) -> Command:
    """Return the mutation inside a request, without the caller, request ID, condition and fencing
    tokens.
    """
    command = unwrapped(command)
    return command.mutation if isinstance(command, Request) else command


def first_result(result: Result) -> Result | None:
    """Return the result of a request's first execution. For a deduplicated retry, this is the
    result that the server stored, or None if that result was too large to store.
    """
    if not isinstance(result, Replayed):
        return result
    return None if result.omitted else result.result


def effects(command: Command, result: Result) -> list[Effect]:
    """Return the operations that a command executed, in order, each with its result."""
    if isinstance(result, _NOTHING):
        return []
    return _effects(bare(command), result)


def _effects(command: Command | Operation, result: Result | OperationResult) -> list[Effect]:
    if not isinstance(command, Txn):
        return [(command, result)]
    assert isinstance(result, TxnResult)
    done = command.then if result.unmet is None else command.orelse
    pairs = zip(done, result.results, strict=True)
    return [effect for operation, each in pairs for effect in _effects(operation, each)]
