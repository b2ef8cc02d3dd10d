"""Encodes a view of the state as a backup file, in time slices and without using the disk."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from typing import Final

from kvraft.replica.backup_views import BackupView
from kvraft.scheduling.scheduler import Priority, Scheduler
from kvraft.storage.snapshot_file import INCOMPLETE, SnapshotEncoder, file_bytes

HASH_BATCH_BYTES: Final = 256 << 10
"""Bytes hashed per call on a worker thread. The thread needs the GIL between two calls. A larger
batch would cause page faults, because malloc maps new memory for it.
"""


class ThreadedHash:
    """Updates a hash on a worker thread, because hashing a state costs more than encoding it."""

    def __init__(self, update: Callable[[bytes], None]) -> None:
        self._update = update
        self._batch: list[bytes] = []
        self._batch_bytes = 0
        self._running: asyncio.Future[None] | None = None

    async def add(self, data: bytes) -> None:
        """Queue data, and wait if the thread is a whole batch behind."""
        self._batch.append(data)
        self._batch_bytes += len(data)
        if self._batch_bytes >= HASH_BATCH_BYTES:
            await self._submit()

    async def finish(self) -> None:
        """Wait until the hash covers all data."""
        await (await self._submit())

    async def _submit(self) -> "asyncio.Future[None]":
        batch = b"".join(self._batch)
        self._batch, self._batch_bytes = [], 0
        if self._running is not None:
            await self._running
        self._running = asyncio.get_running_loop().run_in_executor(None, self._update, batch)
        return self._running


class BackupStream:
    """One backup file. Both methods raise BackupAbortedError if the node takes the view away."""

    def __init__(self, view: BackupView, scheduler: Scheduler, *, is_incomplete: bool) -> None:
        self._view, self._scheduler = view, scheduler
        self._meta = INCOMPLETE if is_incomplete else b""

    async def measure(self) -> int:
        """Return the exact size of the file."""
        state_bytes = 0
        for size in self._view.sizes():
            state_bytes += size
            await self._scheduler.pause(Priority.BULK)
        return file_bytes(state_bytes, self._meta)

    async def chunks(self, chunk_bytes: int) -> AsyncGenerator[bytes, None]:
        """Yield the file in chunks of `chunk_bytes`. The last chunk can be shorter."""
        encoder = SnapshotEncoder(self._view.index, 0, self._meta)  # a restore ignores the term
        digest, pending = ThreadedHash(encoder.hash), bytearray(encoder.header())
        for block in self._view.blocks():
            pending += encoder.frame(block)
            await digest.add(block)
            while len(pending) >= chunk_bytes:
                yield _take(pending, chunk_bytes)
                await self._scheduler.turn(Priority.BULK)
            await self._scheduler.pause(Priority.BULK)
        await digest.finish()
        pending += encoder.finish()
        while pending:
            yield _take(pending, chunk_bytes)


def _take(pending: bytearray, size: int) -> bytes:
    chunk = bytes(memoryview(pending)[:size])
    del pending[:size]
    return chunk
