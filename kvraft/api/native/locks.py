"""LockService: acquire, release and inspect locks."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Any, Final, cast

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, require
from kvraft.api.common.requests import (
    LINEARIZABLE,
    identified,
    no_choice,
    page_limit,
    require_understood,
)
from kvraft.api.common.requirements import Visibility
from kvraft.api.execution.calls import Calls, Send
from kvraft.api.execution.executor import AcquireCall, CommandCall, ReadCall
from kvraft.api.native.heartbeats import Heartbeats
from kvraft.api.native.keys import fill_entry
from kvraft.core.checks.field_checks import name_refusal, not_within, too_large, too_many
from kvraft.core.checks.rights import AccessDenial, Rights, lacks
from kvraft.core.checks.validation import fence_refusal
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import (
    Acquire,
    Confirm,
    Fence,
    LeaseKeepAlive,
    LockMode,
    Outcome,
    Reason,
    Release,
)
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import (
    AcquireResult,
    Ending,
    LeaseResult,
    LockDescription,
    LockRequestDescription,
    LockRequestState,
    ReleaseResult,
)
from kvraft.core.format.turns import TURN_MS
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import all_of
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.streams.locks import Waiter
from kvraft.v1 import lock_pb2
from kvraft.v1.kv_messages_pb2 import ResponseHeader

# -- Converting requests and results


MODES: Final = {
    lock_pb2.LOCK_MODE_UNSPECIFIED: LockMode.EXCLUSIVE,
    **{each.value: each for each in LockMode},
}
ENDINGS: Final = {
    Ending.RELEASED: lock_pb2.ACQUISITION_END_RELEASED,
    Ending.TIMED_OUT: lock_pb2.ACQUISITION_END_TIMED_OUT,
    Ending.UNATTENDED: lock_pb2.ACQUISITION_END_UNATTENDED,
    Ending.LEASE_EXPIRED: lock_pb2.ACQUISITION_END_LEASE_EXPIRED,
    Ending.LEASE_REVOKED: lock_pb2.ACQUISITION_END_LEASE_REVOKED,
}


def acquire_command(request: lock_pb2.AcquireRequest, limits: RequestLimits) -> Acquire:
    """Convert a request into an Acquire command with sorted lock names, or raise CallError."""
    require_understood(request.must_understand)
    require(not_within("names", len(request.names), limits.acquired_locks))
    mode = MODES.get(request.mode)
    if mode is None:
        raise no_choice("mode", lock_pb2.LockMode.DESCRIPTOR, request.mode)
    has, carrier = request.HasField, request.WhichOneof("carrier")
    return Acquire(
        request.key,
        tuple(sorted(request.names)),
        mode,
        request.capacity if mode is LockMode.COUNTED else request.capacity or 1,
        request.lease_id if carrier == "lease_id" else None,
        request.ttl_ms if carrier == "ttl_ms" else None,
        request.owner,
        request.wait_ms if has("wait_ms") else None,
        request.max_hold_ms if has("max_hold_ms") else None,
    )


def release_command(request: lock_pb2.ReleaseRequest) -> Release:
    by = request.WhichOneof("acquisition")
    return Release(
        request.key if by == "key" else None,
        Fence(request.fence.lock, request.fence.token) if by == "fence" else None,
        request.end_lease,
        of_turn=request.of_turn,
    )


def fill_acquisition(
    response: lock_pb2.AcquireResponse, result: AcquireResult, attach_ms: int
) -> None:
    """Copy the state of a lock request (queued, granted or finished) into a response."""
    match result.standing:
        case LockRequestState.QUEUED:
            queued = response.queued
            queued.place, queued.position = result.place, result.position
            queued.holders.extend(result.holders)
            queued.lease_id = result.lease_id
        case LockRequestState.GRANTED:
            granted = response.granted
            granted.place, granted.lease_id = result.place, result.lease_id
            granted.attach_ms = attach_ms
            for fence in result.fences:
                granted.fences.add(lock=fence.lock, token=fence.token)
        case LockRequestState.ENDED:
            assert result.ending is not None, "a finished lock request has a cause"
            response.ended = ENDINGS[result.ending]


def fill_lock(into: lock_pb2.LockDescription, lock: LockDescription, now_ms: int) -> None:
    """Copy a lock's holders and waiters into a response. `now_ms` is the current cluster time."""
    into.name, into.capacity = lock.name, lock.capacity
    into.holder_count, into.waiter_count = lock.holder_count, lock.waiter_count
    for places, described in ((into.holders, lock.holders), (into.waiters, lock.waiters)):
        for each in described:
            fill_lock_request(places.add(), each, now_ms)


