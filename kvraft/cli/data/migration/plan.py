"""One pass over both stores, which counts what a copy must write, and writes nothing."""

from collections.abc import Callable
from dataclasses import dataclass, field

from kvraft.cli.data.migration.comparison import OWN_PREFIX, Action, Comparison, Kind, Step
from kvraft.cli.data.migration.progress import progress
from kvraft.formats.printable import printable

LISTED = 100
"""Maximum number of keys of one kind that `-o json` lists."""
SHOWN = 5
"""Maximum number of keys of one kind that a message lists."""
SHOWN_BYTES = 100
REMEMBERED_BYTES = 32 << 20
"""Maximum memory for caching a plan's writes. Above it, copying reads both stores again instead."""
STEP_BYTES = 500
"""Estimated memory overhead of one cached write, excluding its key and value."""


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
        names = [
            printable(key[:SHOWN_BYTES]) + "..." * (len(key) > SHOWN_BYTES)
            for key in self.first[:SHOWN]
        ]
        return ", ".join(names + ["..."] * (self.count > SHOWN))


class Plan:
    """The changes needed to make the target match the source. An empty plan verifies a copy."""

    def __init__(
        self, comparison: Comparison, label: str, observe: Callable[[Step], None] | None = None
    ) -> None:
        """Read both stores. `label` names the pass, and `observe` gets each step."""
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
        self.writes: list[Step] | None = []
        """The steps that write, or None if they are too large to remember."""
        self._remembered_bytes = 0
        with progress(label, comparison.source.count) as advance:
            for step in comparison.steps(advance):
                self._add(step)
                if observe is not None:
                    observe(step)

    @property
    def is_refused(self) -> bool:
        return any(self.refused.values())

    def _add(self, step: Step) -> None:
        key, source, target, kind, action, _ = step
        self.source_keys += source is not None
        if target is not None and self._comparison.journal.has_written(target):
            self.copied_keys += 1
            self.copied_leases.add(target.lease)
        if kind is Kind.SAME:
            self.same += action is Action.NONE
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
        else:
            self._add_write(step)

    def _add_write(self, step: Step) -> None:
        self.puts += step.source is not None
        self.deletes += step.source is None
        if step.source is not None and step.key.startswith(OWN_PREFIX):
            self.own.add(step.key)
        replaced = 0 if step.target is None else len(step.target.value)
        self._remembered_bytes += STEP_BYTES + step.size + replaced
        if self.writes is not None and self._remembered_bytes <= REMEMBERED_BYTES:
            self.writes.append(step)
        else:
            self.writes = None
