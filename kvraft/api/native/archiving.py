"""Serves the committed log to archivers, and remembers what they have stored."""

import asyncio
import zlib
from collections import deque
from contextlib import suppress
from typing import Final

from kvraft.api.access.audit import OK, Event
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.execution.calls import Calls
from kvraft.consensus.interface import EntriesGoneError
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.encoding import entry_unix_ms
from kvraft.replica.interface import Node
from kvraft.scheduling.scheduler import Priority
from kvraft.v1.cluster_pb2 import ReadLogRequest, ReadLogResponse

DISK_POLL_S: Final = 0.002
"""Polling interval for entries that are being read from the disk."""
KNOWN_ARCHIVERS: Final = 64
"""Number of connections whose first read is remembered, so that the audit log omits later ones."""
ENTRY_FRAME_BYTES: Final = 5
"""The most that protobuf adds to an entry."""


class Archiving:
    def __init__(self, calls: Calls, node: Node) -> None:
        self._calls, self._node = calls, node
        self._known: deque[tuple[str | None, str, int]] = deque(maxlen=KNOWN_ARCHIVERS)
        self._open = 0
        self.archived_s = self.gap_s = 0.0
        """The newest Unix times that archivers have reported for their state and their last gap."""

    async def read_log(self, request: ReadLogRequest, context: RequestContext) -> ReadLogResponse:
        """Return the next committed entries; raise CallError on failure."""
        if self._open >= (limit := self._calls.limits.log_reads):
            text = f"too many archivers are reading the log (limit {limit})"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
        self._audit(request, context)
        self._open += 1
        try:
            response = await self._page(request, context)
        finally:
            self._open -= 1
        self._calls.gateway.access_controller.check(context, context.requirement)
        return response

    def _audit(self, request: ReadLogRequest, context: RequestContext) -> None:
        controller = self._calls.gateway.access_controller
        user = controller.user(context)
        if (archiver := (user, context.caller, request.archiver_id)) not in self._known:
            self._known.append(archiver)
            controller.audit.record(
                Event.ARCHIVE,
                OK,
                user=user,
                address=context.caller,
                method=context.method,
                index=request.after_index,
            )

    async def _page(self, request: ReadLogRequest, context: RequestContext) -> ReadLogResponse:
        node, store = self._node, self._node.store
        began_ms = node.unix_ms()  # the barrier covers every write acknowledged before now
        await self._calls.view(context, lambda _: None)
        while node.is_applying:  # the index and the revision belong together only between entries
            await self._calls.gateway.scheduler.next_slice(Priority.BULK)
        last, after = store.index, request.after_index
        response = ReadLogResponse(
            after_index=last, is_complete=True, unix_ms=max(began_ms, store.entry_unix_ms)
        )
        self._calls.gateway.fill_header(response.header, store.revision)
        if request.cluster_id != store.cluster_id or after <= 0:
            return response
        if after > last or await self._differs(request, context):
            response.is_diverged = True
            return response
        self.archived_s = max(self.archived_s, min(request.archived_unix_ms, began_ms) / 1000)
        self.gap_s = max(self.gap_s, min(request.gap_unix_ms, began_ms) / 1000)
        with suppress(EntriesGoneError):
            entries = await self._entries(after + 1, last, context)
            response.after_index = after
            response.entries.extend(entries)
            if after + len(entries) < last:
                response.is_complete = False
                response.unix_ms = next(filter(None, map(entry_unix_ms, reversed(entries))), 0)
        return response

    async def _differs(self, request: ReadLogRequest, context: RequestContext) -> bool:
        """Return whether this node has another entry in place of the archiver's last one."""
        if request.HasField("after_checksum"):
            with suppress(EntriesGoneError):
                (entry,) = await self._entries(request.after_index, request.after_index, context)
                return zlib.crc32(entry) != request.after_checksum
        return False

    async def _entries(self, first: int, last: int, context: RequestContext) -> list[bytes]:
        """Return a page of the entries from `first` to `last`, or raise EntriesGoneError."""
        gateway, limits = self._calls.gateway, self._calls.limits
        reader, deadline, room = self._node.log_reader(), context.deadline(limits), limits.log_bytes
        entries: list[bytes] = []
        while first + len(entries) <= last:
            more = reader.read(first + len(entries), last)
            for entry in more:
                room -= len(entry) + ENTRY_FRAME_BYTES
                if room < 0 and entries:
                    return entries
                entries.append(entry)
            if more:
                await gateway.scheduler.pause()  # as bulk work, it would wait behind a base
            elif gateway.now() < deadline:
                await asyncio.sleep(DISK_POLL_S)
            elif entries:
                break
            else:
                text = f"the deadline passed while {self._node.name} read its log from the disk"
                raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text)
        return entries
