"""The queues of keys behind etcd's locks and elections.

Each contender writes the key NAME/LEASE, and the contender with the oldest key is first. The Go
client's `concurrency` package follows the same recipe, so both kinds of users exclude each other.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, Final, NamedTuple

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, Status, StatusCode, status_error
from kvraft.api.etcd.errors import STOPPED, translate
from kvraft.api.etcd.gateway import HAS_LEADER_KEY, requires_leader
from kvraft.api.etcd.watch_events import next_message
from kvraft.api.execution.calls import Calls
from kvraft.core.format.commands import Reason
from kvraft.core.tables.keyspace import prefix_end
from kvraft.etcd import lease_pb2
from kvraft.etcd.header_pb2 import ResponseHeader
from kvraft.etcd.kv_pb2 import Compare, RangeRequest, TxnRequest
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft.replica.streams.watcher import Watcher

logger = logging.getLogger("kvraft")

DEFAULT_TTL_S: Final = 60
"""TTL of the lease that a contender gets if it names none, as in etcd."""

Call = Callable[[str, Any, RequestContext], Awaitable[Any]]
"""Calls another method of the etcd API, such as "KV/Txn", with a request."""


def recipe_error(text: str, reason: Reason = Reason.INVALID) -> CallError:
    """Return an error of the Go client's lock and election code, to which etcd gives no status
    code.
    """
    return status_error(Status(StatusCode.UNKNOWN, text), reason)


def if_created(key: bytes, revision: int) -> TxnRequest:
    """Return a transaction that succeeds while the key created at `revision` exists."""
    return TxnRequest(compare=[Compare(key=key, target=Compare.CREATE, create_revision=revision)])


def prefix_of(name: bytes) -> bytes:
    return name + b"/"


def oldest_key(name: bytes, *, keys_only: bool = False) -> RangeRequest:
    """Return the request for the first key of a queue."""
    return RangeRequest(
        key=prefix_of(name),
        range_end=prefix_end(prefix_of(name)),
        sort_target=RangeRequest.CREATE,
        sort_order=RangeRequest.ASCEND,
        limit=1,
        keys_only=keys_only,
    )


class Contender(NamedTuple):
    """A key in a queue."""

    key: bytes
    lease_id: int
    created: int
    """The revision that created the key, which decides its position."""
    header: ResponseHeader
    """The response header of this call's write. Its revision can differ from `created`, because an
    earlier call may have created the key.
    """
    is_first: bool
    """Whether the key was first when this call wrote it."""


class Queues:
    """Implements etcd's queueing algorithm for locks and elections on top of the KV and Lease
    services.
    """

    def __init__(self, calls: Calls, call: Call) -> None:
        self._gateway, self._limits = calls.gateway, calls.limits
        self._call = call
        self._departures: set[asyncio.Task[None]] = set()

    async def call(self, method: str, request: Any, context: RequestContext) -> Any:
        """Call an etcd method as one step of a lock or election call.

        The step has its own deadline, because the client's deadline could interrupt a write and
        leave its outcome unknown. As in etcd, a rejection keeps its text but loses its status code.
        """
        step = context._replace(received_at=self._gateway.now(), timeout=None)
        try:
            return await self._call(method, request, step)
        except CallError as error:
            status = translate(error)
            if status.code is StatusCode.UNAVAILABLE:
                raise
            raise recipe_error(status.message, error.reason) from None

    async def wait_until_first(
        self, context: RequestContext, name: bytes, lease_id: int, value: bytes = b""
    ) -> tuple[Contender, ResponseHeader | None]:
        """Join a queue and wait. If the call is cancelled or fails, leave the queue again.

        Return the contender, and the header of the state in which it was first. The header is None
        if the contender's key was deleted before that, for example with its lease.
        """
        joining = asyncio.create_task(self._join(context, name, lease_id, value))
        try:
            contender = await asyncio.shield(joining)
            if contender.is_first:
                return contender, contender.header
            if context.on_queued is not None:
                context.on_queued()
            return contender, await self._wait(context, name, contender)
        except BaseException:
            task = asyncio.create_task(self._leave(context, name, joining))
            self._departures.add(task)  # the event loop keeps only weak references to tasks
            task.add_done_callback(self._departures.discard)
            raise

    async def _join(
        self, context: RequestContext, name: bytes, lease_id: int, value: bytes
    ) -> Contender:
        """Write the contender's key. An existing key keeps its position, but is written again, so
        that an earlier call that is being cancelled does not delete it.
        """
        if not lease_id:
            grant = lease_pb2.LeaseGrantRequest(TTL=DEFAULT_TTL_S)
            lease_id = (await self.call("Lease/LeaseGrant", grant, context)).ID
        key, txn = b"%b%x" % (prefix_of(name), lease_id), TxnRequest()
        txn.success.add(request_put={"key": key, "value": value, "lease": lease_id})
        txn.success.add(request_range=RangeRequest(key=key, keys_only=True))
        txn.success.add(request_range=oldest_key(name, keys_only=True))
        response = await self.call("KV/Txn", txn, context)
        own, first = (each.response_range.kvs[0].create_revision for each in response.responses[1:])
        return Contender(key, lease_id, own, response.header, is_first=own == first)

    async def _wait(
        self, context: RequestContext, name: bytes, contender: Contender
    ) -> ResponseHeader | None:
        """Wait until the contender is first, and return the header of that state; None if its key
        was deleted. Only the contender's own key and its predecessor are watched, so that a release
        wakes a single waiter.
        """
        predecessor = oldest_key(name, keys_only=True)
        predecessor.sort_order = RangeRequest.DESCEND
        predecessor.max_create_revision = contender.created - 1
        txn = if_created(contender.key, contender.created)
        txn.success.add(request_range=predecessor)
        while (response := await self.call("KV/Txn", txn, context)).succeeded:
            header: ResponseHeader = response.header
            if not (found := response.responses[0].response_range.kvs):
                return header
            specs = [
                WatchSpec(Kind.KEY, key, no_puts=True) for key in (contender.key, found[0].key)
            ]
            await self.follow(context, specs, header.revision, _stop_at_first)
        return None

    async def _leave(
        self, context: RequestContext, name: bytes, joining: asyncio.Task[Contender]
    ) -> None:
        """Delete the key of a failed call, unless another call with the same lease may need it."""
        try:
            key, _, created, header, _ = await joining
        except CallError:
            return
        txn = TxnRequest()
        txn.compare.add(key=key, target=Compare.MOD, mod_revision=header.revision)
        if created == header.revision:
            deleting = txn.success
        else:  # once the key is first, the call that created it may have told its client so
            is_first = Compare(target=Compare.CREATE, result=Compare.GREATER)
            is_first.key, is_first.create_revision = prefix_of(name), created - 1
            is_first.range_end = oldest_key(name).range_end
            deleting = txn.success.add(request_txn={"compare": [is_first]}).request_txn.failure
        deleting.add(request_delete_range={"key": key})
        patient = context._replace(
            received_at=self._gateway.now(),
            timeout=self._limits.deadline_max_ms / 1000,
            metadata=[each for each in context.metadata if each[0] != HAS_LEADER_KEY],
        )
        try:
            await self._call("KV/Txn", txn, patient)
        except CallError as error:
            logger.info("a failed waiter's key stays until its lease ends: %s", error.message)

    async def follow(
        self,
        context: RequestContext,
        specs: list[WatchSpec],
        after: int,
        on_change: Callable[[Change], Awaitable[bool]],
    ) -> None:
        """Pass the events after a revision to `on_change`, until that returns True.

        Also return if events were compacted, in which case the caller must read the keys again.
        """
        news = asyncio.Event()
        watchers: list[Watcher] = []
        try:
            for spec in specs:
                own = replace(spec, needs_leader=requires_leader(context))
                watcher = await self._gateway.watch(
                    context, own, after + 1, progress_ms=None, notify=news.set
                )
                watchers.append(watcher)
            while True:
                for watcher in watchers:
                    if await self._deliver(watcher, on_change):
                        return
                await news.wait()
                news.clear()
        except CallError as error:
            if error.reason is Reason.SHUTTING_DOWN:
                raise status_error(STOPPED, error.reason) from None
            if error.reason is not Reason.COMPACTED:
                raise
        finally:
            for watcher in watchers:
                watcher.close()

    async def _deliver(
        self, watcher: Watcher, on_change: Callable[[Change], Awaitable[bool]]
    ) -> bool:
        """Pass a watch's pending events to `on_change`. Stop and return True as soon as `on_change`
        returns True.
        """
        scheduler = self._gateway.scheduler
        while (message := await next_message(watcher, scheduler)) is not None or watcher.is_behind:
            for change in () if message is None else message.changes:
                if await on_change(change):
                    return True
        if watcher.ended is not None:
            raise self._gateway.watch_error(watcher.ended)
        return False


async def _stop_at_first(_change: Change) -> bool:
    return True
