"""Raft's safety properties, checked after every step of every node.

Checking internal invariants finds bugs much more often than waiting for visible data loss. For one
bug, the invariant "a committed entry is on a majority of disks" failed in 66 of 100 seeds, whereas
only 2 seeds lost an acknowledged write.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import Protocol

MATCHING_WINDOW = 200
"""Number of recent entries that each log matching check compares between two nodes."""
RETENTION_WINDOW = 8
"""Number of recently committed entries for which each periodic check verifies that enough nodes
store them.
"""


class LogView(Protocol):
    """The view of a node's log that the invariant checks use."""

    @property
    def first_index(self) -> int:
        """Index of the oldest retained entry. Earlier entries were compacted into a snapshot."""
        ...

    @property
    def last_index(self) -> int:
        """Index of the newest entry."""
        ...

    @property
    def durable_index(self) -> int:
        """Index up to which the log would survive a power loss."""
        ...

    def entry(self, index: int) -> tuple[int, bytes] | None:
        """Return the term and command of an entry, or None if the log does not contain it."""
        ...

    def between(self, first: int, last: int) -> Sequence[object]:
        """Return the entries from `first` to `last`, in a form that can be compared between logs.
        The entries must exist.
        """
        ...


class Observed(Protocol):
    """The view of a node that the invariant checks use."""

    name: str
    machine: str
    """The name of the node's machine. Several machines can run a node with the same name."""

    @property
    def leads(self) -> bool:
        """Whether the node considers itself the leader."""
        ...

    @property
    def term(self) -> int:
        """The node's current term."""
        ...

    @property
    def commit_index(self) -> int:
        """The highest index that the node knows to be committed."""
        ...

    @property
    def log(self) -> LogView:
        """The node's log. For a stopped node, this is the log that a restart would recover."""
        ...

    @property
    def applied(self) -> list[int]:
        """The IDs of the operations that the node has applied, in order."""
        ...

    @property
    def voters(self) -> set[str]:
        """The voters according to the node's log. An empty set means that all nodes are voters."""
        ...

    @property
    def disk_lost(self) -> bool:
        """Whether the node's disk is corrupt, or was lost and the node is not yet a voter again."""
        ...


@dataclass(frozen=True, slots=True)
class Violation:
    """A failed check. A run records only the first violation of each kind."""

    kind: str
    time: float
    detail: str


@dataclass(slots=True)
class _Seen:
    """The state of a node process when its invariants were last checked: the last term in which it
    was leader, its commit index, and its applied operations.
    """

    term_led: int = 0
    commit: int = 0
    applied: list[int] = field(default_factory=list)
    applied_count: int = 0