def fill_lock_request(into: lock_pb2.Place, place: LockRequestDescription, now_ms: int) -> None:
    into.place, into.owner, into.lease_id = place.place, place.owner, place.lease_id
    into.mode = cast("lock_pb2.LockMode", place.mode)  # both enums use the same numbers
    into.token = place.token
    into.age_ms = now_ms - place.since_ms
    if place.max_hold_ms is not None:
        into.max_hold_ms = place.max_hold_ms


# -- Access control


SCAN_LOCKS: Final = 8
"""A listing that is filtered by the caller's permissions reads this many locks at a time, which
bounds its work for each permitted range.
"""


def _may_describe(name: bytes, _store: StoreView, rights: Rights) -> AccessDenial | None:
    """Allow describing a lock if the caller may see it in the list of locks, because the
    description reveals no more than the list does.
    """
    return None if rights.sees_lock(name) else lacks(rights, Grant.of_key(Verb.LOCK, name))


def _visible_locks(
    store: StoreView, rights: Rights, after: bytes | None, prefix: bytes
) -> Iterator[LockDescription]:
    """Yield the locks that a user may see, in order. Hidden ranges are skipped without a scan."""
    grants = [each for each in rights.grants() if each.verb in (Verb.SEE, Verb.LOCK)]
    cursor = after or b""
    for _, start, end in sorted(grants, key=lambda each: each.start):
        if start > cursor:
            first, _ = store.locks.page(None, start, 1)
            yield from (each for each in first if each.name == start and start.startswith(prefix))
            cursor = start
        more = True
        while more:
            page, more = store.locks.page(cursor, prefix, SCAN_LOCKS)
            inside = [each for each in page if end is None or each.name < end]
            yield from inside
            cursor = inside[-1].name if inside else cursor
            more &= len(inside) == len(page)


# -- The service


