"""Checks histories for linearizability, with limits on time and memory.

Keys are checked separately and in parallel. This is valid because a history is linearizable if and
only if the history of each key is (Herlihy and Wing, "Linearizability", 1990, theorem 1).
"""

import json
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from kvraft_chaos.checkers.parallel import spread
from kvraft_chaos.checkers.register import MODEL as REGISTER
from kvraft_chaos.checkers.register import STEPS
from kvraft_chaos.checkers.specification import Model, State, Step
from kvraft_chaos.checkers.verdict import Finding, Verdict, worst
from kvraft_chaos.history.events import Event, Operation, operations

# -- The search for a legal order of the operations on one object
# The algorithm is from J. Wing and C. Gong, "Testing and Verifying Concurrent Objects" (1993), with
# the memoization of G. Lowe, "Testing for Linearizability" (2017).
#
# All invocations and responses are kept in time order in a doubly linked list. The search picks an
# invocation that the model allows, and removes it together with its response. If the search reaches
# a response instead, that operation should already have taken effect, so the search backtracks.
# Each pair of (linearized operations, model state) is visited only once. Operations with an unknown
# outcome have no response, so they are kept in a separate list and tried last.
#
# Four rules reduce the search without losing a valid order:
#
# - A read that matches the current state is linearized immediately. No other operation depends on a
#   read, so the search never needs to try a later position for it.
# - Identical requests with unknown outcomes take effect in the order of their invocation, because
#   they are interchangeable.
# - If results contain revisions, the operation with the lowest revision comes next.
# - An operation with an unknown outcome is linearized only if it affects the next operation.


POLL_EVERY = 1_024
"""Number of search steps between checks of the time and memory limits."""
CONFIGURATION_BYTES = 300
"""Bytes of memory for one visited search state, as measured on CPython. The bit mask of operations
with unknown outcomes is counted separately.
"""


class _Taken(NamedTuple):
    """The set of linearized operations, stored compactly regardless of the history's length."""

    below: int = 0
    """Number of completed calls at the start of the history that are linearized without a gap."""
    above: int = 0
    """A bit mask that shows which completed calls are linearized, starting at the first call that
    is not. Omitting the earlier calls keeps the mask small even in a long history.
    """
    unknown: int = 0
    """A bit mask that shows which of the calls with unknown outcomes are linearized."""

    def plus(self, entry: _Entry) -> _Taken:
        if entry.match is None:
            return self._replace(unknown=self.unknown | 1 << entry.place)
        above = self.above | 1 << entry.place - self.below
        done = (~above & above + 1).bit_length() - 1
        return _Taken(self.below + done, above >> done, self.unknown)


@dataclass(slots=True, eq=False)
class _Entry:
    """A linked list node for an operation's invocation or response.

    `match` points from an invocation to its response, if there is one.
    """

    number: int
    at: int
    """Index of the corresponding event in the history."""
    step: Step | None = None
    place: int = 0
    """The call's bit position in the set of linearized operations. Completed calls and calls with
    unknown outcomes are numbered separately.
    """
    match: _Entry | None = None
    observes: bool = False
    twin: int = 0
    """A bit mask that identifies the identical call that must be linearized before this call, or 0
    if there is none. Identical calls with unknown outcomes are interchangeable, so the search tries
    them only in the order of their invocation.
    """
    before: _Entry | None = field(default=None, repr=False)
    after: _Entry | None = field(default=None, repr=False)

    def lift(self) -> None:
        """Remove this invocation and its response from the linked list.

        Both nodes keep their pointers, so that backtracking can reinsert them.
        """
        self.unlink()
        if self.match is not None:
            self.match.unlink()

    def unlift(self) -> None:
        """Reinsert this invocation and its response into the linked list.

        Nodes must be reinserted in the reverse order of their removal.
        """
        if self.match is not None:
            self.match.relink()
        self.relink()

    def unlink(self) -> None:
        if self.before is not None:
            self.before.after = self.after
        if self.after is not None:
            self.after.before = self.before

    def relink(self) -> None:
        if self.before is not None:
            self.before.after = self
        if self.after is not None:
            self.after.before = self


class _Done(NamedTuple):
    """One step of the search: the linearized operation and the state needed to undo the step."""

    entry: _Entry
    before: State
    taken: _Taken
    chosen: bool


