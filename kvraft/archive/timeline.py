"""The files of an archive, and the reading of consecutive entries from them.

    DIR/lock                            empty; the running archiver locks it
    DIR/CLUSTER_ID/INDEX.base           a backup with the history, at that log index
    DIR/CLUSTER_ID/INDEX-SERIAL.log     the entries after that index; see `log_file`

The folder of one cluster is a *timeline*. Other names are ignored, such as the temporary files of
the archiver and of programs that copy the archive. Only the newest log file grows, and no file is
repaired: after a failure, the archiver begins a new file at the last entry that it knows to be
stored. Files can therefore overlap, and end with an incomplete batch.
"""

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from kvraft.archive.log_file import ANOTHER_COPY, Batch, LogDecoder
from kvraft.core.machine import StateMachine
from kvraft.datadir.open_disk import load_state
from kvraft.formats.printable import time_text
from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import DamagedFile, StorageError
from kvraft.storage.snapshot_file import SnapshotFile, described, verify_backup

_TIMELINE: Final = re.compile(r"[0-9a-f]{16}")
_BASE: Final = re.compile(r"([0-9]{20})\.base")
_LOG: Final = re.compile(r"([0-9]{20})-([0-9]{10})\.log")
_REMOVED: Final = re.compile(f"({_BASE.pattern}|{_LOG.pattern}){re.escape(TEMPORARY)}")


class Base(NamedTuple):
    path: str
    log_index: int
    revision: int
    unix_ms: int
    cluster_id: int
    size: int


class LogName(NamedTuple):
    after: int
    serial: int
    """Counts the timeline's log files. In an idle cluster, many of them follow the same entry."""

    def __str__(self) -> str:
        return f"{self.after:020d}-{self.serial:010d}.log"


def base_of(file: SnapshotFile) -> Base:
    """Describe a backup as a base. Raises DamagedFile if entries cannot be replayed on it."""
    label = file.label
    if not label.has_history:
        raise DamagedFile(file.path, 0, "the file is a backup without the history", ANOTHER_COPY)
    return Base(
        file.path, file.index, label.revision, label.unix_ms, label.cluster_id, file.file_bytes
    )


class Timeline:
    """The archive of one cluster."""

    def __init__(self, disk: Disk, path: str, on_damage: Callable[[str], None]) -> None:
        """`on_damage` is told of each damaged file that a reader has done without."""
        self.disk, self.path, self.on_damage = disk, path, on_damage

    def base_path(self, index: int) -> str:
        return f"{self.path}/{index:020d}.base"

    def log_path(self, name: LogName) -> str:
        return f"{self.path}/{name}"

    def base_indexes(self) -> list[int]:
        return [int(found[1]) for found in self._matching(_BASE)]

    def logs(self) -> list[LogName]:
        return [LogName(int(found[1]), int(found[2])) for found in self._matching(_LOG)]

    def partly_removed(self) -> list[str]:
        """Return the paths that interrupted removals of large files have left."""
        return [f"{self.path}/{found[0]}" for found in self._matching(_REMOVED)]

    def _matching(self, pattern: re.Pattern[str]) -> Iterator[re.Match[str]]:
        return filter(None, map(pattern.fullmatch, self.disk.listdir(self.path)))

    def bases(self) -> list[Base]:
        """Return the bases whose header and footer are intact, oldest first."""
        found = []
        for index in self.base_indexes():
            try:
                found.append(base_of(described(self.disk, self.base_path(index))))
            except DamagedFile as damage:
                self.on_damage(damage.fact)
        return found

    def verified(self, base: Base) -> SnapshotFile | None:
        """Read a whole base. Return None if it is damaged."""
        try:
            return verify_backup(self.disk, base.path)
        except DamagedFile as damage:
            self.on_damage(damage.fact)
            return None

    def load(self, base: Base) -> StateMachine | None:
        """Return the state of a base, or None if it is damaged."""
        return None if (file := self.verified(base)) is None else load_state(file)

    def open_log(self, name: LogName, cluster_id: int) -> LogDecoder:
        """Read a log file. Raises DamagedFile, also if it is not the file that its name says."""
        path = self.log_path(name)
        log = LogDecoder(path, self.disk.read(path))
        if log.header and (log.header.cluster_id, log.header.after) != (cluster_id, name.after):
            problem = "the file was renamed, or belongs to another cluster"
            raise DamagedFile(path, 0, problem, ANOTHER_COPY)
        return log


