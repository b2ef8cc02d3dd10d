"""etcd's KV service: ranges, puts, deletes, transactions and compaction."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import Status, StatusCode, refused_error, require, status_error
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.permissions import txn_denial
from kvraft.api.etcd.ranges import (
    HistoryLostError,
    Selection,
    add_rows,
    build_range,
    check_range,
    has_filters,
    is_in_key_order,
)
from kvraft.api.etcd.results import result_of
from kvraft.api.etcd.transactions import (
    TxnReader,
    build_delete,
    build_put,
    build_txn,
    delete_command,
    fill_txn,
    needs_history,
    put_command,
)
from kvraft.api.execution.calls import Calls, Send
from kvraft.api.execution.executor import CommandCall, ReadCall, UnaryCall, long_read
from kvraft.api.execution.long_responses import Building, LongResponse, Workspace
from kvraft.core.checks.etcd_validation import etcd_refusal
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.etcd_commands import Compact, EtcdDelete, EtcdPut, EtcdTxn, bounds
from kvraft.core.format.results import EtcdResult, Refused
from kvraft.core.tables.etcd_reads import steps
from kvraft.core.view import StoreView
from kvraft.etcd import kv_pb2
from kvraft.replica.access.credentials import Requirement
from kvraft.replica.outcomes import Answer, RequestFailure

_SORTED_STREAM: Final = Status(
    StatusCode.UNIMPLEMENTED, "RangeStream does not support custom sort orders"
)
_FILTERED_STREAM: Final = Status(
    StatusCode.UNIMPLEMENTED, "RangeStream does not support revision filters"
)


def _options_of(*ranges: kv_pb2.RangeRequest) -> ReadOptions:
    """Return the read options for range requests. For a serializable read, a lagging node waits
    until it has the highest revision that the requests name.
    """
    if not ranges or not all(each.serializable for each in ranges):
        return LINEARIZABLE
    return ReadOptions(serializable=True, min_revision=max(each.revision for each in ranges))


def _after(result: EtcdResult) -> ReadOptions:
    """Return read options that wait for the revision of the write `result`, which a follower may
    not have applied yet.
    """
    return ReadOptions(serializable=True, min_revision=result.revision)


def _built(response: kv_pb2.CompactionResponse) -> Building:
    yield from ()
    return response


def _restarting(build: Callable[[Workspace], Building], space: Workspace) -> Building:
    """Build the response to a read, and start again if the history no longer covers the read.

    There is only one restart, because steady writes would make every further attempt fail too.
    """
    try:
        return (yield from build(space))
    except HistoryLostError:
        space.response_bytes = space.other_bytes = space.deferred_bytes = 0
    yield
    return (yield from build(space))


class KeyValueService:
    def __init__(self, calls: Calls, headers: Headers) -> None:
        self._calls, self._requests, self._limits = calls, calls.requests, calls.limits
        self._fill = headers.fill

    # -- Reads

    def range(self, request: kv_pb2.RangeRequest) -> ReadCall[kv_pb2.RangeResponse]:
        key, fields = request.key, len(request.ListFields())
        if key and fields == 1:
            requirement = Grant(Verb.READ, key, key + b"\0")
            return ReadCall(partial(self._write_key, key), LINEARIZABLE, requirement)
        check_range(request)
        requirement = Grant(Verb.READ, *bounds(key, request.range_end))
        if fields == 2 and request.serializable:
            return ReadCall(partial(self._write_key, key), _options_of(request), requirement)

        def build(space: Workspace) -> Building:
            response = kv_pb2.RangeResponse()
            self._fill(response.header, space.store.revision)
            point = self._calls.gateway.point_of(request.revision)
            return build_range(space, request, point, response, is_alone=True)

        return self._long_read(build, _options_of(request), requirement)

    def _write_key(self, key: bytes, response: kv_pb2.RangeResponse, store: StoreView) -> None:
        """Answer the most frequent read: the current value of one key."""
        self._fill(response.header, store.revision)
        if (found := store.keys.entry(key)) is not None:
            response.count = 1
            add_rows(response.kvs.add, ((key, found[1:6]),))

    def _long_read(
        self, build: Callable[[Workspace], Building], options: ReadOptions, requirement: Requirement
    ) -> ReadCall[Any]:
        return long_read(
            LongResponse(partial(_restarting, build), self._limits), options, requirement
        )

    async def RangeStream(
        self,
        request: kv_pb2.RangeRequest,
        context: RequestContext,
        send: Send[kv_pb2.RangeStreamResponse],
    ) -> None:
        """Send a range of any size at one revision. The last message has the header and count."""
        check_range(request)
        if request.sort_order != request.NONE and not is_in_key_order(request):
            raise status_error(_SORTED_STREAM)
        if has_filters(request):
            raise status_error(_FILTERED_STREAM)
        requirement = Grant(Verb.READ, *bounds(request.key, request.range_end))
        response = LongResponse(partial(self._build_stream, request), self._limits)
        work = long_read(response, _options_of(request), requirement)
        await self._calls.stream(context, work, kv_pb2.RangeStreamResponse, send)

    def _build_stream(self, request: kv_pb2.RangeRequest, space: Workspace) -> Building:
        revision = space.store.revision
        selection = Selection(space, request, self._calls.gateway.point_of(request.revision))
        message = kv_pb2.RangeStreamResponse()
        for rows in selection.batches():
            if rows and message.range_response.kvs:
                yield message
                message = kv_pb2.RangeStreamResponse()
            add_rows(message.range_response.kvs.add, rows, with_values=not request.keys_only)
            yield
        last = message.range_response
        self._fill(last.header, revision)
        last.count, last.more = selection.count, selection.more
        return message

    # -- Writes

    def put(self, request: kv_pb2.PutRequest) -> CommandCall[kv_pb2.PutResponse]:
        command = put_command(request)
        if command.prev_kv:
            return CommandCall(command, partial(self._write_previous, command, build_put))
        return CommandCall(command, self._write_header)

    def delete_range(
        self, request: kv_pb2.DeleteRangeRequest
    ) -> CommandCall[kv_pb2.DeleteRangeResponse]:
        command = delete_command(request)
        if command.prev_kv:
            return CommandCall(command, partial(self._write_previous, command, build_delete))
        return CommandCall(command, self._write_deleted)

    def compact(self, request: kv_pb2.CompactionRequest) -> CommandCall[kv_pb2.CompactionResponse]:
        """Reject reads below the given revision from now on. The request's `physical` flag is
        ignored, because there is no physical compaction to wait for.
        """
        return CommandCall(Compact(request.revision), self._write_compacted)

    def _write_compacted(self, response: Any, answer: Answer | RequestFailure) -> LongResponse:
        """Respond once this node has applied the compaction. A compaction creates no revision to
        wait for, so the response waits for a linearizable read.
        """
        self._write_header(response, answer)
        return LongResponse(lambda _: _built(response), self._limits, LINEARIZABLE)

    def _write_header(self, response: Any, answer: Answer | RequestFailure) -> None:
        self._fill(response.header, result_of(answer, EtcdResult).revision)

    def _write_deleted(
        self, response: kv_pb2.DeleteRangeResponse, answer: Answer | RequestFailure
    ) -> None:
        result = result_of(answer, EtcdResult)
        self._fill(response.header, result.revision)
        response.deleted = result.changed

    def _write_previous(
        self,
        command: EtcdPut | EtcdDelete,
        build: Callable[..., Building],
        response: Any,
        answer: Answer | RequestFailure,
    ) -> LongResponse | None:
        result = result_of(answer, EtcdResult)
        self._fill(response.header, result.revision)
        if not result.changed:
            return None
        (step,) = steps(command, result)
        complete = partial(build, step=step, response=response)
        return LongResponse(complete, self._limits, _after(result))

    # -- Transactions

    def txn(self, request: kv_pb2.TxnRequest) -> UnaryCall[kv_pb2.TxnResponse]:
        """Run a transaction. One without puts and deletes is a read, and needs no log entry."""
        reader = TxnReader()
        command = reader.read(request)
        if reader.has_writes:
            return CommandCall(command, partial(self._write_txn, request, command))
        require(etcd_refusal(command, self._requests))

        def build(space: Workspace) -> Building:
            result = space.store.evaluate(command)
            if isinstance(result, Refused):
                raise refused_error(result)
            response = kv_pb2.TxnResponse()
            self._fill(response.header, result.revision)
            return build_txn(space, request, steps(command, result), response)

        # The revisions are not awaited, because only the branch that runs must have valid ones.
        is_serializable = _options_of(*reader.ranges).serializable
        options = ReadOptions(True) if is_serializable else LINEARIZABLE
        return self._long_read(build, options, partial(txn_denial, command))

    def _write_txn(
        self,
        request: kv_pb2.TxnRequest,
        command: EtcdTxn,
        response: kv_pb2.TxnResponse,
        answer: Answer | RequestFailure,
    ) -> LongResponse | None:
        result = result_of(answer, EtcdResult)
        self._fill(response.header, result.revision)
        ran = list(steps(command, result))
        if not any(map(needs_history, ran)):
            fill_txn(response, request, iter(ran))
            return None
        complete = partial(build_txn, request=request, steps=iter(ran), response=response)
        return LongResponse(complete, self._limits, _after(result))
