"""LeaseService: grant, renew, revoke and list leases."""

from bisect import bisect_right
from collections.abc import AsyncIterator
from itertools import accumulate
from typing import Any

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, require
from kvraft.api.common.requests import LINEARIZABLE, identified, least, page_limit
from kvraft.api.common.requirements import Visibility
from kvraft.api.execution.calls import Calls, OpenStreams, Send, sending_all
from kvraft.api.execution.executor import CommandCall, ReadCall, long_read
from kvraft.api.execution.keepalives import KeepAliveMessages, KeepAliveStream
from kvraft.api.execution.long_responses import Building, LongResponse, Workspace
from kvraft.core.checks.field_checks import lease_id_refusal
from kvraft.core.format.access_commands import Verb
from kvraft.core.format.commands import LeaseGrant, LeaseRevoke, Outcome, Reason
from kvraft.core.format.results import LeaseResult, Refused, Result, RevokeResult
from kvraft.core.tables.access import Owner
from kvraft.core.view import StoreView
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import lease_pb2

_NO_OWNER = Owner(0, "")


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
        return self._keepalive_messages().call(request.lease_id)

    def revoke(self, request: lease_pb2.RevokeRequest) -> CommandCall[lease_pb2.RevokeResponse]:
        command = LeaseRevoke(request.lease_id)
        return CommandCall(identified(command, request, self._limits), self._write_revoke)

    def describe(self, request: lease_pb2.DescribeRequest) -> ReadCall[lease_pb2.DescribeResponse]:
        """Return a lease with as many of its keys as fit into the response."""
        lease_id, visible = request.lease_id, Visibility()
        require(lease_id_refusal(lease_id, self._limits))

        def write(response: lease_pb2.DescribeResponse, store: StoreView) -> None:
            lease = store.describe_lease(lease_id)
            if lease is None:
                text = f"there is no lease {lease_id}: it expired, was revoked, or never existed"
                raise CallError(Reason.LEASE_NOT_FOUND, Outcome.NOT_APPLIED, text)
            self._gateway.fill_header(response.header, store.revision)
            response.lease_id = lease.lease_id
            response.ttl_ms = lease.ttl_ms
            response.remaining_ms = lease.remaining_ms
            keys = lease.keys
            if visible.hides(Verb.READ):
                keys, response.header.filtered = tuple(filter(visible.sees_key, keys)), True
            sizes = list(accumulate(map(len, keys)))
            response.keys.extend(keys[: bisect_right(sizes, self.calls.limits.reply_bytes)])
            response.key_count = len(keys)
            if visible.sees_lease(store, lease_id) and (owner := store.lease_user(lease_id)):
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
                store, is_filtered = space.store, visible.hides(Verb.READ)
                skips = is_filtered or bool(user)
                step = limits.lease_page if skips else limit
                leases, response.more = store.list_leases(after, step)
                self._gateway.fill_header(response.header, store.revision)
                response.header.filtered |= is_filtered
                for lease in leases:
                    after = lease.lease_id
                    if is_filtered and not visible.sees_lease(store, after):
                        continue
                    owner = store.lease_user(after) or _NO_OWNER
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

    def _keepalive_messages(self) -> KeepAliveMessages:
        return KeepAliveMessages("lease_id", lease_pb2.KeepAliveResponse, self._write_keepalive)

    def _write_keepalive(
        self, lease_id: int, response: lease_pb2.KeepAliveResponse, answer: Answer | RequestFailure
    ) -> None:
        if isinstance(answer, Answer) and is_gone(answer.result):
            self._gateway.fill_header(response.header, answer.revision)
        else:
            response.ttl_ms = self.calls.result_of(response.header, answer, LeaseResult).ttl_ms
        response.lease_id = lease_id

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
        messages, send_all = self._keepalive_messages(), sending_all(requests, send)
        stream = KeepAliveStream(self.calls, messages, context, send_all)
        await self.streams.run(stream, requests)


def is_gone(result: Result) -> bool:
    """Return whether a command was rejected because its lease does not exist."""
    return isinstance(result, Refused) and result.reason is Reason.LEASE_NOT_FOUND