class Cursor:
    """Yields the batches that follow a base, as far as they are consecutive."""

    def __init__(self, timeline: Timeline, base: Base) -> None:
        self._timeline, self._cluster_id = timeline, base.cluster_id
        self.index, self.unix_ms = base.log_index, base.unix_ms
        """The index and the time that the batches so far have reached."""
        self.obstacle = ""
        """Why the batches have ended before the end of the timeline."""
        self.is_at_gap = False
        """Whether that obstacle is a gap that the archiver has recorded, and not damage."""
        self.cut_off = ""
        """The path of the last file that was read, if it ends with an incomplete batch."""

    def __iter__(self) -> Iterator[Batch]:
        timeline, logs, earliest_ms = self._timeline, self._timeline.logs(), self.unix_ms
        first = max(bisect_right(logs, self.index, key=attrgetter("after")) - 1, 0)
        for name in logs[first:]:
            if name.after > self.index:
                self._stop_before(name)
                return
            if self.obstacle:  # this file repeats the damaged entries
                timeline.on_damage(self.obstacle)
            self.obstacle = self.cut_off = ""
            try:
                log = timeline.open_log(name, self._cluster_id)
                for batch in log.batches(self.index):
                    self.index = batch.last
                    self.unix_ms = max(batch.unix_ms or self.unix_ms, earliest_ms)
                    yield batch
            except DamagedFile as damage:
                self.obstacle = damage.fact
            else:
                self.cut_off = timeline.log_path(name) if log.is_cut_off else ""

    def _stop_before(self, following: LogName) -> None:
        if self.obstacle:
            return
        entries = f"the log entries {self.index + 1} to {following.after}"
        try:
            header = self._timeline.open_log(following, self._cluster_id).header
        except DamagedFile as damage:
            self._timeline.on_damage(damage.fact)
            header = None
        self.is_at_gap = header is not None and 0 < header.gap_after <= self.index
        if self.is_at_gap:
            self.obstacle = f"the archive has a gap, because the archiver missed {entries}"
        elif self.cut_off:
            self.obstacle = f"{self.cut_off} is cut off, so the archive lacks {entries}"
        else:
            self.obstacle = f"a log file is missing or cut off, so the archive lacks {entries}"


def timeline_path(directory: str, cluster_id: int) -> str:
    return f"{directory}/{cluster_id:016x}"


def is_timeline(disk: Disk, path: str) -> bool:
    return any(_BASE.fullmatch(name) or _LOG.fullmatch(name) for name in disk.listdir(path))


def timeline_paths(disk: Disk, directory: str) -> list[str]:
    """Return the timelines of an archive, or `directory` itself if it is one."""
    if is_timeline(disk, directory):
        return [directory]
    paths = [f"{directory}/{name}" for name in disk.listdir(directory) if _TIMELINE.fullmatch(name)]
    return [path for path in paths if is_timeline(disk, path)]


def only_timeline(disk: Disk, directory: str, on_damage: Callable[[str], None]) -> Timeline:
    """Return an archive's timeline. Raises StorageError if it has none or several."""
    found = [Timeline(disk, path, on_damage) for path in timeline_paths(disk, directory)]
    if not found:
        raise StorageError(
            f"{directory} holds no archive", "give the directory of `kvraft archive run`"
        )
    if len(found) > 1:
        raise StorageError(
            f"{directory} holds the timelines of {len(found)} clusters, and the newest can be a "
            "store that was bootstrapped by mistake",
            f"give one of them in place of that directory: {', '.join(map(_summary, found))}",
        )
    return found[0]


def _summary(timeline: Timeline) -> str:
    if not (bases := timeline.bases()):
        return f"{timeline.path} (no base)"
    revision = bases[-1].revision
    for batch in (cursor := Cursor(timeline, bases[-1])):
        revision = batch.revision or revision
    period = f"{time_text(bases[0].unix_ms)} to {time_text(cursor.unix_ms)}"
    return f"{timeline.path} ({period}, revision {revision})"
