"""etcd's Lease service.

Both APIs share one set of leases, so this service also renews, describes and revokes the leases of
kvraft's own API. Only the list leaves some out: those that implement the TTL of a single key.
"""

from bisect import bisect_left
from collections.abc import AsyncIterator
from functools import partial
from itertools import accumulate
from typing import Any, Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, invalid, refused_error
from kvraft.api.common.requests import LINEARIZABLE
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.permissions import lease_denial, sees_all_keys
from kvraft.api.etcd.results import result_of
from kvraft.api.execution.calls import Calls, OpenStreams, Send, sending_all
from kvraft.api.execution.executor import CommandCall, ReadCall, long_read
from kvraft.api.execution.keepalives import KeepAliveMessages, KeepAliveStream
from kvraft.api.execution.long_responses import Building, LongResponse, Workspace
from kvraft.api.native.leases import is_gone
from kvraft.core.checks.rights import AccessDenial, Rights
from kvraft.core.format.commands import LeaseRevoke, Outcome, Reason
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.core.format.limits import ETCD_TTL_MAX_MS
from kvraft.core.format.results import LeaseDescription, LeaseResult, Result, RevokeResult
from kvraft.core.tables.leases import lease_not_found
from kvraft.core.view import StoreView
from kvraft.etcd import lease_pb2
from kvraft.etcd.header_pb2 import ResponseHeader
from kvraft.replica.outcomes import Answer, RequestFailure

TTL_MIN_S: Final = 2
"""A shorter TTL is raised to this one, as in etcd with its default election timeout."""
CHECKED_KEYS: Final = 2_000
"""One step of listing the leases ends once it has checked the caller's read permission on this many
keys.
"""