class Search:
    """Depth-first search over the orders in which the operations may have taken effect."""

    def __init__(self, given: Sequence[Operation], model: Model, *, by_rank: bool = True) -> None:
        """Prepare a search over the operations in `given`, which must be sorted by invocation time.

        If `by_rank` is true, the search tries operations only in revision order, which is faster.
        If it is false, the search tries all orders, which gives a better explanation of a failure.
        """
        self.operations = given
        self.seen: set[tuple[_Taken, State]] = set()
        self.longest: list[Operation] = []
        """The longest valid order of operations that the search found."""
        self.longest_state = model.initial
        self.stuck: Operation | None = None
        """The operation that blocked the longest valid order: it had to come next, but its recorded
        result was impossible at that point.
        """
        self._answered, self._unknown = _linked(given, model)
        self._open_returns = sum(operation.completed is not None for operation in given)
        self._done: list[_Done] = []
        self._ranks = _Ranks([model.rank(each) if by_rank else None for each in given])
        self._covers = model.covers
        self._taken = _Taken()
        self._state = model.initial
        self._kept = 0
        """Number of leading operations that the current order shares with the longest valid
        order.
        """
        self._unknown_bytes = 0

    @property
    def ranked(self) -> bool:
        """Whether the search uses revisions to restrict the order of operations."""
        return self._ranks.any

    @property
    def bytes(self) -> int:
        """Estimated memory of the extra search states that backtracking has visited."""
        return self.spare * CONFIGURATION_BYTES + self._unknown_bytes

    @property
    def spare(self) -> int:
        """Number of search states visited in addition to the minimum of one per operation."""
        return max(0, len(self.seen) - len(self.operations))

    def run(self, exhausted: Callable[[], bool]) -> Verdict:
        """Run the search. Give up with UNKNOWN as soon as the callback `exhausted` returns true."""
        self._settle()
        levels = [self._candidates()]
        steps = 0
        while self._open_returns:
            steps += 1
            if steps % POLL_EVERY == 0 and exhausted():
                return Verdict.UNKNOWN
            entry = next(levels[-1], None)
            if entry is None:
                levels.pop()
                if not levels:
                    return Verdict.INVALID
                self._undo()
            elif self._choose(entry):
                self._settle()
                levels.append(self._candidates())
        return Verdict.VALID

    def _candidates(self) -> Iterator[_Entry]:
        """Yield the operations that can be linearized next.

        These are the operations that were invoked before the earliest remaining response.
        """
        entry = self._answered.after
        while entry is not None and entry.step is not None:
            yield entry
            entry = entry.after
        assert entry is not None, "a return is open, so the list does not end before it"
        self._note(entry)
        unknown = self._unknown.after
        while unknown is not None and unknown.at < entry.at:
            yield unknown
            unknown = unknown.after

    def _settle(self) -> None:
        """Linearize every read that can come next and whose result matches the current state."""
        entry = self._answered.after
        while entry is not None and entry.step is not None:
            if entry.observes and entry.step(self._state) == self._state:
                self._place(entry, self._state, chosen=False)
            entry = entry.after

    def _choose(self, entry: _Entry) -> bool:
        """Try to make this operation the next one in the linearization.

        Returns False if the model rejects the operation, another operation must come first, or the
        resulting search state was already visited.
        """
        assert entry.step is not None, "a return is no candidate"
        if self._ranks.forbid(entry.number):
            return False
        state = entry.step(self._state)
        if state is None or self._taken.unknown & entry.twin != entry.twin:
            return False
        last = self._done[-1] if self._done else None
        if last is not None and last.entry.match is None:
            without = entry.step(last.before)
            if without is not None and self._covers(without, state):
                return False
        configuration = (self._taken.plus(entry), state)
        if configuration in self.seen:
            return False
        self.seen.add(configuration)
        if entry.match is None:
            self._unknown_bytes += configuration[0].unknown.bit_length() // 8
        self._place(entry, state, chosen=True)
        return True

    def _place(self, entry: _Entry, state: State, *, chosen: bool) -> None:
        self._done.append(_Done(entry, self._state, self._taken, chosen))
        self._state = state
        self._taken = self._taken.plus(entry)
        self._open_returns -= entry.match is not None
        self._ranks.done(entry.number)
        entry.lift()

    def _undo(self) -> None:
        """Backtrack: undo the most recently chosen operation and the reads linearized after it."""
        chosen = False
        while not chosen:
            done = self._done.pop()
            chosen = done.chosen
            self._state, self._taken = done.before, done.taken
            self._open_returns += done.entry.match is not None
            self._ranks.undone(done.entry.number)
            done.entry.unlift()
        self._kept = min(self._kept, len(self._done))

    def _note(self, blocked: _Entry) -> None:
        if self.stuck is None or len(self._done) > len(self.longest):
            new = self._done[self._kept :]
            self.longest[self._kept :] = [self.operations[done.entry.number] for done in new]
            self._kept = len(self._done)
            self.longest_state = self._state
            self.stuck = self.operations[blocked.number]


