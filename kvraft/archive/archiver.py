"""The process of `kvraft archive run`: one thread follows the log, and another takes bases.

A base can take minutes, in which the nodes would drop entries that a single thread had yet to read.
"""

import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import cache
from math import inf
from pathlib import Path
from typing import Final

from kvraft import platforms
from kvraft.archive.bases import Bases, prune
from kvraft.archive.recorder import Recorder
from kvraft.archive.timeline import Timeline, is_timeline, timeline_path, timeline_paths
from kvraft.formats.printable import time_text
from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import DamagedFile, DiskFailed, DiskFull, StorageError
from kvraft.v1.cluster_pb2 import ReadLogRequest, ReadLogResponse, SnapshotRequest
from kvraft_client import Client
from kvraft_client._policy.failures import OLDER_NODE, OTHER_CLUSTER, Failure
from kvraft_client._sync.backups import download_backup
from kvraft_client._wire.rpc import READ_LOG
from kvraft_client.errors import Exhausted, KvraftError, Unavailable

POLL_S: Final = 0.25
"""Pause after a read that has reached the end of the log. It bounds the loss in a disaster."""
RETRY_S: Final = 0.5
"""Pause after a failed read or write of the log."""
SLOWEST_READ_S: Final = 60.0
"""A read gets twice the time after each failure, up to this limit, which suits a slow link."""
BASE_RETRY_S: Final = 300.0
"""The pause after a failed base doubles up to this limit, because each attempt burdens a node."""
PRUNE_S: Final = 3_600.0
"""Longest interval between two searches for files to delete."""
REPEAT_S: Final = 60.0
"""Interval at which the warning about a lasting failure is repeated."""
STOP_S: Final = 2.0
"""Time for the last read after a signal."""
DOWNLOAD: Final = f"base{TEMPORARY}"
UPGRADE_A_NODE: Final = "an archive needs a node of kvraft 2.1 or newer, but none responds"


