"""Serves a stream of lease keepalives for either API, and answers them in their order of arrival.

Keepalives that arrive together share one command, which renews each lease only once. A client that
repeats unanswered keepalives therefore adds very little load to a node that has fallen behind.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from kvraft.api.common.buffers import CALL_BYTES, Unanswered
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.requests import Unreadable
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.execution.calls import Calls, Responses, Send, arrived
from kvraft.api.execution.executor import CommandCall, Execution
from kvraft.core.format.commands import LeaseKeepAlive, RenewLeases
from kvraft.core.format.limits import RENEWED_LEASES
from kvraft.core.format.results import SKIPPED, RenewalResult
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.writes.keepalives import result_for

_NOT_RENEWED = frozenset({0, SKIPPED})
"""The TTL results with which a batched renewal reports that it did not renew a lease. Such a lease
gets a separate command, which is fully authorized and audited, and cannot overtake a queued command
that grants the lease.
"""


class KeepAliveMessages(NamedTuple):
    """The keepalive message types of kvraft's or etcd's API, and how to fill in a response."""

    lease_field: str
    """The name of the lease ID in a request and in a response."""
    response_type: type
    write: Callable[[int, Any, Answer | RequestFailure], None]
    """Fills in the response for a lease ID, or raises CallError."""

    def call(self, lease_id: int) -> CommandCall[Any]:
        """Return the call that renews one lease."""
        return CommandCall(LeaseKeepAlive(lease_id), partial(self.write, lease_id))


class _Burst(NamedTuple):
    """Consecutive keepalives of a stream, and the call that renews their leases."""

    lease_ids: list[int]
    renewed: tuple[int, ...]
    """The IDs without repetitions, as they are in the command."""
    execution: Execution


class KeepAliveStream:
    """Serves one stream, and limits the number of its unanswered requests."""

    def __init__(
        self,
        calls: Calls,
        messages: KeepAliveMessages,
        context: RequestContext,
        send_all: Send[Responses],
    ) -> None:
        self._calls, self._messages, self._context = calls, messages, context
        # This queue needs no size limit, because `keepalives_in_flight` limits its keepalives.
        self._asked: asyncio.Queue[Execution | _Burst | CallError | None] = asyncio.Queue()
        self._in_flight = 0
        self._was_answered = asyncio.Event()
        self._reader: asyncio.Task[None] | None = None
        self._unanswered = Unanswered(calls.buffers, send_all)

    async def run(self, requests: AsyncIterator[Any]) -> None:
        """Serve until the client closes the stream; raise CallError if a keepalive fails."""
        self._reader = reader = self._calls.spawn(partial(self._read, requests))
        try:
            while (item := await self._asked.get()) is not None:
                if isinstance(item, CallError):
                    raise item
                await (self._answer_burst(item) if isinstance(item, _Burst) else self._answer(item))
            await reader  # propagates any exception of the reader task
        finally:
            reader.cancel()  # if the task has failed, this stops asyncio from logging it
            self._asked = asyncio.Queue()  # frees the keepalives without a garbage collection

    def stop(self, reason: CallError) -> None:
        """Stop reading requests. Answer the pending ones, then fail the stream with `reason`."""
        if self._reader is not None:
            self._reader.cancel()
        self._asked.put_nowait(reason)

    # -- Requests

    async def _read(self, requests: AsyncIterator[Any]) -> None:
        is_stranger = self._calls.gateway.access_controller.would_refuse(self._context, ANY_USER)
        # Each refusal of a stranger costs a read barrier, and the first one ends the stream.
        limit = self._calls.limits.keepalives_in_flight
        most = 1 if is_stranger else limit
        try:
            async for request in requests:
                room = min(most - self._in_flight, RENEWED_LEASES)
                self._submit([request, *arrived(requests, room - 1)])
                del request  # an idle stream must not keep its last message
                self._unanswered.update()
                while self._in_flight == most:
                    self._was_answered.clear()
                    await self._was_answered.wait()
                    most = limit  # the node may only have lacked the caller's login
        except CallError as error:
            self._asked.put_nowait(error)
        finally:
            self._asked.put_nowait(None)

    def _submit(self, requests: list[Any]) -> None:
        """Renew the leases of several requests with one command. Use one command per request if a
        lease ID is invalid or the cluster's version cannot batch renewals.
        """
        kinds = list(map(type, requests))
        readable = requests[: kinds.index(Unreadable)] if Unreadable in kinds else requests
        lease_ids = list(map(attrgetter(self._messages.lease_field), readable))
        self._in_flight += len(lease_ids)
        if len(lease_ids) > 1 and min(lease_ids) > 0 and self._calls.gateway.merges_keepalives:
            renewed = tuple(dict.fromkeys(lease_ids))
            execution = self._start(CommandCall(RenewLeases(renewed), list.append))
            self._asked.put_nowait(_Burst(lease_ids, renewed, execution))
        else:
            for lease_id in lease_ids:
                self._asked.put_nowait(self._start(self._messages.call(lease_id)))
        if len(readable) < len(requests):
            raise requests[len(readable)].error()

    def _start(self, call: CommandCall[Any]) -> Execution:
        return self._calls.start(self._calls.step_of(self._context), call)

    # -- Responses

    async def _answer(self, execution: Execution) -> None:
        response = await self._response_of(execution)
        lease_id = getattr(response, self._messages.lease_field)
        await self._reply([lease_id], {lease_id: response})

    async def _answer_burst(self, burst: _Burst) -> None:
        with closing(burst.execution):
            (outcome,) = await burst.execution.response(list)
        _, response_type, write = self._messages
        if not (isinstance(outcome, Answer) and isinstance(outcome.result, RenewalResult)):
            write(burst.lease_ids[0], response_type(), outcome)  # raises the error
        assert isinstance(outcome.result, RenewalResult), outcome
        ttls_ms = dict(zip(burst.renewed, outcome.result.ttls_ms, strict=True))
        by_ttl: dict[int, Any] = {}
        for ttl_ms, lease_id in {ttl: each for each, ttl in ttls_ms.items()}.items():
            if ttl_ms not in _NOT_RENEWED:
                answer = Answer(result_for(lease_id, ttl_ms), outcome.revision, outcome.index)
                write(lease_id, by_ttl.setdefault(ttl_ms, response_type()), answer)
        responses = {each: by_ttl.get(ttl_ms) for each, ttl_ms in ttls_ms.items()}
        skipped = [each for each, ttl_ms in ttls_ms.items() if ttl_ms in _NOT_RENEWED]
        alone = {each: self._start(self._messages.call(each)) for each in skipped}
        lease_ids, sent = burst.lease_ids, 0
        for lease_id, execution in alone.items():
            # The command can fail the stream, so the earlier responses go first.
            if (position := lease_ids.index(lease_id, sent)) > sent:
                await self._reply(lease_ids[sent:position], responses)
            responses[lease_id], sent = await self._response_of(execution), position
        await self._reply(lease_ids[sent:], responses)

    async def _response_of(self, execution: Execution) -> Any:
        with closing(execution):
            return await execution.response(self._messages.response_type)

    async def _reply(self, lease_ids: Sequence[int], responses: Mapping[int, Any]) -> None:
        """Send a response for each ID. Leases with the same TTL share one message object."""
        lease_field = self._messages.lease_field

        def message(lease_id: int) -> Any:
            setattr(response := responses[lease_id], lease_field, lease_id)
            return response

        in_order = Responses(lease_ids, message)
        await self._unanswered.send(in_order, lambda: CALL_BYTES * (self._in_flight - 1))
        self._in_flight -= len(lease_ids)
        self._was_answered.set()
