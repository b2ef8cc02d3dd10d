"""Passes the disk calls of consensus to the disk's threads, so that none blocks the event loop.

The event loop waits briefly for a read or a metadata write, which is enough for a healthy disk. If
the call takes longer, the loop goes on, and its timers poll for the result.
"""

from collections import deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import Any, Final, Protocol

from kvraft.storage.wal import WriteAheadLog
from kvraft.storage.worker import Call

READ_WAIT_S: Final = 0.02
"""Longest wait of the event loop for a read: one timer tick, after which polling is as fast."""
SAVE_WAIT_S: Final = 0.25
"""Longest wait of the event loop for a metadata write, which is rare and needs two fsyncs. The
limit is half of the minimum election timeout.
"""


class Writer(Protocol):
    """The disk's threads: `storage.writer.LogWriter`, or the simulator's substitute."""

    def kick(self) -> None:
        """Write and fsync the buffered log records."""

    def submit[T](self, fn: Callable[[], T], done: Callable[[T], None]) -> None:
        """Queue `fn` for the worker thread, and pass its result to `done` on the event loop."""

    def call[T](self, fn: Callable[[], T], wait_s: float) -> Call[T]:
        """Run `fn` after the earlier calls, and wait for it for at most `wait_s` seconds."""


class DiskQueue:
    """A `Writer` that tracks unfinished work, and orders all writes after a metadata write."""

    def __init__(self, wal: WriteAheadLog, writer: Writer) -> None:
        self._wal, self._writer = wal, writer
        self.is_saving = False
        """Whether the metadata in memory is newer than on disk. The node must then send nothing
        that a peer could rely on after a crash: no handshake, vote, append or append response.
        """
        self._saves: deque[Call[None]] = deque()
        self._late: deque[Call[Any]] = deque()
        self._deferred: list[Callable[[], None]] = []
        self._submitted = self._completed = 0

    def kick(self) -> None:
        self._writer.kick()

    def submit[T](self, fn: Callable[[], T], done: Callable[[T], None]) -> None:
        if self.is_saving:
            self._deferred.append(partial(self.submit, fn, done))
            return

        def completed(result: T) -> None:
            self._completed += 1
            done(result)

        self._submitted += 1
        self._writer.submit(fn, completed)

    def call[T](self, fn: Callable[[], T], wait_s: float) -> Call[T]:
        """Like `Writer.call`, but do not wait while an earlier call is overdue."""
        call = self._writer.call(fn, 0.0 if self.oldest_call() else wait_s)
        if not call.is_done:
            self._late.append(call)
        return call

    def save(self, write: Callable[[], None]) -> None:
        """Write metadata before anything else is written. Raises StorageError, as `poll` does."""
        previous = self._saves[-1] if self._saves else None

        def in_order() -> None:
            if previous is not None:
                previous.result()  # nothing may be written after a failure
            write()

        call = self.call(in_order, SAVE_WAIT_S)
        if call.is_done:
            call.result()
        else:
            self._saves.append(call)
            self.is_saving = self._wal.is_held = True

    def poll(self) -> bool:
        """Resume the other writes if the metadata has become durable, and return whether it has."""
        while self._saves and self._saves[0].is_done:
            self._saves.popleft().result()
        if self._saves:
            return False
        self.is_saving = self._wal.is_held = False
        deferred, self._deferred = self._deferred, []
        for submit in deferred:
            submit()
        self.kick()
        return True

    def oldest_call(self) -> Call[Any] | None:
        """Return the oldest read or metadata write that is not done."""
        while self._late and self._late[0].is_done:
            self._late.popleft()
        return self._late[0] if self._late else None

    def oldest_task(self) -> int | None:
        """Return the serial number of the oldest background task that is not done."""
        return self._completed if self._completed < self._submitted else None


class ReadPending(Exception):  # noqa: N818 - not an error
    """The disk has not returned the data yet. The caller repeats the read later."""


class DiskReader[T]:
    """Reads for one consumer, which has at most one read in flight."""

    def __init__(self, queue: DiskQueue, wait_s: float = READ_WAIT_S) -> None:
        self._queue, self._wait_s = queue, wait_s
        self._key: Hashable = None
        self._call: Call[T] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a read is in flight, so that `read` would raise ReadPending."""
        return self._call is not None and not self._call.is_done

    def read(self, key: Hashable, fn: Callable[[], T]) -> T:
        """Return the result of `fn`, or raise its exception or ReadPending.

        `key` identifies the data. A repeated read with the same key gets the earlier read's result.
        """
        call = self._call
        if call is None or (key != self._key and call.is_done):
            self._key = key
            self._call = call = self._queue.call(fn, self._wait_s)
        if key != self._key or not call.is_done:
            raise ReadPending
        self._call = None
        return call.result()
