"""One pass over both stores, which counts what a copy must write, and writes nothing."""

from dataclasses import dataclass, field

from kvraft.formats.printable import printable
from kvraft.migration.batching import untied
from kvraft.migration.comparison import OWN_PREFIX, Action, Comparison, Kind, Order, Step
from kvraft.migration.connection import PERMISSION_DENIED, Rejected
from kvraft.migration.journal import JOURNALS
from kvraft.migration.reading import count_of

LISTED = 100
"""Maximum number of keys of one kind that `-o json` lists."""
SHOWN = 5
"""Maximum number of keys of one kind that a message lists."""


@dataclass(slots=True)
class Keys:
    """Counts keys, and keeps the first `LISTED` of them for reports."""

    count: int = 0
    first: list[bytes] = field(default_factory=list)

    def add(self, key: bytes) -> None:
        self.count += 1
        if len(self.first) < LISTED:
            self.first.append(key)

    def __bool__(self) -> bool:
        return self.count > 0

    def __str__(self) -> str:
        names = [printable(key) for key in self.first[:SHOWN]]
        return ", ".join(names + ["..."] * (self.count > SHOWN))


class Plan:
    """The changes needed to make the target match the source. An empty plan verifies a copy."""

    def __init__(self, comparison: Comparison, label: str) -> None:
        """Read both stores. `label` names the pass. Only `make_plan` returns a usable plan."""
        self._comparison = comparison
        self.source_keys = self.new = self.same = self.puts = self.deletes = 0
        self.different, self.extra = Keys(), Keys()
        self.refused = {kind: Keys() for kind in (Kind.DIFFERENT, Kind.EXTRA, Kind.NEW)}
        self.unfinished = Keys()
        """The keys that need a write, whether or not it is allowed."""
        self.own = Keys()
        """The keys that the copy writes under `OWN_PREFIX`."""
        self.kept = Keys()
        """The differing target keys that are left unchanged, although clients may confuse their
        revisions with the source's (see `Comparison.ambiguous_revision`).
        """
        self.copied_keys = 0
        """The number of target keys that are unchanged since an earlier migration wrote them."""
        self.copied_leases: set[int] = set()
        self.unordered = Keys()
        """The equal keys that another client has written, and that keep their revisions."""
        self.untied = Keys()
        """The keys that do not fit into one request with the others of their revision."""
        self.split = Keys()
        """The keys in `untied` that this pass would separate from the others of their revision."""
        self.set_back = Keys()
        """The keys that another client has written, and whose version this pass would lower."""
        self.writes: list[Step] = []
        """The steps that write, without values: the deletions, and then the puts by `rank`."""
        with comparison.reporter.progress(label, comparison.source.count) as advance:
            for step in comparison.steps(advance):
                self._add(step)
        self.writes.sort(key=lambda step: (step.source is not None, step.rank))
        if comparison.order is Order.REVISIONS:
            end = comparison.journal.revisions.end
            for step in untied(each for each in self.writes if each.rank > end):
                self.untied.add(step.key)
                self.split.add(step.key)

    @property
    def is_refused(self) -> bool:
        return any(self.refused.values())

    def is_target_in_use(self) -> bool:
        """Return whether the target has any key that is not an unchanged copy.

        Only copies under the migrated prefix count as such. The journal's keys are ignored.
        """
        try:
            keys, journals = (count_of(self._comparison.target, it)[1] for it in (b"", JOURNALS))
        except Rejected as error:
            if error.text != PERMISSION_DENIED:
                raise
            return True
        return keys - journals > self.copied_keys

    def _add(self, step: Step) -> None:
        key, source, target, kind, action, _ = step
        self.source_keys += source is not None
        is_copy = target is not None and self._comparison.journal.has_written(target)
        if target is not None and is_copy:
            self.copied_keys += 1
            self.copied_leases.add(target.lease)
        if kind is Kind.SAME:
            self.same += action is Action.NONE
            is_final = action is Action.NONE and self._comparison.order is Order.REVISIONS
            if is_final and source and target and not self._comparison.is_exact(source, target):
                (self.untied if is_copy else self.unordered).add(key)
        elif target is None:
            self.new += 1
        else:
            (self.different if kind is Kind.DIFFERENT else self.extra).add(key)
            if action is Action.NONE and target.mod_revision <= self._comparison.ambiguous_revision:
                self.kept.add(key)
        if action is Action.NONE:
            return
        self.unfinished.add(key)
        if action is Action.REFUSE:
            self.refused[kind].add(key)
            return
        self._add_write(step)
        if source and target and not is_copy and source.version < target.version:
            self.set_back.add(key)

    def _add_write(self, step: Step) -> None:
        self.puts += step.source is not None
        self.deletes += step.source is None
        if step.source is not None and step.key.startswith(OWN_PREFIX):
            self.own.add(step.key)
        self.writes.append(step.without_values())


def make_plan(comparison: Comparison, label: str) -> Plan:
    """Compare both stores, and again if an assumption of the comparison was wrong.

    An import may have to write a key that belongs before existing copies. If the key is absent and
    the store is unused, the key is backdated. Otherwise all later keys are written again, because
    another program's comparison of revisions could miss a backdated key.
    """
    while True:
        plan, revisions = Plan(comparison, label), comparison.journal.revisions
        if not comparison.leases.look_up_assumed():
            continue
        if comparison.order is not Order.REVISIONS or plan.is_refused:
            return plan
        late = [each for each in plan.writes if each.source and each.rank <= revisions.end]
        if late and not plan.is_target_in_use():
            late = [each for each in late if each.target is not None]
        if not late:
            return plan
        revisions.truncate(late[0].rank - 1)