class _Ranks:
    """Makes the search linearize operations in the order of their ranks (usually revisions)."""

    def __init__(self, ranks: Sequence[int | None]) -> None:
        self._ranks = ranks
        ranked = [(rank, number) for number, rank in enumerate(ranks) if rank is not None]
        self._order = [number for _, number in sorted(ranked)]
        self._places = {number: place for place, number in enumerate(self._order)}
        self._is_done = [False] * len(ranks)
        self._lowest = 0
        """Index of the first operation that is not linearized yet, in the list sorted by rank."""

    @property
    def any(self) -> bool:
        return bool(self._order)

    def forbid(self, number: int) -> bool:
        """Whether the operation must wait because one with a lower revision is not linearized
        yet.
        """
        rank = self._ranks[number]
        if rank is None or self._lowest == len(self._order):
            return False
        lowest = self._ranks[self._order[self._lowest]]
        return lowest is not None and lowest < rank

    def done(self, number: int) -> None:
        self._is_done[number] = True
        while self._lowest < len(self._order) and self._is_done[self._order[self._lowest]]:
            self._lowest += 1

    def undone(self, number: int) -> None:
        self._is_done[number] = False
        self._lowest = min(self._lowest, self._places.get(number, self._lowest))


def _linked(given: Sequence[Operation], model: Model) -> tuple[_Entry, _Entry]:
    """Build two linked lists in time order.

    The first has the invocations and responses of completed operations. The second has the
    invocations of operations with unknown outcomes.
    """
    answered: list[_Entry] = []
    unknown: list[_Entry] = []
    last_alike: dict[str, int] = {}
    for number, operation in enumerate(given):
        call = _Entry(number, operation.invoked, model.step_of(operation))
        if operation.completed is None:
            call.place = len(unknown)
            call.twin = last_alike.get(_request(operation), 0)
            last_alike[_request(operation)] = 1 << call.place
            unknown.append(call)
        else:
            call.place = len(answered) // 2
            call.observes = model.observes(operation)
            call.match = _Entry(number, operation.completed)
            answered += call, call.match
    return _chain(answered), _chain(unknown)


def _chain(entries: Sequence[_Entry]) -> _Entry:
    head = last = _Entry(-1, -1)
    for entry in sorted(entries, key=lambda each: each.at):
        last.after, entry.before = entry, last
        last = entry
    return head


def _request(operation: Operation) -> str:
    request: tuple[str, Any] = (operation.f, operation.argument)
    return json.dumps(request, sort_keys=True)


# -- Whole histories, with keys checked in parallel


CHECK_SECONDS = 10.0
"""Time limit for checking one key. A valid history takes milliseconds, but the worst case of the
search is exponential.
"""
TOTAL_SECONDS = 60.0
"""Time limit for a whole history. Keys that are not checked by then get the verdict UNKNOWN."""
OPERATION_SECONDS = 0.0002
"""Seconds that each operation adds to the checker's time limits, both per key and in total.

This is five times as long as it normally takes to check one operation.
"""
SHOWN_CHARACTERS = 200
"""Maximum length of an argument or result in messages. A value can be a megabyte long."""
CONFIGURATIONS = 500_000
"""Maximum number of search states that the linearizability check remembers for one key."""
EXPLAINING_CONFIGURATIONS = 50_000
"""Maximum number of search states used to explain why a key is not linearizable. The explanation
needs a second search, which ignores revision order and so can find a longer valid sequence.
"""
PARALLEL_OPERATIONS = 20_000
"""Histories with fewer operations are checked in one process, as workers would save no time."""
MEMORY_BYTES = 256 << 20
"""Maximum estimated memory for the linearizability search of one key. For a key with very many
operations, this limit is reached before the limit on the number of search states.
"""


KEY_VERDICTS = {
    Verdict.VALID: "linearizable",
    Verdict.INVALID: "not linearizable",
    Verdict.UNKNOWN: "the search reached its time or memory limit",
}


