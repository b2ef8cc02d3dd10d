"""Backups: streams a frozen view of the state to a client."""

import asyncio
import time
from contextlib import aclosing, closing
from functools import partial
from typing import Any

from kvraft.api.access.audit import OK, Event, outcome_of
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, failure_error
from kvraft.api.common.requests import ReadOptions, is_serializable
from kvraft.api.execution.calls import Calls, Send
from kvraft.api.execution.gateway import future_of
from kvraft.api.monitoring.health import READ_S
from kvraft.backup_stream import BackupStream
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.backup_views import BackupAbortedError, BackupView
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import RequestFailure
from kvraft.scheduling.scheduler import Priority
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
        """Stream a backup of the current state; raise CallError on failure."""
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
                Event.BACKUP,
                outcome,
                user=user,
                address=context.caller,
                method=context.method,
                with_history=request.with_history or None,
            )

    async def _stream(
        self, request: cluster_pb2.SnapshotRequest, context: RequestContext, send: Send[Any]
    ) -> None:
        """Stream the file. Backups are exempt from the maximum request deadline."""
        calls, node = self._calls, self._node
        limit = calls.limits.backups
        if self.open > limit:
            text = f"too many backups are in progress (limit {limit})"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
        options = ReadOptions(is_serializable(request.consistency))
        cut_off_ms = await self._cut_off_ms() if options.serializable else None
        # A lagging follower must catch up before it freezes its state.
        is_rescue = options.serializable and context.credential.is_recovery
        is_incomplete = is_rescue and not node.serving.has_caught_up
        if not is_incomplete:
            await calls.view(context, lambda _: None, options)
        elif not node.store.cluster_id:
            text = f"{node.name} has no data to back up, because it has not joined a cluster yet"
            raise CallError(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text)
        first = cluster_pb2.SnapshotResponse(
            cut_off_ms=cut_off_ms, is_incomplete=is_incomplete, has_history=request.with_history
        )
        try:
            with closing(await self._open_view(with_history=first.has_history)) as view:
                await self._send_file(view, first, context, send)
        except BackupAbortedError as aborted:
            raise failure_error(aborted.failure) from None
        except TimeoutError:
            text = f"backup aborted: the client read nothing for {calls.limits.backup_stall_ms} ms"
            raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text) from None
        # A backup without a quorum may be stale, and an archive's base would hide a stopped job.
        if cut_off_ms is None and not request.with_history:
            self.last_sent_s = time.time()

    async def _open_view(self, *, with_history: bool) -> BackupView:
        while (view := self._node.open_backup(with_history=with_history)) is None:
            await self._calls.gateway.scheduler.next_slice(Priority.BULK)
        if isinstance(view, RequestFailure):
            raise failure_error(view)
        return view

    async def _send_file(
        self,
        view: BackupView,
        response: cluster_pb2.SnapshotResponse,
        context: RequestContext,
        send: Send[Any],
    ) -> None:
        """Send the file in chunks. The first message is `response`, with the file's metadata."""
        gateway, limits = self._calls.gateway, self._calls.limits
        store = self._node.store
        stream = BackupStream(
            view,
            gateway.scheduler,
            cluster_id=store.cluster_id,
            # The leader's clock, which dates the writes, can be ahead of this node's.
            unix_ms=max(self._node.unix_ms() - response.cut_off_ms, store.entry_unix_ms),
            has_history=response.has_history,
            is_incomplete=response.is_incomplete,
        )
        response.index, response.revision = view.index, view.revision
        if not response.has_history:  # measuring would encode the history a second time
            response.total_bytes = await stream.measure()
        async with aclosing(stream.chunks(limits.backup_chunk_bytes)) as chunks:
            async for chunk in chunks:
                # A revocation ends the backup.
                gateway.access_controller.check(context, context.requirement)
                response.chunk = chunk
                async with asyncio.timeout(limits.backup_stall_ms / 1000):
                    await send(response)
                response = cluster_pb2.SnapshotResponse()

    async def _cut_off_ms(self) -> int | None:
        """Return the time since this node last reached a quorum; None if the node is up to date."""
        node = self._node
        barrier = partial(node.read_barrier, node.now() + READ_S)
        if node.quorum_reachable() and await future_of(barrier) is None:
            return None
        return node.cut_off_ms()
