"""The threads that make a node's disk calls. The event loop waits for them only briefly."""

import time
from collections.abc import Callable
from functools import partial

from kvraft.storage.errors import DiskFailed, StorageError
from kvraft.storage.wal import Batch, WriteAheadLog
from kvraft.storage.worker import Call, Worker

IDLE_MARK_S = 0.05
"""After this much idle time, a marker is appended to the WAL to record that it is fully synced."""
QUICK_MS = 2.0
"""If the mean write latency is below this, the event loop waits for a write of the log. Waiting
saves the system calls and the loop iteration that a callback from the thread would cost.
"""
QUICK_WAIT_S = 0.005
"""Limit of that wait. After it, the loop goes on, and gets the result through a callback."""
UNKNOWN_MS = 10.0
"""Initial estimate of the write latency, high enough that the first writes are not awaited."""
MEAN_WRITES = 16
"""Window, in writes, of the exponential moving average of the write latency."""
HICCUP_MS = 5.0
STALL_MS = 50.0
"""Write latencies below this value count as at most HICCUP_MS in the mean latency. Such short
delays often come from a busy CPU, and should not make a fast disk appear slow.
"""
QUICK_BYTES = 16 << 10
"""Largest batch for which the event loop waits."""


class LogWriter:
    """Writes the log with group commit. A second thread runs background tasks, such as snapshots,
    and a third runs the reads and metadata writes that must not wait behind those tasks.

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
        self._log = Worker("kvraft-log")
        self._tasks = Worker("kvraft-snapshot")
        self._calls = Worker("kvraft-disk")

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
        is_quick = self._mean_ms < QUICK_MS and batch.bytes <= QUICK_BYTES
        write = self._log.call(partial(self._write, batch), QUICK_WAIT_S if is_quick else 0.0)
        if is_quick and write.is_done:
            self._finish(write, self._batch_written)
        else:
            self._when_done(self._log, write, self._batch_written)

    def mark_if_idle(self) -> None:
        """If the log is idle, append a marker that proves it was synced. Call this periodically."""
        if self._started_at is None and not (self._marked or self._stopped):
            now = time.monotonic()
            if now - self._ended_at >= IDLE_MARK_S:
                self._started_at, self._marked = now, True
                self._when_done(self._log, self._log.call(self._wal.mark), self._log_marked)

    def submit[T](self, fn: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run `fn` on a background thread, and then call `done(result)` on the event loop.

        An exception is reported as a storage failure, as a node that cannot snapshot must stop.
        """
        if not self._stopped:
            self._when_done(self._tasks, self._tasks.call(fn), done)

    def call[T](self, fn: Callable[[], T], wait_s: float) -> Call[T]:
        """Run `fn` after the earlier calls, and wait for it for at most `wait_s` seconds."""
        return self._calls.call(fn, wait_s)

    def close(self) -> None:
        """Wait for pending writes and tasks, and stop the threads. No more callbacks are made."""
        self._stopped = True
        for worker in self._log, self._tasks, self._calls:
            worker.close()

    def _when_done[T](self, worker: Worker, call: Call[T], done: Callable[[T], None]) -> None:
        """Pass the result of the worker's newest call to `done` on the event loop."""
        worker.call(partial(self._post, self._finish, call, done))

    # The following two methods run on the other threads.

    def _write(self, batch: Batch) -> tuple[int, float]:
        """Write a batch; return the durable sequence number and the duration in milliseconds."""
        began = time.monotonic()
        durable = self._wal.write(batch)
        return durable, (time.monotonic() - began) * 1000

    def _post(self, callback: Callable[..., None], *arguments: object) -> None:
        try:
            self._call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            # The event loop has been closed, so no callback can be delivered.
            self._stopped = True

    # The following methods run on the event loop's thread.

    def _finish[T](self, call: Call[T], done: Callable[[T], None]) -> None:
        try:
            result = call.result()
        except Exception as error:  # noqa: BLE001 - any failure stops the node
            self._fail(error)
        else:
            if not self._stopped:
                done(result)

    def _batch_written(self, written: tuple[int, float]) -> None:
        durable, took_ms = written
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

    def _log_marked(self, _: None) -> None:
        self._started_at = None
        self.kick()

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, StorageError):
            error = DiskFailed("the data directory", "write", f"{type(error).__name__}: {error}")
        if not self._stopped:
            self._stopped = True
            self._on_error(error)