@dataclass(frozen=True, slots=True)
class KeyReport:
    """The linearizability verdict for one key, with an explanation if the check failed."""

    key: str | None
    verdict: Verdict
    operations: int
    configurations: int
    prefix: tuple[Operation, ...] = ()
    """The longest valid order of operations that the search found."""
    stuck: Operation | None = None
    """The operation that blocked the longest valid order: it had to come next, but its recorded
    result was impossible at that point.
    """
    state: str = ""
    """A description of the key's state at the end of the longest valid order."""

    def sentence(self) -> str:
        """Return a one-line summary."""
        name = "" if self.key is None else f"{self.key}: "
        words = f"{name}{KEY_VERDICTS[self.verdict]} ({self.operations} operations)"
        if self.stuck is None:
            return words
        last = f" (last: {described(self.prefix[-1])})" if self.prefix else ""
        return (
            f"{words}: the longest valid order has length {len(self.prefix)}{last} "
            f"and leaves {self.state}; {described(self.stuck)} is impossible after that"
        )


@dataclass(frozen=True, slots=True)
class Report:
    keys: tuple[KeyReport, ...]

    @property
    def verdict(self) -> Verdict:
        return worst(report.verdict for report in self.keys)

    def sentence(self) -> str:
        doubtful = [report.sentence() for report in self.keys if report.verdict != Verdict.VALID]
        count = sum(report.operations for report in self.keys)
        head = f"checked {count} operations on {len(self.keys)} keys"
        return "\n  ".join([head, *doubtful])


def check(
    events: Iterable[Event],
    *,
    model: Model = REGISTER,
    seconds_per_key: float = CHECK_SECONDS,
    seconds: float = TOTAL_SECONDS,
    jobs: int | None = None,
    now: Callable[[], float] = time.monotonic,
) -> Report:
    """Check that a history is linearizable. By default, each key is modelled as a register.

    `jobs` is the number of worker processes. By default, a large history uses one per core.
    """
    by_key: dict[str | None, list[Operation]] = defaultdict(list)
    total = 0
    for operation in operations(events):
        by_key[operation.key].append(operation)
        total += 1
    if jobs is None:
        jobs = (os.cpu_count() or 1) if total >= PARALLEL_OPERATIONS else 1
    if not model.step_of.__module__.startswith(__package__):
        jobs = 1  # a worker process may be unable to import a user's model
    deadline = now() + seconds + total * OPERATION_SECONDS

    def tasks() -> Iterator[_Task]:
        """Yield the keys with the most operations first, which balances the load of the workers."""
        for key in sorted(by_key, key=lambda key: len(by_key[key]), reverse=True):
            own = seconds_per_key + len(by_key[key]) * OPERATION_SECONDS
            yield _Task(model, key, by_key[key], min(own, deadline - now()))

    jobs = min(jobs, len(by_key))
    if jobs > 1:
        done = [report or _unjudged(task) for task, report in spread(_judge, tasks(), jobs)]
    else:
        done = [_judge(task, now) for task in tasks()]
    return Report(tuple(sorted(done, key=lambda report: report.key or "")))


@dataclass(frozen=True, slots=True)
class _Task:
    """One key to check, with its time limit."""

    model: Model
    key: str | None
    operations: Sequence[Operation]
    seconds: float


def _judge(task: _Task, now: Callable[[], float] = time.monotonic) -> KeyReport:
    return check_key(task.key, task.operations, model=task.model, seconds=task.seconds, now=now)


def _unjudged(task: _Task) -> KeyReport:
    return KeyReport(task.key, Verdict.UNKNOWN, len(task.operations), 0)


def check_key(
    key: str | None,
    given: Sequence[Operation],
    *,
    model: Model = REGISTER,
    seconds: float = CHECK_SECONDS,
    configurations: int = CONFIGURATIONS,
    memory_bytes: int = MEMORY_BYTES,
    now: Callable[[], float] = time.monotonic,
) -> KeyReport:
    """Check that one key's operations are linearizable. They must be sorted by invocation time."""
    deadline = now() + seconds

    def bounded(search: Search, configurations: int) -> Verdict:
        return search.run(
            lambda: (
                search.spare >= configurations or search.bytes >= memory_bytes or now() >= deadline
            )
        )

    needed = model.placeable(given)
    search = Search(needed, model)
    verdict = bounded(search, configurations)
    report = KeyReport(key, verdict, len(given), len(search.seen))
    if verdict is not Verdict.INVALID:
        return report
    best = search
    if search.ranked:
        plain = Search(needed, model, by_rank=False)
        bounded(plain, EXPLAINING_CONFIGURATIONS)
        best = max(search, plain, key=lambda each: len(each.longest))
    return replace(
        report,
        prefix=tuple(best.longest),
        stuck=best.stuck,
        state=model.shown(best.longest_state),
    )