class LockService:
    def __init__(self, calls: Calls, heartbeats: Heartbeats) -> None:
        self._heartbeats = heartbeats
        self.calls, self._gateway = calls, calls.gateway
        self._limits = calls.requests

    def acquire(self, request: lock_pb2.AcquireRequest) -> AcquireCall[lock_pb2.AcquireResponse]:
        command = acquire_command(request, self._limits)
        if not request.reads:
            return AcquireCall(command, self._write_state)
        require(too_many("reads", len(request.reads), self.calls.limits.grant_keys))
        for key in (keys := tuple(request.reads)):
            require(name_refusal("reads", key, self._limits.key_bytes))
        require(too_large("reads", sum(map(len, keys)), self.calls.limits.grant_key_bytes))
        return AcquireCall(command, partial(self._write_state_and_entries, keys))

    def confirm(self, request: lock_pb2.ConfirmRequest) -> CommandCall[lock_pb2.ConfirmResponse]:
        """Record that the client knows that its lock request was granted."""
        return CommandCall(Confirm(request.key), self._write_confirm)

    def release(self, request: lock_pb2.ReleaseRequest) -> CommandCall[lock_pb2.ReleaseResponse]:
        """Release the locks of a lock request, or cancel the request if it is still queued."""
        command = identified(release_command(request), request, self._limits)
        return CommandCall(command, self._write_release)

    def check_fence(
        self, request: lock_pb2.CheckFenceRequest
    ) -> ReadCall[lock_pb2.CheckFenceResponse]:
        """Return whether a fencing token belongs to a current holder of the lock."""
        fence = Fence(request.fence.lock, request.fence.token)
        require(fence_refusal("fence", fence, self._limits))

        def write(response: lock_pb2.CheckFenceResponse, store: StoreView) -> None:
            self._gateway.fill_header(response.header, store.revision)
            response.held = store.locks.holds(fence.lock, fence.token)

        return ReadCall(write, LINEARIZABLE, partial(_may_describe, fence.lock))

    def describe(
        self, request: lock_pb2.LockServiceDescribeRequest
    ) -> ReadCall[lock_pb2.LockServiceDescribeResponse]:
        name = request.name
        require(name_refusal("name", name, self._limits.lock_name_bytes))

        def write(response: lock_pb2.LockServiceDescribeResponse, store: StoreView) -> None:
            self._gateway.fill_header(response.header, store.revision)
            found = store.locks.describe(name, self.calls.limits.lock_places)
            if found is not None:
                fill_lock(response.lock, found, store.cluster_time_ms)

        return ReadCall(write, LINEARIZABLE, partial(_may_describe, name))

    def list(
        self, request: lock_pb2.LockServiceListRequest
    ) -> ReadCall[lock_pb2.LockServiceListResponse]:
        prefix, after = request.prefix, request.after if request.HasField("after") else None
        most = self._limits.key_bytes
        require(
            too_large("prefix", len(prefix), most) or too_large("after", len(after or b""), most)
        )
        limit = page_limit(request.limit, self.calls.limits.lock_page)
        visible = Visibility()

        def write(response: lock_pb2.LockServiceListResponse, store: StoreView) -> None:
            self._gateway.fill_header(response.header, store.revision)
            if request.turns:
                keys = [
                    *islice(
                        filter(visible.sees_key, store.locks.turn_keys(after, prefix)), limit + 1
                    )
                ]
                response.more, response.header.filtered = (
                    len(keys) > limit,
                    visible.hides(Verb.READ),
                )
                found = [*map(store.locks.describe_turns, keys[:limit])]
            elif visible.rights is not None and visible.hides(Verb.LOCK):
                found = [*islice(_visible_locks(store, visible.rights, after, prefix), limit + 1)]
                response.more, response.header.filtered = len(found) > limit, True
                del found[limit:]
            else:
                found, response.more = store.locks.page(after, prefix, limit)
            for each in found:
                fill_lock(response.locks.add(), each, store.cluster_time_ms)

        return ReadCall(write, LINEARIZABLE, visible)

    def _write_state(
        self, response: lock_pb2.AcquireResponse, waiter: Waiter, _context: RequestContext
    ) -> bool:
        if waiter.ended is not None:
            self.calls.result_of(response.header, waiter.ended, AcquireResult)  # raises CallError
        acquisition = waiter.take()
        assert acquisition is not None, "a response is written only after a change"
        gateway = self._gateway
        gateway.fill_header(response.header, max(waiter.revision, gateway.revision))
        fill_acquisition(response, acquisition, gateway.apply_limits.attach_ms)
        if waiter.command.mode is LockMode.TURN and response.HasField("granted"):
            response.granted.attach_ms = TURN_MS
            response.granted.has_rival = gateway.has_rival(waiter.command.names[0])
        is_last = acquisition.standing is not LockRequestState.QUEUED
        if is_last:
            # Mark the result as delivered now: the client may get it even if the send fails.
            waiter.finish()
        return is_last

    def _write_state_and_entries(
        self,
        keys: tuple[bytes, ...],
        response: lock_pb2.AcquireResponse,
        waiter: Waiter,
        context: RequestContext,
    ) -> bool:
        is_last = self._write_state(response, waiter, context)
        if response.HasField("granted"):
            self._add_entries(response.granted, keys, waiter, context)
        return is_last

    def _add_entries(
        self,
        into: lock_pb2.Granted,
        keys: tuple[bytes, ...],
        waiter: Waiter,
        context: RequestContext,
    ) -> None:
        """Add the entries of `keys` to a grant, unless the holder must read them itself.

        A node learns of a grant either by applying it, or from the result of the stream's own
        `Acquire`, which a follower can receive early. So once the node has applied that command,
        its state includes the grant, and is as fresh as a read barrier at the grant would make it.
        """
        requirement = all_of([Grant.of_key(Verb.READ, key) for key in keys])
        store = self._gateway.peek(context, requirement, waiter.index)
        if store is None:
            return
        entries = [store.keys.entry(key) for key in keys]
        size = sum([len(each.key) + len(each.value) for each in entries if each is not None])
        if size <= self.calls.limits.grant_bytes:
            for each in entries:
                result = into.results.add()
                if each is not None:
                    fill_entry(result.entry, each)

    def _write_confirm(
        self, response: lock_pb2.ConfirmResponse, answer: Answer | RequestFailure
    ) -> None:
        result = self.calls.result_of(response.header, answer, AcquireResult)
        response.held = result.standing is LockRequestState.GRANTED

    def _write_release(
        self, response: lock_pb2.ReleaseResponse, answer: Answer | RequestFailure
    ) -> None:
        response.released = self.calls.result_of(response.header, answer, ReleaseResult).released

    async def Acquire(
        self, request: lock_pb2.AcquireRequest, context: RequestContext, send: Send[Any]
    ) -> None:
        """Stream the state of a lock request until it is granted, times out or is cancelled."""
        work, news = self.acquire(request), asyncio.Event()
        grant = None
        is_confirmed_here = not request.will_confirm and work.command.mode is not LockMode.TURN
        with (
            closing(self.calls.start(context, work, lambda _: news.set())) as execution,
            self._heartbeats.of_stream(context, news.set, awaits_lock=True) as beats,
        ):
            while execution.end is None:
                if beats is not None and beats.is_due:
                    await send(lock_pb2.AcquireResponse(heartbeat=self._heartbeats.take(beats)))
                elif (response := execution.respond(lock_pb2.AcquireResponse())) is None:
                    await news.wait()
                    news.clear()
                elif not (is_confirmed_here and response.HasField("granted")):
                    await send(response)
                else:
                    grant = response
        if grant is not None:
            await self._confirm_grant(request, grant, context)
            await send(grant)

    async def _confirm_grant(
        self,
        request: lock_pb2.AcquireRequest,
        grant: lock_pb2.AcquireResponse,
        context: RequestContext,
    ) -> None:
        """Confirm a grant for its client, or replace it by the reason why its request has ended.

        The TTL of the request's own lease starts again, because the caller cannot tell how much of
        it has passed: the request may have waited in this call, or in an earlier one.
        """
        calls = self.calls
        try:
            if request.HasField("ttl_ms") and await self._renew(request.key, grant, context):
                grant.granted.confirmed = True
                return
            answer = await calls.submit(calls.step_of(context), Confirm(request.key))
            result = calls.result_of(ResponseHeader(), answer, AcquireResult)
        except CallError as error:
            text = f"the lock was granted, but the grant could not be confirmed: {error.fact}"
            advice = "repeat the lock request with the same request key"
            raise CallError(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice=advice) from None
        if result.standing is LockRequestState.GRANTED:
            grant.granted.confirmed = True
        else:
            fill_acquisition(grant, result, 0)

    async def _renew(
        self, key: bytes, grant: lock_pb2.AcquireResponse, context: RequestContext
    ) -> bool:
        """Renew a grant's own lease, which also confirms it. Return False if it has ended."""
        calls = self.calls
        answer = await calls.submit(calls.step_of(context), LeaseKeepAlive(grant.granted.lease_id))
        try:
            calls.result_of(ResponseHeader(), answer, LeaseResult)
        except CallError as error:
            if error.reason is Reason.LEASE_NOT_FOUND:
                return False
            raise
        return not self._gateway.has_lock_request_ended(key)  # a release can leave the lease
