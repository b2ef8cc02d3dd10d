"""LeaseService: grant, renew, revoke and list leases."""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from functools import partial
from itertools import accumulate
from typing import Any

from kvraft.api.common.buffers import CALL_BYTES, Unanswered
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, require
from kvraft.api.common.requests import LINEARIZABLE, Unreadable, identified, least, page_limit
from kvraft.api.common.requirements import ANY_USER, Visibility
from kvraft.api.execution.calls import Calls, OpenStreams, Send
from kvraft.api.execution.executor import CommandCall, Execution, ReadCall, long_read
from kvraft.api.execution.long_responses import Building, LongResponse, Workspace
from kvraft.core.access import Owner
from kvraft.core.access_commands import Verb
from kvraft.core.commands import LeaseGrant, LeaseKeepAlive, LeaseRevoke, Outcome, Reason
from kvraft.core.machine import StateMachine
from kvraft.core.results import LeaseResult, Refused, Result, RevokeResult
from kvraft.core.validation import lease_id_refusal
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import lease_pb2

# -- One KeepAlive stream: requests are submitted as they arrive, and answered in order


Begin = Callable[[Any], CommandCall[Any]]
"""Converts a keepalive request into a call."""


class KeepAliveStream:
    """Serves one stream of lease keepalives, and limits the number of unanswered requests."""

    def __init__(
        self,
        calls: Calls,
        begin: Begin,
        response_type: type,
        context: RequestContext,
        send: Send[Any],
    ) -> None:
        self._calls = calls
        self._begin, self._response_type = begin, response_type
        self._context = context
        self._slots = asyncio.Semaphore(calls.limits.keepalives_in_flight)
        # This queue needs no size limit, because the semaphore limits the pending keepalives.
        self._asked: asyncio.Queue[Execution | CallError | None] = asyncio.Queue()
        self._was_answered = asyncio.Event()
        self._reader: asyncio.Task[None] | None = None
        self._unanswered = Unanswered(calls.buffers, send)

    async def run(self, requests: AsyncIterator[Any]) -> None:
        """Serve until the client closes the stream; raise CallError if a keepalive fails."""
        self._reader = reader = self._calls.spawn(partial(self._read, requests))
        try:
            while (item := await self._asked.get()) is not None:
                if isinstance(item, CallError):
                    raise item
                with closing(item):
                    response = await item.response(self._response_type)
                self._was_answered.set()
                await self._unanswered.send(response, lambda: CALL_BYTES * self._asked.qsize())
                self._slots.release()
            await reader  # propagates any exception of the reader task
        finally:
            reader.cancel()  # if the task has failed, this stops asyncio from logging it
            self._asked = asyncio.Queue()  # frees the keepalives without a garbage collection

    def stop(self, reason: CallError) -> None:
        """Stop reading requests. Answer the pending ones, then fail the stream with `reason`."""
        if self._reader is not None:
            self._reader.cancel()
        self._asked.put_nowait(reason)

    async def _read(self, requests: AsyncIterator[Any]) -> None:
        calls, context = self._calls, self._context
        is_stranger = calls.gateway.access_controller.would_refuse(context, ANY_USER)
        try:
            async for request in requests:
                if isinstance(request, Unreadable):
                    raise request.error()
                await self._slots.acquire()
                self._asked.put_nowait(calls.start(calls.step_of(context), self._begin(request)))
                del request  # an idle stream must not keep its last message
                self._unanswered.update()
                if is_stranger:  # each refusal costs a read barrier, and the first ends the stream
                    await self._was_answered.wait()
        except CallError as error:
            self._asked.put_nowait(error)
        finally:
            self._asked.put_nowait(None)


# -- The service


_NOBODY = Owner(0, "")


