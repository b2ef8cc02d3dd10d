"""Encodes a view of the state as a backup file, in time slices and without using the disk."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Final

from kvraft.replica.backup_views import BackupView
from kvraft.scheduling.scheduler import Priority, Scheduler
from kvraft.storage.backup_label import Label
from kvraft.storage.snapshot_file import SnapshotEncoder, file_bytes

HASH_BATCH_BYTES: Final = 256 << 10
"""Bytes hashed per call on a worker thread. The thread needs the GIL between two calls. A larger
batch would cause page faults, because malloc maps new memory for it.
"""
HASH_BATCHES: Final = 8
"""Maximum number of batches that wait for the thread."""


class ThreadedHash:
    """Updates a hash on its own thread, because hashing a state costs more than encoding it."""

    def __init__(self, update: Callable[[bytes], None]) -> None:
        self._update = update
        self._thread = ThreadPoolExecutor(1, "kvraft-backup")
        self._batch: list[bytes] = []
        self._batch_bytes = 0
        self._queued: deque[Future[None]] = deque()

    async def add(self, data: bytes) -> None:
        """Queue data, and wait if the thread is too far behind."""
        self._batch.append(data)
        self._batch_bytes += len(data)
        if self._batch_bytes >= HASH_BATCH_BYTES:
            self._queued.append(self._thread.submit(self._update, self._take_batch()))
            await self._wait(HASH_BATCHES)

    async def finish(self) -> None:
        """Wait until the hash covers all data."""
        await self._wait(0)
        self._update(self._take_batch())

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _take_batch(self) -> bytes:
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        return b"".join(batch)

    async def _wait(self, most_batches: int) -> None:
        while len(self._queued) > most_batches:
            if not (oldest := self._queued.popleft()).done():
                await asyncio.wrap_future(oldest)
            oldest.result()


class BackupStream:
    """One backup file. Both methods raise BackupAbortedError if the node takes the view away."""

    def __init__(
        self,
        view: BackupView,
        scheduler: Scheduler,
        *,
        cluster_id: int,
        unix_ms: int,
        has_history: bool,
        is_incomplete: bool,
    ) -> None:
        self._view, self._scheduler = view, scheduler
        self._meta = Label(unix_ms, cluster_id, view.revision, has_history, is_incomplete).encode()

    async def measure(self) -> int:
        """Return the exact size of the file."""
        state_bytes = 0
        for size in self._view.sizes():
            state_bytes += size
            await self._scheduler.pause(Priority.BULK)
        return file_bytes(state_bytes, self._meta)

    async def chunks(self, chunk_bytes: int) -> AsyncGenerator[bytes]:
        """Yield the file in chunks of `chunk_bytes`. The last chunk can be shorter."""
        encoder = SnapshotEncoder(self._view.index, 0, self._meta)  # a restore ignores the term
        pending = bytearray(encoder.header())
        with closing(ThreadedHash(encoder.hash)) as digest:
            for block in self._view.blocks():
                pending += encoder.frame(block)
                await digest.add(block)
                while len(pending) >= chunk_bytes:
                    yield _take(pending, chunk_bytes)
                await self._scheduler.pause(Priority.BULK)
            await digest.finish()
        pending += encoder.finish()
        while pending:
            yield _take(pending, chunk_bytes)


def _take(pending: bytearray, size: int) -> bytes:
    chunk = bytes(memoryview(pending)[:size])
    del pending[:size]
    return chunk