class Invariants:
    """Tracks the cluster's leaders and committed entries, and checks each node against them."""

    def __init__(self, now: Callable[[], float] = lambda: 0.0) -> None:
        self._now = now
        self.violations: OrderedDict[str, Violation] = OrderedDict()
        self.leaders: dict[int, str] = {}
        self.committed: dict[int, tuple[int, bytes]] = {}
        self.committed_in: dict[int, int] = {}
        """The term in which each entry was committed, by log index. This term can be later than the
        term in which the entry was created.
        """
        self._voters: set[str] = set()
        """The cluster's voters at the time when the newest committed entry was committed."""
        self.max_committed = 0
        self.order: list[int] = []
        """The IDs of all operations, in the order in which they were first applied on any node."""
        self.elections = 0
        self._seen: dict[str, _Seen] = {}

    def report(self, kind: str, detail: str) -> None:
        """Record a violation, if it is the first of its kind."""
        if kind not in self.violations:
            self.violations[kind] = Violation(kind, round(self._now(), 4), detail)

    def process_started(self, name: str) -> None:
        """Reset the checks for a restarted node, which will apply its entries again."""
        self._seen[name] = _Seen()

    def observe(self, node: Observed, nodes: Mapping[str, Observed]) -> None:
        """Check Raft's invariants on a running node after the node has handled an event."""
        seen, applied = self._seen[node.machine], node.applied
        if node.leads and seen.term_led != node.term:
            seen.term_led = node.term
            self._elected(node, node.term)
        if node.commit_index > seen.commit:
            self._commits(node, seen, nodes)
        if applied is not seen.applied or len(applied) != seen.applied_count:
            self._applies(node, seen)

    def cut(self, node: Observed, index: int) -> None:
        """Check that truncating a node's log from `index` removes no committed entry."""
        for each in range(index, min(node.log.last_index, self.max_committed) + 1):
            entry = node.log.entry(each)
            if entry is not None and entry == self.committed.get(each):
                detail = f"{node.name} drops its log from {index}; entry {each} is committed"
                self.report("truncates-committed", detail)
                return

    def sweep(self, nodes: Mapping[str, Observed]) -> None:
        """Check Raft's Log Matching property, and check that recently committed entries are stored
        on enough nodes.
        """
        for index in range(max(1, self.max_committed - RETENTION_WINDOW), self.max_committed + 1):
            self._retained(index, nodes)
        for one, other in combinations(nodes.values(), 2):
            self._matching(one, other)

    def _elected(self, node: Observed, term: int) -> None:
        self.elections += 1
        other = self.leaders.setdefault(term, node.machine)
        if other != node.machine:
            self.report("election-safety", f"term {term}: {other} and {node.machine} both lead")
        for index in range(max(1, self.max_committed - 50), self.max_committed + 1):
            wanted = self.committed.get(index)
            # Delayed votes can elect a node for an old term. That leader's log only needs to
            # contain the entries that were committed before its term.
            if wanted is None or self.committed_in[index] >= term or index <= node.log.first_index:
                continue
            entry = node.log.entry(index)
            is_unreadable = entry is None and index <= node.log.last_index and node.disk_lost
            if entry != wanted and not is_unreadable:
                detail = f"{node.name} leads term {term} without entry {index} of term {wanted[0]}"
                self.report("leader-completeness", detail)
                return

    def _commits(self, node: Observed, seen: _Seen, nodes: Mapping[str, Observed]) -> None:
        log, commit = node.log, node.commit_index
        begins = log.first_index
        for index in range(max(seen.commit + 1, begins), min(commit, log.last_index) + 1):
            entry = log.entry(index)
            assert entry is not None
            wanted = self.committed.get(index)
            if wanted is None and (index > begins or index == 1):
                self.committed[index] = entry
                self.committed_in[index] = node.term
                # In a restored cluster, entry 1 first appears on an empty node that joins later.
                if index > self.max_committed:
                    self.max_committed, self._voters = index, node.voters
                self._retained(index, nodes)
            elif wanted and wanted != entry and index != begins:
                detail = f"entry {index}: {node.name} commits term {entry[0]}, others {wanted[0]}"
                self.report("state-machine-safety", detail)
        seen.commit = commit

    def _retained(self, index: int, nodes: Mapping[str, Observed]) -> None:
        wanted = self.committed.get(index)
        if wanted is None:
            return
        voters = [each for each in nodes.values() if each.name in self._voters or not self._voters]
        holders = [each.name for each in voters if _holds(each, index, wanted)]
        if 2 * len(holders) < len(voters):  # A majority of the voters lacks the entry.
            detail = f"committed entry {index} of term {wanted[0]} is on {holders} alone"
            self.report("quorum-retention", detail)

    def _applies(self, node: Observed, seen: _Seen) -> None:
        applied = node.applied
        start = seen.applied_count if applied is seen.applied else 0
        for position in range(start, len(applied)):
            if position >= len(self.order):
                self.order.extend(applied[position:])
                break
            if self.order[position] != applied[position]:
                detail = f"{node.name} applied {applied[position]} as operation {position + 1}"
                self.report("state-divergence", f"{detail}, others {self.order[position]}")
                break
        seen.applied, seen.applied_count = applied, len(applied)

    def _matching(self, one: Observed, other: Observed) -> None:
        last = min(one.log.last_index, other.log.last_index)
        # Skip each log's first entry, because after compaction it may be a placeholder that stands
        # for the snapshot.
        first = max(one.log.first_index, other.log.first_index) + 1
        first = max(first, last - MATCHING_WINDOW)
        if one.log.between(first, last) == other.log.between(first, last):
            return  # Fast path: the logs are equal.
        equal_above = False
        for index in range(last, first - 1, -1):
            mine, theirs = one.log.entry(index), other.log.entry(index)
            if mine is None or theirs is None:
                return
            if mine[0] == theirs[0]:
                equal_above = True
            if equal_above and mine != theirs:
                detail = f"{one.name} and {other.name} differ at {index}, below an equal entry"
                self.report("log-matching", detail)
                return


def _holds(node: Observed, index: int, wanted: tuple[int, bytes]) -> bool:
    if node.disk_lost:
        # Count a node with a lost or corrupt disk as storing the entry, because Raft's guarantee
        # assumes intact disks.
        return True
    log = node.log
    if index <= log.first_index:
        return True
    return index <= log.durable_index and log.entry(index) == wanted
