"""Backups: streams a snapshot file to a client."""

import asyncio
import time
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

from kvraft.api.access.audit import OK, Event, outcome_of
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.requests import ReadOptions, is_serializable
from kvraft.api.execution.calls import Calls, Send, granted
from kvraft.api.execution.gateway import future_of
from kvraft.api.monitoring.health import READ_S
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.interface import BackupReader, Node
from kvraft.v1 import cluster_pb2


class Backups:
    def __init__(self, calls: Calls, node: Node) -> None:
        self._calls, self._node = calls, node
        self.last_sent_s = 0.0
        """Unix time at which the last complete backup was sent."""
        self.open = 0

    async def send(
        self, request: cluster_pb2.SnapshotRequest, context: RequestContext, send: Send[Any]
    ) -> None:
        """Take a snapshot now and stream its file; raise CallError on failure."""
        controller = self._calls.gateway.access_controller
        user, outcome = controller.user(context), OK
        self.open += 1
        try:
            await self._stream(request, context, send)
        except BaseException as error:
            outcome = outcome_of(error)
            raise
        finally:
            self.open -= 1
            controller.audit.record(
                Event.BACKUP, outcome, user=user, address=context.caller, method=context.method
            )

    async def _stream(
        self, request: cluster_pb2.SnapshotRequest, context: RequestContext, send: Send[Any]
    ) -> None:
        """Stream the snapshot file. Backups are exempt from the maximum request deadline."""
        calls, node = self._calls, self._node
        limit = calls.limits.backups
        if self.open > limit:
            text = f"too many backups are in progress (limit {limit})"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
        options = ReadOptions(is_serializable(request.consistency))
        cut_off_ms = await self._cut_off_ms() if options.serializable else None
        # A lagging follower must catch up before it takes the snapshot.
        is_rescue = options.serializable and context.credential.is_recovery
        is_incomplete = is_rescue and not node.serving.has_caught_up
        if not is_incomplete:
            await calls.view(context, lambda _: None, options)
        elif not node.machine.cluster_id:
            text = f"{node.name} has no data to back up, because it has not joined a cluster yet"
            raise CallError(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text)
        left = context.remaining(node.now())
        allowed = calls.limits.backup_ms / 1000 if left is None else left
        await granted(partial(node.take_snapshot, node.now() + allowed))
        reader = node.open_backup(is_incomplete=is_incomplete)
        backup = _Backup(reader, calls.limits.backup_chunk_bytes)
        first = cluster_pb2.SnapshotResponse(cut_off_ms=cut_off_ms, is_incomplete=is_incomplete)
        try:
            async for response in backup.parts(first):
                # A revocation ends the backup.
                calls.gateway.access_controller.check(context, context.requirement)
                async with asyncio.timeout(calls.limits.backup_stall_ms / 1000):
                    await send(response)
            if cut_off_ms is None:  # a backup taken without a quorum may be stale: do not count it
                self.last_sent_s = time.time()
        except TimeoutError:
            text = f"backup aborted: the client read nothing for {calls.limits.backup_stall_ms} ms"
            raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text) from None
        finally:
            backup.close()

    async def _cut_off_ms(self) -> int | None:
        """Return the time since this node last reached a quorum; None if the node is up to date."""
        node = self._node
        barrier = partial(node.read_barrier, node.now() + READ_S)
        if node.quorum_reachable() and await future_of(barrier) is None:
            return None
        return node.cut_off_ms()


class _Backup:
    """Reads a snapshot file on a worker thread, one chunk ahead of the chunk that is being sent."""

    def __init__(self, reader: BackupReader, part_bytes: int) -> None:
        self._reader = reader
        self._part_bytes = part_bytes
        self._reading: asyncio.Future[bytes] | None = None

    async def parts(
        self, response: cluster_pb2.SnapshotResponse
    ) -> AsyncIterator[cluster_pb2.SnapshotResponse]:
        """Yield the snapshot file in chunks. The first is `response`, with the file's metadata."""
        reader, offset = self._reader, 0
        response.index, response.revision = reader.index, reader.revision
        response.total_bytes = reader.total_bytes
        self._read_ahead(offset)
        while offset < reader.total_bytes:
            response.chunk = chunk = await self._next_chunk()
            if not chunk:
                raise _unreadable(f"the file is truncated at byte {offset} of {reader.total_bytes}")
            offset += len(chunk)
            if offset < reader.total_bytes:
                self._read_ahead(offset)
            yield response
            response = cluster_pb2.SnapshotResponse()

    def _read_ahead(self, offset: int) -> None:
        loop = asyncio.get_running_loop()
        self._reading = loop.run_in_executor(None, self._reader.read, offset, self._part_bytes)

    async def _next_chunk(self) -> bytes:
        assert self._reading is not None
        try:
            return await asyncio.shield(self._reading)  # a thread cannot be cancelled
        except OSError as error:
            raise _unreadable(str(error)) from error

    def close(self) -> None:
        """Close the file once the worker thread has finished any read in progress."""
        if self._reading is None:
            self._reader.close()
        elif self._reading.done():
            self._close_behind(self._reading)
        else:
            self._reading.add_done_callback(self._close_behind)

    def _close_behind(self, reading: "asyncio.Future[bytes]") -> None:
        reading.exception()  # stops asyncio from logging an unretrieved exception
        self._reader.close()


def _unreadable(why: str) -> CallError:
    text = f"the snapshot file cannot be read: {why}"
    return CallError(Reason.CORRUPT, Outcome.NOT_APPLIED, text)