class LeaseService:
    def __init__(self, calls: Calls) -> None:
        self.calls, self._gateway = calls, calls.gateway
        self._limits = calls.requests
        self.streams = OpenStreams()

    def grant(self, request: lease_pb2.GrantRequest) -> CommandCall[lease_pb2.GrantResponse]:
        lease_id = request.lease_id if request.HasField("lease_id") else None
        command = LeaseGrant(request.ttl_ms, lease_id)
        return CommandCall(identified(command, request, self._limits), self._write_grant)

    def keep_alive(
        self, request: lease_pb2.KeepAliveRequest
    ) -> CommandCall[lease_pb2.KeepAliveResponse]:
        """Renew a lease. If the lease no longer exists, the response has no TTL."""
        lease_id = request.lease_id

        def write(response: lease_pb2.KeepAliveResponse, answer: Answer | RequestFailure) -> None:
            if isinstance(answer, Answer) and is_gone(answer.result):
                self._gateway.fill_header(response.header, answer.revision)
            else:
                response.ttl_ms = self.calls.result_of(response.header, answer, LeaseResult).ttl_ms
            response.lease_id = lease_id

        return CommandCall(LeaseKeepAlive(lease_id), write)

    def revoke(self, request: lease_pb2.RevokeRequest) -> CommandCall[lease_pb2.RevokeResponse]:
        command = LeaseRevoke(request.lease_id)
        return CommandCall(identified(command, request, self._limits), self._write_revoke)

    def describe(self, request: lease_pb2.DescribeRequest) -> ReadCall[lease_pb2.DescribeResponse]:
        """Return a lease with as many of its keys as fit into the response."""
        lease_id, visible = request.lease_id, Visibility()
        require(lease_id_refusal(lease_id, self._limits))

        def write(response: lease_pb2.DescribeResponse, machine: StateMachine) -> None:
            lease = machine.describe_lease(lease_id)
            if lease is None:
                text = f"there is no lease {lease_id}: it expired, was revoked, or never existed"
                raise CallError(Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED, text)
            self._gateway.fill_header(response.header, machine.revision)
            response.lease_id = lease.lease_id
            response.ttl_ms = lease.ttl_ms
            response.remaining_ms = lease.remaining_ms
            keys = lease.keys
            if visible.hides(Verb.READ):
                keys, response.header.filtered = tuple(filter(visible.sees_key, keys)), True
            sizes = list(accumulate(map(len, keys)))
            response.keys.extend(keys[: bisect_right(sizes, self.calls.limits.reply_bytes)])
            response.key_count = len(keys)
            if visible.sees_lease(machine, lease_id) and (owner := machine.lease_user(lease_id)):
                response.user, response.user_removed = owner.name, owner.is_removed

        return ReadCall(write, LINEARIZABLE, visible)

    def list(
        self, request: lease_pb2.LeaseServiceListRequest
    ) -> ReadCall[lease_pb2.LeaseServiceListResponse]:
        """List a page of leases. A user who may not see all keys gets only its own leases."""
        first, user, visible = least("after", request.after, 0), request.user, Visibility()
        limits = self.calls.limits
        limit = page_limit(request.limit, limits.lease_page)

        def build(space: Workspace) -> Building:
            response, after = lease_pb2.LeaseServiceListResponse(user=user), first
            while True:
                machine, is_filtered = space.machine, visible.hides(Verb.READ)
                skips = is_filtered or bool(user)
                step = limits.lease_page if skips else limit
                leases, response.more = machine.list_leases(after, step)
                self._gateway.fill_header(response.header, machine.revision)
                response.header.filtered |= is_filtered
                for lease in leases:
                    after = lease.lease_id
                    if is_filtered and not visible.sees_lease(machine, after):
                        continue
                    owner = machine.lease_user(after) or _NOBODY
                    if user and owner.name != user:
                        continue
                    if len(response.leases) == limit:
                        response.more = True
                        return response
                    response.leases.add(
                        lease_id=lease.lease_id,
                        ttl_ms=lease.ttl_ms,
                        remaining_ms=lease.remaining_ms,
                        keys=lease.key_count,
                        user=owner.name,
                        user_removed=owner.is_removed,
                    )
                if not (skips and response.more):
                    return response
                yield

        return long_read(LongResponse(build, limits), LINEARIZABLE, visible)

    def _write_grant(
        self, response: lease_pb2.GrantResponse, answer: Answer | RequestFailure
    ) -> None:
        result = self.calls.result_of(response.header, answer, LeaseResult)
        response.lease_id, response.ttl_ms = result.lease_id, result.ttl_ms

    def _write_revoke(
        self, response: lease_pb2.RevokeResponse, answer: Answer | RequestFailure
    ) -> None:
        response.deleted = self.calls.result_of(response.header, answer, RevokeResult).deleted

    async def KeepAlive(
        self,
        requests: AsyncIterator[lease_pb2.KeepAliveRequest],
        context: RequestContext,
        send: Send[Any],
    ) -> None:
        """Answer keepalives in order, until the client closes the stream or a keepalive fails."""
        response_type = lease_pb2.KeepAliveResponse
        stream = KeepAliveStream(self.calls, self.keep_alive, response_type, context, send)
        await self.streams.run(stream, requests)


def is_gone(result: Result) -> bool:
    """Return whether a command was rejected because its lease does not exist."""
    return isinstance(result, Refused) and result.reason is Reason.LEASE_NOT_FOUND
