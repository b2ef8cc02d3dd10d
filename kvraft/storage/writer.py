"""Writes the log on a background thread. On a fast disk, small batches are written inline."""

import threading
import time
from collections.abc import Callable
from queue import SimpleQueue
from typing import Literal, TypeVar

from kvraft.storage.errors import DiskFailed, StorageError
from kvraft.storage.wal import Batch, WriteAheadLog

IDLE_MARK_S = 0.05
"""After this much idle time, a marker is appended to the WAL to record that it is fully synced."""
QUICK_MS = 2.0
"""If the mean write latency is below this, the WAL is written directly on the event loop. Handing
the write to a thread costs each node four more system calls, and lowers the rate of sequential puts
by an eighth.
"""
UNKNOWN_MS = 10.0
"""Initial estimate of the write latency, high enough that the first writes use the thread."""
MEAN_WRITES = 16
"""Window, in writes, of the exponential moving average of the write latency."""
HICCUP_MS = 5.0
STALL_MS = 50.0
"""Write latencies below this value count as at most HICCUP_MS in the mean latency. Such short
delays often come from a busy CPU, and should not make a fast disk appear slow.
"""
QUICK_BYTES = 16 << 10
"""Largest batch that is written directly on the event loop."""

_T = TypeVar("_T")


class LogWriter:
    """Writes the log with group commit. A second thread runs other disk tasks, such as snapshots.

    All methods and callbacks run on the event loop's thread. The first failure is reported to
    `on_error`; after that, nothing more is written or reported.
    """

    def __init__(
        self,
        wal: WriteAheadLog,
        call_soon_threadsafe: Callable[..., object],
        on_durable: Callable[[int], None],
        on_error: Callable[[StorageError], None],
        on_written: Callable[[float], object] = lambda _seconds: None,
    ) -> None:
        self._wal = wal
        self._call_soon_threadsafe = call_soon_threadsafe
        self._on_durable = on_durable
        self._on_error = on_error
        self._started_at: float | None = None
        self._ended_at = 0.0
        self._marked = True
        self._mean_ms = UNKNOWN_MS
        self._stopped = False
        self.batches = 0
        self.slowest_ms = 0.0
        self._recent_ms = 0.0
        self._on_written = on_written
        """Called after each batch with the write's duration in seconds."""
        self._batches: SimpleQueue[Batch | Literal["mark"] | None] = SimpleQueue()
        self._tasks: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads = (
            threading.Thread(target=self._write_batches, name="kvraft-log", daemon=True),
            threading.Thread(target=self._run_tasks, name="kvraft-snapshot", daemon=True),
        )
        for thread in self._threads:
            thread.start()

    @property
    def fsyncs(self) -> int:
        """Number of fsyncs of the log so far, including directory fsyncs."""
        return self._wal.fsyncs

    @property
    def bytes(self) -> int:
        return self._wal.bytes_written

    def busy_ms(self) -> float:
        """Return how long the current log write has been running, or 0 if there is none."""
        return 0.0 if self._started_at is None else (time.monotonic() - self._started_at) * 1000

    def take_slowest_ms(self) -> float:
        """Return the duration of the slowest write since the last call, even if still running."""
        recent, self._recent_ms = self._recent_ms, 0.0
        return max(recent, self.busy_ms())

    def kick(self) -> None:
        """Write the buffered records now, or after the batch in flight completes.

        On a fast disk, the write may complete and call `on_durable` before this method returns.
        """
        if self._started_at is not None or self._stopped:
            return
        batch = self._wal.take()
        if batch is None:
            return
        self._started_at = time.monotonic()
        if self._mean_ms < QUICK_MS and batch.bytes <= QUICK_BYTES:
            self._write_here(batch)
        else:
            self._batches.put(batch)

    def mark_if_idle(self) -> None:
        """If the log is idle, append a marker that proves it was synced. Call this periodically."""
        if self._started_at is None and not (self._marked or self._stopped):
            now = time.monotonic()
            if now - self._ended_at >= IDLE_MARK_S:
                self._started_at, self._marked = now, True
                self._batches.put("mark")

    def submit(self, fn: Callable[[], _T], done: Callable[[_T], None]) -> None:
        """Run `fn` on a background thread, and then call `done(result)` on the event loop.

        An exception is reported as a storage failure, as a node that cannot snapshot must stop.
        """

        def task() -> None:
            try:
                result = fn()
            except Exception as error:  # noqa: BLE001 - a thread must not die silently
                self._report(error)
            else:
                self._tell(self._finish, done, result)

        if not self._stopped:
            self._tasks.put(task)

    def close(self) -> None:
        """Wait for pending writes and tasks, and stop the threads. No more callbacks are made."""
        self._stopped = True
        self._batches.put(None)
        self._tasks.put(None)
        for thread in self._threads:
            thread.join()

    def _write_batches(self) -> None:
        while (batch := self._batches.get()) is not None:
            try:
                if batch == "mark":
                    self._wal.mark()
                    self._tell(self._log_marked)
                else:
                    self._tell(self._batch_written, *self._write(batch))
            except Exception as error:  # noqa: BLE001 - a thread must not die silently
                self._report(error)
                return

    def _write(self, batch: Batch) -> tuple[int, float]:
        """Write a batch; return the durable sequence number and the duration in milliseconds."""
        began = time.monotonic()
        durable = self._wal.write(batch)
        return durable, (time.monotonic() - began) * 1000

    def _run_tasks(self) -> None:
        while (task := self._tasks.get()) is not None:
            task()

    def _tell(self, callback: Callable[..., None], *arguments: object) -> None:
        try:
            self._call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            # The event loop has been closed, so no callback can be delivered.
            self._stopped = True

    def _report(self, error: Exception) -> None:
        self._tell(self._fail, error)

    # The following methods run on the event loop's thread.

    def _write_here(self, batch: Batch) -> None:
        try:
            written = self._write(batch)
        except Exception as error:  # noqa: BLE001 - reported like a failure on the thread
            self._fail(error)
        else:
            self._batch_written(*written)

    def _batch_written(self, durable: int, took_ms: float) -> None:
        self._started_at, self._ended_at = None, time.monotonic()
        self._marked = False
        counted_ms = took_ms if took_ms >= STALL_MS else min(took_ms, HICCUP_MS)
        self._mean_ms += (counted_ms - self._mean_ms) / MEAN_WRITES
        self.batches += 1
        self._recent_ms = max(self._recent_ms, took_ms)
        self.slowest_ms = max(self.slowest_ms, took_ms)
        self._on_written(took_ms / 1000)
        self.kick()  # start the next write first, so that the disk is busy during the callback
        if not self._stopped:  # the write that was just started may already have failed
            self._on_durable(durable)

    def _log_marked(self) -> None:
        self._started_at = None
        if not self._stopped:
            self.kick()

    def _finish(self, done: Callable[[object], None], result: object) -> None:
        if not self._stopped:
            done(result)

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, StorageError):
            error = DiskFailed("the data directory", "write", f"{type(error).__name__}: {error}")
        if not self._stopped:
            self._stopped = True
            self._on_error(error)
