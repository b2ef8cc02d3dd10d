"""Applies log entries that delete very many keys in time slices, and frees the deleted records.

The events of such a revision may be too large for the history, so the affected watches read them
directly from the deleted records. The records stay in memory until the last watch has sent them.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final
from weakref import ref

from kvraft.consensus.interface import Applying, Consensus
from kvraft.core.apply.crash_notes import at_the_end
from kvraft.core.machine import EntryResult, InProgress
from kvraft.core.tables.history import Revision
from kvraft.core.tables.large_events import CommandEvents, Deleted
from kvraft.replica.limits import KEY_BYTES
from kvraft.replica.streams.watches import WatchHub
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

FREED_KEYS: Final = 4_096
"""Number of deleted records that one step frees (about 1 ms)."""

Finish = Callable[[EntryResult, Sequence[Revision]], None]
"""Callback that completes a log entry, given its result and the changes that have not been passed
to the watches yet.
"""


@dataclass(slots=True)
class _Held:
    deleted: Deleted
    events: ref[CommandEvents]
    """A weak reference that stays alive while a watch's buffer or stream uses the events."""
    size_bytes: int

    @property
    def is_needed(self) -> bool:
        return self.events() is not None and not self.deleted.is_freed


class LargeCommands:
    def __init__(self, scheduler: Scheduler, consensus: Consensus, watches: WatchHub) -> None:
        self._should_yield, self._watches = scheduler.should_yield, watches
        self._applying = Job(scheduler, Priority.APPLY, lambda: consensus.continue_applying())  # noqa: PLW0108 - a consensus that never pauses lacks the method
        self._freeing = Job(scheduler, Priority.BULK, self._free)
        self.is_applying = False
        """Whether a log entry is partly applied. No snapshot may begin in that state."""
        self._held: list[_Held] = []
        self._least_spare = inf

    def begin(self, entry: InProgress, finish: Finish) -> Applying:
        """Apply the rest of a partly applied log entry in time slices."""
        slices = self._slices(entry, finish)
        self.is_applying = True
        next(slices)
        self._applying.wake()
        return Applying(slices.__next__)

    def _slices(self, entry: InProgress, finish: Finish) -> Iterator[EntryResult | None]:
        """Apply the entry, yielding None after each time slice and finally the entry's result."""
        (applied, steps), fed, has_steps = entry, 0, True
        while has_steps:
            # Queries see the entry's earlier commands, so the watches must know of them too.
            self._watches.feed(applied.changes[fed:])
            fed = len(applied.changes)
            yield None
            has_steps = any(self._should_yield() for _ in steps)
        try:
            finish(applied, applied.changes[fed:])
        except Exception as error:
            error.add_note(at_the_end(applied.commands))
            raise
        self._hold(applied.changes)
        applied.changes.clear()
        # A node that replays its log must free the records before later entries fill the store.
        while self._watches.buffers.match_some() or self._free():
            yield None
        self.is_applying = False
        yield applied

    def _hold(self, changes: Sequence[Revision]) -> None:
        for _, _, events, _, _ in changes:
            if isinstance(events, CommandEvents):
                deleted = events.deleted
                size = deleted.size_bytes + KEY_BYTES * len(deleted.keys)
                self._held.append(_Held(deleted, ref(events), size))

    def _free(self) -> bool:
        """Free deleted records that no watch needs, for one time slice.

        Returns whether more such records remain.
        """
        for held in [each for each in self._held if not each.is_needed]:
            while held.deleted.free(FREED_KEYS):
                if self._should_yield():
                    return True
            self._held = [each for each in self._held if each is not held]
        return False

    def check_memory(self, spare_bytes: Callable[[], float]) -> None:
        """Free the deleted records that watches have sent, or whose memory is needed for new keys.

        `spare_bytes` returns the memory that the store leaves unused. If memory was already short
        when the keys were deleted, the records are still kept for the watches, as long as the store
        does not grow.
        """
        oversized = self._watches.buffers.oversized_bytes
        if not self._held and not oversized:
            self._least_spare = inf
            return
        if self.is_applying:  # the store cannot grow, and unmatched watches still need the records
            return
        needed = sum([each.size_bytes for each in self._held if each.is_needed])
        spare = spare_bytes() - needed - oversized
        if self._least_spare == inf:
            self._least_spare = min(spare, 0) - self._watches.limits.watch_total_bytes
        if spare < self._least_spare:
            self._watches.buffers.drop_large_revisions()
            for held in self._held:
                held.deleted.is_freed = True
        self._freeing.wake()