def described(operation: Operation) -> str:
    """Format an operation with its argument, result, process and event indexes."""
    argument = "" if operation.argument in (None, {}) else f" {shortened(operation.argument)}"
    ended = "" if operation.completed is None else f" to {operation.completed}"
    answer = "unknown" if operation.completed is None else shortened(operation.result)
    node = "" if operation.node is None else f"node {operation.node}, "
    return (
        f"{operation.f}{argument} -> {answer} ({node}process {operation.process}, "
        f"events {operation.invoked}{ended})"
    )


def shortened(value: Any) -> str:
    """Format an operation's argument or result as JSON, and truncate the text if it is long."""
    text = json.dumps(value)
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}..."


# -- Revisions: one order for the whole store
# Linearizability is checked for each key separately, but all keys share one revision counter. This
# additional check verifies, in linear time, that revisions are unique and increase in real time.


def written_revision(operation: Operation) -> int | None:
    """Return the revision of the operation's write, or None if no write is confirmed."""
    result = operation.result or {}
    if operation.f == "delete":
        revision = result.get("revision") if result.get("deleted") else None
    elif operation.f == "put" or (operation.f == "cas" and result.get("succeeded")):
        revision = result.get("mod_revision")
    else:
        revision = None
    return revision


def seen_revision(operation: Operation) -> int:
    """Return the highest revision in the operation's result, or 0 if the result has none."""
    result = operation.result or {}
    current = result.get("current") or {}
    shown = (written_revision(operation), result.get("mod_revision"), current.get("mod_revision"))
    return max(revision or 0 for revision in shown)


def ordered(events: Sequence[Event]) -> Finding:
    """Check that each write's revision is unique, and above all that were seen before it began."""

    def finding(why: str = "", *conflicting: int) -> Finding:
        words = f"checked the revision order of {len(owners)} writes{': ' if why else ''}{why}"
        verdict = Verdict.INVALID if why else Verdict.VALID
        return Finding(REVISIONS, verdict, words, contradiction=conflicting)

    answered = [op for op in operations(on_keys(events)) if op.completed is not None]
    starts = {op.invoked: op for op in answered}
    ends = {op.completed: op for op in answered if op.completed is not None}
    newest, newest_event = 0, -1
    before: dict[int, tuple[int, int]] = {}
    owners: dict[int, Operation] = {}
    for index in sorted([*starts, *ends]):
        if index in starts:
            before[index] = newest, newest_event
            continue
        operation = ends[index]
        revision = written_revision(operation)
        if revision is not None:
            floor, witness = before[operation.invoked]
            if revision <= floor:
                why = (
                    f"event {index} wrote revision {revision} after event {witness} showed {floor}"
                )
                return finding(why, witness, index)
            other = owners.setdefault(revision, operation)
            if other.completed is not None and other is not operation:
                why = f"events {other.completed} and {index} both wrote revision {revision}"
                return finding(why, other.completed, index)
        if seen_revision(operation) > newest:
            newest, newest_event = seen_revision(operation), index
    return finding()


# -- Findings: each key is linearizable, and revisions are consistent across keys


LINEARIZABILITY = "linearizability"
REVISIONS = "revisions"


def on_keys(events: Sequence[Event]) -> list[Event]:
    """Return only the events of `get`, `put`, `cas` and `delete` operations."""
    return [event for event in events if event.f in STEPS]


def linearizable(events: Sequence[Event]) -> list[Finding]:
    """Check that the operations on each key are linearizable as a register."""
    return linearizability_findings(check(on_keys(events)))


def linearizability_findings(report: Report) -> list[Finding]:
    """Return a finding for each key that failed or could not be checked.

    If all keys are linearizable, return a single summary instead.
    """
    doubtful = [key for key in report.keys if key.verdict is not Verdict.VALID]
    if doubtful:
        return [_finding(key) for key in doubtful]
    return [Finding(LINEARIZABILITY, report.verdict, report.sentence())]


def _finding(report: KeyReport) -> Finding:
    stuck = report.stuck
    contradiction: tuple[int, ...] = ()
    if stuck is not None:
        contradiction = tuple(at for at in (stuck.invoked, stuck.completed) if at is not None)
    return Finding(
        LINEARIZABILITY,
        report.verdict,
        report.sentence(),
        key=report.key,
        contradiction=contradiction,
        prefix=tuple(operation.invoked for operation in report.prefix),
    )
