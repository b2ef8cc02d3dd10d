"""Reads the changes of keys from a timeline, as the store's history would have them."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvraft.archive.replay import replay, required_bases
from kvraft.archive.timeline import Base, Cursor, Timeline
from kvraft.core.machine import StateMachine
from kvraft.core.tables.history import Revision
from kvraft.storage.errors import StorageError

PASSES: Final = 3
"""The archive grows during a replay, so its new end is read this many times in all."""
PAGE_REVISIONS: Final = 1_000


@dataclass(slots=True)
class Changes:
    """A range of revisions without a hole."""

    oldest_revision: int
    oldest_unix_ms: int
    """The range has every change after this time."""
    revision: int
    """The last revision of the range."""
    kept: list[Revision] = field(default_factory=list)
    """The wanted revisions of the range, oldest first."""
    obstacle: str = ""
    """Why the range ends before the end of the timeline."""


def read_changes(
    timeline: Timeline, is_early: Callable[[Base], bool], is_wanted: Callable[[Revision], bool]
) -> Changes:
    """Return the newest unbroken range, from the last base that `is_early`, or else the first.

    A base's own history extends the range backward, and can bridge a gap. Raises StorageError.
    """
    bases = required_bases(timeline)
    earlier = [base for base in bases if is_early(base)]
    candidates: Sequence[Base] = [*reversed(earlier), *bases[len(earlier) :]]
    found = None
    while candidates:
        base, *candidates = candidates
        if (machine := timeline.load(base)) is None:
            continue
        history = machine.store.history
        if found is None or found.revision < history.compacted_revision:
            oldest_ms = history.oldest_unix_ms() or base.unix_ms
            found = Changes(history.compacted_revision + 1, oldest_ms, history.compacted_revision)
        while page := history.after(found.revision, PAGE_REVISIONS):
            found.kept += filter(is_wanted, page)
            found.revision = page[-1].revision
        for _ in range(PASSES):
            cursor = Cursor(timeline, base)
            found.kept += filter(is_wanted, _revisions(machine, cursor))
            base = base._replace(log_index=cursor.index)
        found.revision, found.obstacle = machine.store.revision, cursor.obstacle
        candidates = [each for each in bases if each.log_index > cursor.index]
        del machine, history  # two states may not fit into the memory
    if found is None:
        raise StorageError(f"{timeline.path} has no intact base", "use another copy of the archive")
    return found


def _revisions(machine: StateMachine, cursor: Cursor) -> Iterator[Revision]:
    for applied in replay(machine, cursor):
        yield from applied.result.changes
