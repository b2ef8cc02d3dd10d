"""Converts etcd's writes and transactions to commands, and their results to responses."""

from collections.abc import Iterator
from typing import Any, Final

from kvraft.api.common.errors import CallError, StatusCode, invalid, status_error
from kvraft.api.etcd.errors import etcd_status
from kvraft.api.etcd.ranges import (
    EMPTY_KEY,
    HistoryLostError,
    add_rows,
    build_range,
    check_range,
    in_batches,
    too_large,
)
from kvraft.api.execution.long_responses import Building, EncodedResponse, Workspace
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.etcd_commands import (
    Compare,
    EtcdDelete,
    EtcdOperation,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.limits import ETCD_TXN_DEPTH, ETCD_TXN_ENTRIES, RANGE_READ_KEYS
from kvraft.core.tables.etcd_reads import Step
from kvraft.core.tables.keyspace import Row
from kvraft.etcd import kv_pb2

LIST_ENTRIES: Final = 128
"""etcd's limit on a transaction's comparisons, and on the operations of each branch. A nested
transaction may use only the part of the limit that its parent has left.
"""

_INVALID: Final = StatusCode.INVALID_ARGUMENT
VALUE_PROVIDED: Final = etcd_status(_INVALID, "value is provided")
LEASE_PROVIDED: Final = etcd_status(_INVALID, "lease is provided")
TOO_MANY_OPERATIONS: Final = etcd_status(_INVALID, "too many operations in txn request")
EMPTY_OPERATION: Final = etcd_status(_INVALID, "key not found")

_Compare = kv_pb2.Compare
_TARGETS: Final[dict[int, tuple[Target, str]]] = {
    _Compare.VERSION: (Target.VERSION, "version"),
    _Compare.CREATE: (Target.CREATE_REVISION, "create_revision"),
    _Compare.MOD: (Target.MOD_REVISION, "mod_revision"),
    _Compare.VALUE: (Target.VALUE, "value"),
    _Compare.LEASE: (Target.LEASE_ID, "lease"),
}
"""Each target of a comparison, with the field of its operand. An unset operand is zero."""
_OPERATORS: Final[dict[int, Operator]] = {
    _Compare.EQUAL: Operator.EQ,
    _Compare.GREATER: Operator.GT,
    _Compare.LESS: Operator.LT,
    _Compare.NOT_EQUAL: Operator.NE,
}

# -- Requests, which are checked in the same order as in etcd


def put_command(request: kv_pb2.PutRequest) -> EtcdPut:
    key, value, lease = request.key, request.value, request.lease
    ignore_value, ignore_lease = request.ignore_value, request.ignore_lease
    if not key:
        raise status_error(EMPTY_KEY)
    if ignore_value and value:
        raise status_error(VALUE_PROVIDED)
    if ignore_lease and lease:
        raise status_error(LEASE_PROVIDED)
    return EtcdPut(key, value, lease, ignore_value, ignore_lease, request.prev_kv)


def delete_command(request: kv_pb2.DeleteRangeRequest) -> EtcdDelete:
    if not request.key:
        raise status_error(EMPTY_KEY)
    return EtcdDelete(request.key, request.range_end, request.prev_kv)


def _compare(given: _Compare) -> Compare:
    if not given.key:
        raise status_error(EMPTY_KEY)
    try:
        (target, field), operator = _TARGETS[given.target], _OPERATORS[given.result]
    except KeyError:
        raise invalid("compare: the target or the result is not a known value") from None
    return Compare(given.key, target, operator, getattr(given, field), given.range_end)


def _above(limit: int, what: str) -> CallError:
    """Return etcd's "too many operations" error, with details that state the kvraft limit that was
    exceeded.
    """
    text = f"a transaction may have at most {limit} {what}"
    status = TOO_MANY_OPERATIONS._replace(has_details=True)
    return CallError(Reason.TOO_MANY_ENTRIES, Outcome.NOT_APPLIED, text, limit=limit, status=status)


class TxnReader:
    """Converts one transaction, and notes which kinds of operations its branches contain."""

    def __init__(self) -> None:
        self._entries = 0
        self.has_writes = False
        self.ranges: list[kv_pb2.RangeRequest] = []

    def read(self, given: kv_pb2.TxnRequest, room: int = LIST_ENTRIES, depth: int = 1) -> EtcdTxn:
        """Return the command, or raise etcd's error if the transaction is invalid."""
        compares, success, failure = given.compare, given.success, given.failure
        sizes = len(compares), len(success), len(failure)
        room -= max(sizes)
        self._entries += sum(sizes)
        if room < 0:
            raise status_error(TOO_MANY_OPERATIONS)
        if self._entries > ETCD_TXN_ENTRIES:
            raise _above(ETCD_TXN_ENTRIES, "comparisons and operations")
        if depth > ETCD_TXN_DEPTH:
            raise _above(ETCD_TXN_DEPTH, "levels")
        return EtcdTxn(
            tuple([_compare(each) for each in compares]),
            tuple([self._operation(each, room, depth) for each in success]),
            tuple([self._operation(each, room, depth) for each in failure]),
        )

    def _operation(self, given: kv_pb2.RequestOp, room: int, depth: int) -> EtcdOperation:
        match given.WhichOneof("request"):
            case "request_put":
                self.has_writes = True
                return put_command(given.request_put)
            case "request_range":
                check_range(read := given.request_range)
                self.ranges.append(read)
                return EtcdRange(read.key, read.range_end, read.revision)
            case "request_delete_range":
                self.has_writes = True
                return delete_command(given.request_delete_range)
            case "request_txn":
                return self.read(given.request_txn, room, depth + 1)
            case _:
                raise status_error(EMPTY_OPERATION)


# -- Responses. The result of a command has only numbers; keys and values come from the history.


def needs_history(step: Step) -> bool:
    """Return whether the response to an operation contains keys."""
    operation = step.operation
    if isinstance(operation, (EtcdPut, EtcdDelete)):
        return operation.prev_kv and step.outcome > 0
    return isinstance(operation, EtcdRange)


def fill_txn(
    response: kv_pb2.TxnResponse, request: kv_pb2.TxnRequest, steps: Iterator[Step]
) -> None:
    """Fill in the response to a transaction whose results contain no keys, and so need no read of
    the history.
    """
    response.succeeded = succeeded = next(steps).outcome > 0
    for operation in request.success if succeeded else request.failure:
        into = response.responses.add()
        if operation.HasField("request_txn"):
            into.response_txn.header.SetInParent()
            fill_txn(into.response_txn, operation.request_txn, steps)
        elif isinstance((step := next(steps)).operation, EtcdPut):
            into.response_put.header.revision = step.revision
        else:
            into.response_delete_range.header.revision = step.revision
            into.response_delete_range.deleted = step.outcome


def _previous(space: Workspace, step: Step, first: int = 0) -> list[Row]:
    rows = space.store.previous(step, first) if needs_history(step) else []
    if rows is None:
        raise HistoryLostError
    return rows


def _counted(space: Workspace, message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    space.response_bytes += len(data)
    if space.response_bytes > (max_bytes := space.limits.largest_etcd_response()):
        raise too_large(max_bytes)
    return data


def build_put(space: Workspace, step: Step, response: kv_pb2.PutResponse) -> Building:
    """Answer a put that was applied. `response` holds the header."""
    add_rows(lambda: response.prev_kv, _previous(space, step))
    encoded = EncodedResponse([_counted(space, response)])
    yield
    return encoded


def build_delete(space: Workspace, step: Step, response: kv_pb2.DeleteRangeResponse) -> Building:
    """Answer a delete that was applied. `response` holds the header."""
    response.deleted = step.outcome
    encoded = EncodedResponse([response.SerializeToString()])
    for first in range(0, step.outcome if needs_history(step) else 0, RANGE_READ_KEYS):
        for rows in in_batches(_previous(space, step, first), space.limits.range_batch_keys):
            part = kv_pb2.DeleteRangeResponse()
            add_rows(part.prev_kvs.add, rows)
            encoded.add(_counted(space, part))
            yield
    return encoded


def build_txn(
    space: Workspace,
    request: kv_pb2.TxnRequest,
    steps: Iterator[Step],
    response: kv_pb2.TxnResponse,
) -> Building:
    """Answer a transaction that was applied or evaluated. `response` holds the header."""
    response.succeeded = succeeded = next(steps).outcome > 0
    encoded = EncodedResponse([response.SerializeToString()])
    for operation in request.success if succeeded else request.failure:
        number, building = _build_operation(space, operation, steps)
        wrapper = EncodedResponse()
        wrapper.add_field(number, (yield from building))
        encoded.add_field(kv_pb2.TxnResponse.RESPONSES_FIELD_NUMBER, wrapper)
        yield
    return encoded


def _build_operation(
    space: Workspace, request: kv_pb2.RequestOp, steps: Iterator[Step]
) -> tuple[int, Building]:
    """Return the field number and the builder of an operation's response.

    As in etcd, an inner header has only the revision, and that of a nested transaction is empty.
    """
    into = kv_pb2.ResponseOp()
    if request.HasField("request_txn"):
        into.response_txn.header.SetInParent()
        building = build_txn(space, request.request_txn, steps, into.response_txn)
        return into.RESPONSE_TXN_FIELD_NUMBER, building
    step = next(steps)
    if isinstance(step.operation, EtcdRange):
        into.response_range.header.revision = step.revision
        building = build_range(space, request.request_range, step.point, into.response_range)
        return into.RESPONSE_RANGE_FIELD_NUMBER, building
    if isinstance(step.operation, EtcdPut):
        into.response_put.header.revision = step.revision
        return into.RESPONSE_PUT_FIELD_NUMBER, build_put(space, step, into.response_put)
    into.response_delete_range.header.revision = step.revision
    building = build_delete(space, step, into.response_delete_range)
    return into.RESPONSE_DELETE_RANGE_FIELD_NUMBER, building