class LeaseService:
    def __init__(self, calls: Calls, headers: Headers) -> None:
        self._calls, self._headers = calls, headers
        self.streams = OpenStreams()

    def grant(
        self, request: lease_pb2.LeaseGrantRequest
    ) -> CommandCall[lease_pb2.LeaseGrantResponse]:
        if request.TTL * 1000 > ETCD_TTL_MAX_MS:
            text = f"TTL: must be at most {ETCD_TTL_MAX_MS // 1000} seconds, got {request.TTL}"
            raise CallError(Reason.TTL_OUT_OF_RANGE, Outcome.NOT_APPLIED, text)
        if request.ID < 0:
            raise invalid(f"ID: must be positive, or 0 to let the store choose, got {request.ID}")
        least_s = max(TTL_MIN_S, -(-self._calls.gateway.apply_limits.ttl_min_ms // 1000))
        command = EtcdLeaseGrant(max(request.TTL, least_s) * 1000, request.ID or None)
        return CommandCall(command, self._write_grant)

    def revoke(
        self, request: lease_pb2.LeaseRevokeRequest
    ) -> CommandCall[lease_pb2.LeaseRevokeResponse]:
        if request.ID <= 0:
            raise refused_error(lease_not_found(request.ID))
        return CommandCall(LeaseRevoke(request.ID), self._write_revoke)

    def time_to_live(
        self, request: lease_pb2.LeaseTimeToLiveRequest
    ) -> ReadCall[lease_pb2.LeaseTimeToLiveResponse]:
        """Describe a lease. If the lease does not exist, the response has the TTL -1."""
        lease_id, with_keys = request.ID, request.keys

        def write(response: lease_pb2.LeaseTimeToLiveResponse, store: StoreView) -> None:
            self._headers.fill(response.header, store.revision)
            response.ID, response.TTL = lease_id, -1
            if (lease := _describe(store, lease_id, with_keys=with_keys)) is not None:
                left_ms = lease.remaining_ms - self._calls.gateway.since_applied_ms()
                # Some time has always passed, and etcd rounds down.
                response.TTL = max(0, (left_ms - 1) // 1000)
                response.grantedTTL = _seconds(lease.ttl_ms)
                response.keys.extend(lease.keys)

        requirement = partial(lease_denial, lease_id) if with_keys else ANY_USER
        return ReadCall(write, LINEARIZABLE, requirement)

    def leases(self, _: lease_pb2.LeaseLeasesRequest) -> ReadCall[lease_pb2.LeaseLeasesResponse]:
        """List the granted leases in the order in which they expire.

        As in etcd, the caller must be allowed to read the keys of all leases.
        """
        after, size = 0, self._calls.limits.lease_page

        def requirement(store: StoreView, rights: Rights) -> AccessDenial | None:
            """Check that the caller may see the keys of the next page of leases. Shorten the page
            to bound the number of keys checked in one step.
            """
            nonlocal size
            if sees_all_keys(rights):
                return None
            page, _more = store.list_leases(after, self._calls.limits.lease_page)
            counts = list(accumulate(each.key_count for each in page))
            size = bisect_left(counts, CHECKED_KEYS, hi=max(len(page) - 1, 0)) + 1
            listed = (
                it.lease_id for it in page[:size] if not store.leases.is_implicit(it.lease_id)
            )
            return next(filter(None, (lease_denial(it, store, rights) for it in listed)), None)

        def build(space: Workspace) -> Building:
            nonlocal after
            deadlines: dict[int, int] = {}
            store = space.store
            while True:
                page, more = store.list_leases(after, size)
                for lease in page:
                    after = lease.lease_id
                    if not store.leases.is_implicit(lease.lease_id):
                        deadlines[lease.lease_id] = store.cluster_time_ms + lease.remaining_ms
                if not more:
                    break
                yield
                store = space.get_state()  # checks the next page
            response = lease_pb2.LeaseLeasesResponse()
            self._headers.fill(response.header, store.revision)
            for lease_id in sorted(deadlines, key=deadlines.__getitem__):
                response.leases.add(ID=lease_id)
            return response

        return long_read(LongResponse(build, self._calls.limits), LINEARIZABLE, requirement)

    def _write_grant(
        self, response: lease_pb2.LeaseGrantResponse, answer: Answer | RequestFailure
    ) -> None:
        lease = self._result_of(response.header, answer, LeaseResult)
        response.ID, response.TTL = lease.lease_id, _seconds(lease.ttl_ms)

    def _write_keepalive(
        self,
        lease_id: int,
        response: lease_pb2.LeaseKeepAliveResponse,
        answer: Answer | RequestFailure,
    ) -> None:
        """Report a renewal. If the lease does not exist, the response has the TTL 0."""
        response.ID = lease_id
        if isinstance(answer, Answer) and (lease_id <= 0 or is_gone(answer.result)):
            self._headers.fill(response.header, answer.revision)
        else:
            response.TTL = _seconds(self._result_of(response.header, answer, LeaseResult).ttl_ms)

    def _write_revoke(
        self, response: lease_pb2.LeaseRevokeResponse, answer: Answer | RequestFailure
    ) -> None:
        self._result_of(response.header, answer, RevokeResult)

    def _result_of[R: Result](
        self, header: ResponseHeader, answer: Answer | RequestFailure, kind: type[R]
    ) -> R:
        """Return a command's result and fill the response header. Raise CallError on failure."""
        if isinstance(answer, Answer):
            self._headers.fill(header, answer.revision)
        return result_of(answer, kind)

    async def LeaseKeepAlive(
        self,
        requests: AsyncIterator[lease_pb2.LeaseKeepAliveRequest],
        context: RequestContext,
        send: Send[Any],
    ) -> None:
        """Answer keepalives in order, until the client closes the stream or a keepalive fails."""
        messages = KeepAliveMessages("ID", lease_pb2.LeaseKeepAliveResponse, self._write_keepalive)
        stream = KeepAliveStream(self._calls, messages, context, sending_all(requests, send))
        await self.streams.run(stream, requests)


def _seconds(ttl_ms: int) -> int:
    """Round a TTL down, so that clients renew in time, but not to 0, which means "not found"."""
    return max(1, ttl_ms // 1000)


def _describe(store: StoreView, lease_id: int, *, with_keys: bool) -> LeaseDescription | None:
    if with_keys or lease_id not in store.leases:
        return store.describe_lease(lease_id)
    return store.list_leases(lease_id - 1, 1)[0][0]  # this avoids sorting the lease's keys
