"""Finds damaged files on a running node, and rewrites them from the data in memory.

To replace a damaged snapshot or log segment, the node takes a new snapshot. The term, vote and
member list are written to a new log segment. Nothing is fetched from other nodes, because they
cannot know how this node has voted.
"""

from collections.abc import Iterator
from math import inf
from typing import Final

from kvraft.consensus.log.records import FIRST_INDEX
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem
from kvraft.storage.errors import StorageError
from kvraft.storage.scrub import Damage, Part, Progress
from kvraft.storage.snapshot_file import SnapshotFile

REPAIRING: Final = "this node keeps running, and rewrites the file from memory"
REPAIRED: Final = "the damaged files were replaced, and a check of all files found no more damage"


class Repair:
    """Verifies the checksums of the node's files in the background, and replaces damaged files."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self.poll_at = shared.runtime.now() + shared.timing.scrub_pause_ms / 1000
        self.snapshot: SnapshotFile | None = None
        """The snapshot file that was found damaged, if any. Any newer snapshot replaces it."""
        self._log_below = 0  # WAL records below this sequence number may be damaged; 0 if none
        # The damaged segments are deleted once the WAL is durable up to this sequence number.
        self._drop_at: int | None = None
        self._asked = False  # whether a requested snapshot is still in progress
        self._scrubbing = False  # whether a background checksum check is in progress
        self._pause_until = -inf
        self._found: dict[Part, str] = {}  # errors found since the last clean checksum scan
        self._is_new_pass = False  # whether verification must restart from the first file
        # The end of the log and the snapshot when the last pass began.
        self._scrubbed_files: tuple[int, SnapshotFile | None] | None = None
        self._idle_until: float | None = -inf  # None during a pass

    def snapshot_damaged(self, snapshot: SnapshotFile, error: StorageError) -> None:
        """Record that a snapshot is unreadable, so that it is replaced."""
        if self.snapshot is not snapshot:
            self.snapshot = snapshot
            self._note(Part.SNAPSHOT, error)

    def log_damaged(self, error: StorageError) -> None:
        """Record that the write-ahead log is damaged, and start a new segment."""
        if not self._log_below:
            self._log_below = self._shared.journal.begin_segment()
            self._note(Part.LOG, error)

    def _note(self, part: Part, error: StorageError) -> None:
        shared = self._shared
        if part in self._found:  # the replacement file is damaged too
            self._pause_until = shared.runtime.now() + shared.timing.repair_pause_ms / 1000
        self._found[part] = error.fact
        self._is_new_pass = True
        self._poll_soon()
        shared.counters["damaged_files"] += 1
        shared.runtime.event(f"{error.fact}; {REPAIRING}; check its disk", warning=True)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each damaged file whose replacement has not been verified yet."""
        for fact in self._found.values():
            yield Code.FILE_DAMAGED.of(node=self._shared.name, detail=fact)

    def poll(self, now: float) -> None:
        """Run the next step of a repair or, if nothing is damaged, of checksum verification."""
        self._poll_soon()
        current = self._shared.disk.current
        if self._scrubbing or now < self._pause_until:
            return
        if current is not None and current is self.snapshot:
            self.take_snapshot()
        elif self._log_below:
            self._replace_log(FIRST_INDEX if current is None else current.index)
        elif self._idle_until is None or self._begin_pass(is_overdue=now >= self._idle_until):
            self._scrubbing = True
            self._shared.disk.scrub(self._scrubbed, restart=self._is_new_pass)
            self._is_new_pass = False

    def _begin_pass(self, *, is_overdue: bool) -> bool:
        """Begin a pass and return True, unless the last pass has verified the same files."""
        shared = self._shared
        files = shared.journal.sequence, shared.disk.current
        if files == self._scrubbed_files and not (is_overdue or self._is_new_pass):
            self._poll_later()
            return False
        self._scrubbed_files, self._idle_until = files, None
        return True

    def _poll_later(self) -> None:
        self.poll_at = self._shared.runtime.now() + self._shared.timing.scrub_pause_ms / 1000

    def _poll_soon(self) -> None:
        self.poll_at = self._shared.runtime.now() + self._shared.timing.scrub_step_ms / 1000

    def _scrubbed(self, found: Damage | Progress) -> None:
        shared, self._scrubbing = self._shared, False
        if isinstance(found, Damage):
            if found.part is Part.SMALL_FILE:
                self._note(found.part, found.error)
            elif found.part is Part.LOG:
                self.log_damaged(found.error)
            elif found.snapshot is not None:
                self.snapshot_damaged(found.snapshot, found.error)
        elif found is Progress.ALL_WHOLE and not self._is_new_pass:
            self._poll_later()
            self._idle_until = shared.runtime.now() + shared.timing.scrub_idle_ms / 1000
            shared.counters["scrubs"] += 1
            if self._found:
                self._found.clear()
                shared.runtime.event(REPAIRED)

    def take_snapshot(self) -> None:
        """Take a snapshot to replace damaged files. Do nothing if one is in progress, if repairs
        are paused, or if the applied state is older than the current snapshot.
        """
        shared, current = self._shared, self._shared.disk.current
        is_behind = current is not None and shared.syncobj.applied < current.index
        if not (self._asked or is_behind) and shared.runtime.now() >= self._pause_until:
            self._asked = True
            shared.application.take_snapshot(inf, self._done)

    def _done(self, _: object) -> None:
        self._asked = False

    def _replace_log(self, index: int) -> None:
        shared, journal = self._shared, self._shared.journal
        if self._drop_at is not None:
            if journal.durable_sequence >= self._drop_at:
                shared.disk.keep_term_starts(journal.older_starts)
                shared.disk.drop_before(self._log_below)
                self._log_below, self._drop_at = 0, None
        elif index <= shared.syncobj.applied and journal.detach(index, self._log_below):
            self._drop_at = journal.sequence
            shared.runtime.wake()
        else:
            self.take_snapshot()
