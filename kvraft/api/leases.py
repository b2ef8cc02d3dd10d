"""LeaseService: grants, renewals, ends and lists of leases."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import accumulate, takewhile
from typing import NamedTuple

from kvraft.api.calls import (
    Calls,
    CommandCall,
    Context,
    ReadCall,
    answer_by,
    answering,
    expect_reply,
    expect_result,
)
from kvraft.api.errors import CallError, abort, require, shutting_down
from kvraft.api.requests import identified, least, page_limit, require_readable
from kvraft.core.commands import LeaseGrant, LeaseKeepAlive, LeaseRevoke, Outcome, Reason
from kvraft.core.machine import StateMachine
from kvraft.core.results import LeaseResult, Refused, Result, RevokeResult
from kvraft.core.validation import lease_id_refusal
from kvraft.replica.outcomes import Answer, Denied
from kvraft.v1 import lease_pb2, lease_pb2_grpc

# -- One KeepAlive stream: requests are submitted as they arrive, and answered in order


class _Asked(NamedTuple):
    work: CommandCall[lease_pb2.KeepAliveResponse]
    answer: "asyncio.Future[Answer | Denied]"


Begin = Callable[[lease_pb2.KeepAliveRequest], CommandCall[lease_pb2.KeepAliveResponse]]


class KeepAliveStream:
    """Reads at most `keepalives_in_flight` requests ahead of the answers."""

    def __init__(self, calls: Calls, begin: Begin, context: Context) -> None:
        self._calls = calls
        self._begin = begin
        self._context = context
        self._slots = asyncio.Semaphore(calls.limits.keepalives_in_flight)
        # Bounded by the slots, except for at most three items that tell how it ended.
        self._asked: asyncio.Queue[_Asked | CallError | None] = asyncio.Queue()
        self._reader: asyncio.Task[None] | None = None

    async def run(self, requests: AsyncIterator[lease_pb2.KeepAliveRequest]) -> None:
        """Answer until the client ends the stream; CallError if no answer can be given."""
        self._reader = reader = asyncio.create_task(self._read(requests))
        try:
            while (item := await self._asked.get()) is not None:
                if isinstance(item, CallError):
                    raise item
                response = lease_pb2.KeepAliveResponse()
                item.work.write(response, await item.answer)
                await self._context.write(response)
                self._slots.release()
            await reader  # raises if a request could not be parsed
        finally:
            reader.cancel()  # if it has ended, its exception counts as retrieved

    def stop(self, reason: CallError) -> None:
        """Stop reading; end with `reason` once all that was read is answered."""
        if self._reader is not None:
            self._reader.cancel()
        self._asked.put_nowait(reason)

    async def _read(self, requests: AsyncIterator[lease_pb2.KeepAliveRequest]) -> None:
        try:
            async for request in requests:
                require_readable(request)
                await self._slots.acquire()
                self._asked.put_nowait(self._ask(request))
        except CallError as error:
            self._asked.put_nowait(error)
        finally:
            self._asked.put_nowait(None)

    def _ask(self, request: lease_pb2.KeepAliveRequest) -> _Asked:
        """Submit one request, with a deadline of its own: the stream may last for ever."""
        calls = self._calls
        work = self._begin(request)
        limits, left = calls.limits, self._context.time_remaining()
        deadline = answer_by(calls.node.now(), left, limits, longest_ms=limits.deadline_ms)
        return _Asked(work, calls.begin(work.command, deadline))


# -- The service


class LeaseService(lease_pb2_grpc.LeaseServiceServicer):
    """The servicer of `kvraft.v1.LeaseService`."""

    def __init__(self, calls: Calls) -> None:
        self.calls = calls
        self._limits = calls.requests
        self._streams: set[KeepAliveStream] = set()
        self._stopping: CallError | None = None

    def grant(self, request: lease_pb2.GrantRequest) -> CommandCall[lease_pb2.GrantResponse]:
        """Grant a lease."""
        lease_id = request.lease_id if request.HasField("lease_id") else None
        command = LeaseGrant(request.ttl_ms, lease_id)
        return CommandCall(identified(command, request, self._limits), self._write_grant)

    def keep_alive(
        self, request: lease_pb2.KeepAliveRequest
    ) -> CommandCall[lease_pb2.KeepAliveResponse]:
        """Renew a lease; that it no longer exists is an answer, no error."""
        lease_id = request.lease_id

        def write(response: lease_pb2.KeepAliveResponse, answer: Answer | Denied) -> None:
            if isinstance(answer, Answer) and _is_gone(answer.result):
                revision = answer.revision
            else:
                result, revision = expect_result(answer, LeaseResult)
                response.ttl_ms = result.ttl_ms
            response.lease_id = lease_id
            self.calls.fill_header(response.header, revision)

        return CommandCall(LeaseKeepAlive(lease_id), write)

    def revoke(self, request: lease_pb2.RevokeRequest) -> CommandCall[lease_pb2.RevokeResponse]:
        """End a lease and delete its keys."""
        command = LeaseRevoke(request.lease_id)
        return CommandCall(identified(command, request, self._limits), self._write_revoke)

    def describe(self, request: lease_pb2.DescribeRequest) -> ReadCall[lease_pb2.DescribeResponse]:
        """Return one lease with its keys, as many as fit into a reply."""
        lease_id = request.lease_id
        require(lease_id_refusal(lease_id, self._limits))

        def write(response: lease_pb2.DescribeResponse, machine: StateMachine) -> None:
            lease = machine.describe_lease(lease_id)
            if lease is None:
                text = f"there is no lease {lease_id}: it expired, was revoked, or never was"
                raise CallError(Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED, text)
            self.calls.fill_header(response.header, machine.revision)
            response.lease_id = lease.lease_id
            response.ttl_ms = lease.ttl_ms
            response.remaining_ms = lease.remaining_ms
            response.keys.extend(keys_within(lease.keys, self.calls.limits.reply_bytes))
            response.key_count = len(lease.keys)

        return ReadCall(write)

    def list(
        self, request: lease_pb2.LeaseServiceListRequest
    ) -> ReadCall[lease_pb2.LeaseServiceListResponse]:
        """List leases by id, a page at a time."""
        after = least("after", request.after, 0)
        limit = page_limit(request.limit, self.calls.limits.lease_page)

        def write(response: lease_pb2.LeaseServiceListResponse, machine: StateMachine) -> None:
            leases, response.more = machine.list_leases(after, limit)
            self.calls.fill_header(response.header, machine.revision)
            for lease in leases:
                response.leases.add(
                    lease_id=lease.lease_id,
                    ttl_ms=lease.ttl_ms,
                    remaining_ms=lease.remaining_ms,
                    keys=lease.key_count,
                )

        return ReadCall(write)

    def _write_grant(self, response: lease_pb2.GrantResponse, answer: Answer | Denied) -> None:
        reply = expect_reply(answer, LeaseResult)
        if reply.result is not None:
            response.lease_id, response.ttl_ms = reply.result.lease_id, reply.result.ttl_ms
        self.calls.fill_reply_header(response.header, reply)

    def _write_revoke(self, response: lease_pb2.RevokeResponse, answer: Answer | Denied) -> None:
        reply = expect_reply(answer, RevokeResult)
        if reply.result is not None:
            response.deleted = reply.result.deleted
        self.calls.fill_reply_header(response.header, reply)

    Grant = answering(grant, lease_pb2.GrantResponse)
    Revoke = answering(revoke, lease_pb2.RevokeResponse)
    Describe = answering(describe, lease_pb2.DescribeResponse)
    List = answering(list, lease_pb2.LeaseServiceListResponse)  # noqa: A003 - the method above

    async def KeepAlive(
        self, requests: AsyncIterator[lease_pb2.KeepAliveRequest], context: Context
    ) -> None:
        """Answer each request in order, until the client ends the stream or the quorum is lost."""
        stream = KeepAliveStream(self.calls, self.keep_alive, context)
        self._streams.add(stream)
        try:
            if self._stopping is not None:
                raise self._stopping
            await stream.run(requests)
        except CallError as error:
            await abort(context, error, self.calls.node.endpoints())
        finally:
            self._streams.discard(stream)

    def stop(self) -> None:
        """End the open streams; their clients are told where to go."""
        node = self.calls.node
        self._stopping = reason = shutting_down(node.name, node.leader)
        for stream in self._streams:
            stream.stop(reason)


def _is_gone(result: Result) -> bool:
    return isinstance(result, Refused) and result.reason is Reason.LEASE_NOT_FOUND


def keys_within(keys: Sequence[bytes], size: int) -> list[bytes]:
    """Return the first of `keys` that fit into `size` bytes together."""
    fitting = takewhile(
        lambda pair: pair[1] <= size, zip(keys, accumulate(map(len, keys)), strict=True)
    )
    return [key for key, _ in fitting]