@contextmanager
def locked(disk: Disk, directory: str) -> Iterator[None]:
    """Create an archive's directory, and keep other archivers out. Raises StorageError."""
    disk.makedirs(directory)
    if is_timeline(disk, directory):
        raise StorageError(f"{directory} is a timeline", "give the archive, which is its parent")
    descriptor = os.open(f"{directory}/lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        try:
            platforms.lock_file(descriptor, wait=False, shared=False)
        except BlockingIOError:
            raise StorageError(
                f"another archiver is running on {directory}", "stop it, or use another directory"
            ) from None
        yield
    finally:
        os.close(descriptor)


class _DivergedError(StorageError):
    """The cluster has the timeline's ID, but another log."""


class _Failures:
    """Reports the start and the end of a series of failures."""

    def __init__(self, task: str, report: Callable[[str], None]) -> None:
        self._task, self._report, self.count = task, report, 0
        self._kind: object = None
        self._reported_at = -inf

    def failed(self, error: Exception) -> None:
        self.count += 1
        reason = getattr(error, "reason", None)
        if (type(error), reason) != self._kind or time.monotonic() >= self._reported_at + REPEAT_S:
            self._kind, self._reported_at = (type(error), reason), time.monotonic()
            self._report(f"warning: cannot {self._task}, and will try again: {_cause(error)}")

    def succeeded(self) -> None:
        if self.count:
            self._report(f"the archiver can {self._task} again")
        self.count, self._kind = 0, None


def _may_pass(error: KvraftError) -> bool:
    return isinstance(error, Unavailable | Exhausted) or error.reason == OLDER_NODE


def _cause(error: Exception) -> str:
    if isinstance(error, DiskFull | DamagedFile):  # their advice is for a node
        return error.fact
    is_older = isinstance(error, KvraftError) and error.reason == OLDER_NODE
    return f"{UPGRADE_A_NODE} ({error})" if is_older else str(error)


class Archiver:
    """Archives the one cluster that a client reaches."""

    def __init__(
        self,
        kv: Client,
        disk: Disk,
        directory: str,
        keep_s: float,
        *,
        report: Callable[[str], None],
        transfer_s: Callable[[Client], float],
    ) -> None:
        """`report` shows one line, and `transfer_s` returns the time limit of a base's download."""
        self._report, self._transfer_s = report, transfer_s
        self._kv, self._caller = kv, kv._caller
        self._disk, self._directory, self._keep_ms = disk, directory, int(keep_s * 1000)
        self._id = secrets.randbits(63)
        self._stopping = threading.Event()
        self._bases: Bases | None = None
        self._recorder: Recorder | None = None
        self._on_damage: Callable[[str], None] = cache(lambda it: report(f"warning: {it}"))
        self._cluster_id = self._cluster_ms = 0
        """The time of the last page that agreed with the timeline; 0 before the first."""

    def run(self) -> None:
        """Return when another cluster has taken the endpoints. KeyboardInterrupt stops it."""
        with ThreadPoolExecutor(2, "kvraft-archive") as threads:
            following = threads.submit(self._follow)
            try:
                ended, _ = wait([following, threads.submit(self._maintain)], None, FIRST_COMPLETED)
                ended.pop().result()
            finally:
                self._stopping.set()
                wait([following], STOP_S)
                self._kv.close()  # ends the calls of both threads

    # -- the log

    def _follow(self) -> None:
        reading = _Failures("read the log", self._report)
        writing = _Failures("write to the archive", self._report)
        try:
            while True:
                is_last, pause_s = self._stopping.is_set(), RETRY_S
                try:
                    page = self._read(reading.count)
                    reading.succeeded()
                    if page.header.cluster_id != self._cluster_id:  # the client has switched
                        return
                    self._store(page, is_last=is_last)
                    writing.succeeded()
                    pause_s = POLL_S if page.is_complete else 0.0
                except KvraftError as error:
                    if self._stopping.is_set() or self._is_replaced(error):
                        return
                    if self._is_new() and not _may_pass(error):
                        raise  # the credential or an option is wrong
                    reading.failed(error)
                except (DiskFull, DiskFailed, DamagedFile, _DivergedError) as error:
                    writing.failed(error)
                if is_last and pause_s:
                    return
                self._stopping.wait(pause_s)
        finally:
            if self._recorder is not None:
                self._recorder.close()

    def _read(self, failures: int) -> ReadLogResponse:
        if self._recorder is None:
            self._cluster_id = self._call(ReadLogRequest(), failures).header.cluster_id
            self._open(self._cluster_id)
        recorder, bases = self._recorder, self._bases
        assert recorder is not None
        assert bases is not None
        request = recorder.request()
        request.archived_unix_ms = bases.restorable_ms
        page = self._call(request, failures)
        return self._from_any_node(request) or page if recorder.is_gap(page) else page

    def _open(self, cluster_id: int) -> None:
        timeline = Timeline(self._disk, timeline_path(self._directory, cluster_id), self._on_damage)
        recorder = Recorder(timeline, cluster_id)
        self._recorder, self._bases = recorder, Bases(recorder, self._keep_ms)
        start = f", after log entry {recorder.index}" if recorder.index else ""
        self._report(f"archiving cluster {cluster_id:016x} in {timeline.path}{start}")

    def _call(self, request: ReadLogRequest, failures: int) -> ReadLogResponse:
        request.archiver_id, config = self._id, self._caller.config
        attempt_s = min(config.retry.attempt_s * 2 ** min(failures, 10), SLOWEST_READ_S)
        timeout = max(config.timeout_s, attempt_s)
        return self._caller.call(READ_LOG, request, timeout=timeout, attempt_s=attempt_s).result

    def _from_any_node(self, request: ReadLogRequest) -> ReadLogResponse | None:
        """Ask every node for entries that one has dropped, because each trims its own log."""
        for address in self._caller.addresses:
            page = self._caller.ask(address, READ_LOG, request, self._caller.config.retry.attempt_s)
            if not isinstance(page, Failure) and page.entries:
                return page
        return None

    def _store(self, page: ReadLogResponse, *, is_last: bool) -> None:
        recorder = self._recorder
        assert recorder is not None
        index, unix_ms, is_gap = recorder.index, recorder.unix_ms, recorder.is_gap(page)
        if page.is_diverged:
            raise _DivergedError(
                f"the cluster's log contradicts entry {index} of {recorder.timeline.path}, so its "
                "nodes run on older copies of their data, and have lost writes",
                "restore the archive, or archive this cluster in another directory",
            )
        self._cluster_ms = page.unix_ms or self._cluster_ms
        recorder.add(page, end_file=is_last)
        if is_gap:
            since = f" ({time_text(unix_ms)})" if unix_ms else ""
            self._report(
                f"warning: the archive has a gap after log entry {index}{since}, because the nodes "
                "have dropped the next entries; no later time can be restored before a new base"
            )

    def _is_new(self) -> bool:
        """Return whether no run has archived anything here. Later runs outlast a refusal, because
        nodes that have lost their data refuse every token, and a restore needs this container.
        """
        return self._recorder is None and not timeline_paths(self._disk, self._directory)

    def _is_replaced(self, error: KvraftError) -> bool:
        """Return whether only another cluster responds. A stray node must not end the timeline."""
        if error.reason != OTHER_CLUSTER or self._recorder is None:
            return False
        responding = {node.cluster_id for node in self._kv.status() if node.cluster_id}
        return bool(responding) and self._cluster_id not in responding

    # -- the bases

    def _maintain(self) -> None:
        taking = _Failures("store a base", self._report)
        pruning = _Failures("delete old files", self._report)
        base_at = prune_at = -inf
        is_resumed = False
        while not self._stopping.wait(POLL_S):
            if (bases := self._bases) is None or not self._cluster_ms:
                continue
            if time.monotonic() >= base_at:
                try:
                    if not is_resumed:
                        bases.resume()
                        is_resumed = True
                    if bases.is_due():
                        self._take_base(bases)
                        taking.succeeded()
                except (KvraftError, StorageError, OSError) as error:
                    if self._stopping.is_set():
                        return
                    taking.failed(error)
                    base_at = time.monotonic() + min(2 ** min(taking.count - 1, 10), BASE_RETRY_S)
            if time.monotonic() >= prune_at:
                try:
                    self._prune()
                    pruning.succeeded()
                except StorageError as error:
                    pruning.failed(error)
                prune_at = time.monotonic() + min(self._keep_ms / 10_000, PRUNE_S)

    def _take_base(self, bases: Bases) -> None:
        for left in Path(self._directory).glob(f"{DOWNLOAD}*"):  # by a crash or a failure
            left.unlink()
        bases.require_room()
        path, request = f"{self._directory}/{DOWNLOAD}", SnapshotRequest(with_history=True)
        retry_s = self._caller.config.timeout_s
        download_backup(self._caller, request, path, self._transfer_s(self._kv), retry_s)
        base = bases.adopt(path)
        self._report(
            f"stored the base {base.path}: {base.size} bytes, revision {base.revision}, as of "
            f"{time_text(base.unix_ms)}"
        )

    def _prune(self) -> None:
        # Either clock alone could be far ahead. The cluster's also stands still after a disaster.
        now_ms = min(int(time.time() * 1000), self._cluster_ms)
        for path in timeline_paths(self._disk, self._directory):
            prune(Timeline(self._disk, path, self._on_damage), now_ms - self._keep_ms)
