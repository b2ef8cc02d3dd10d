"""Converts commands to etcd's requests, and the reference model's steps to etcd's responses.

This module shares no code with the handlers, whose responses must equal those that it builds.
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf
from operator import attrgetter
from typing import Any, Final

from kvraft.core.format.commands import LeaseRevoke, Mutation
from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdOperation,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.results import KeyValue, LeaseResult, Result
from kvraft.core.tables.keyspace import Record
from kvraft.etcd import kv_pb2, lease_pb2, mvcc_pb2
from kvraft.etcd.header_pb2 import ResponseHeader
from kvraft.etcd.kv_pb2 import RangeRequest, TxnRequest
from kvraft_sim.model.state import EtcdStep
from kvraft_sim.runtime.randomness import RandomStream

_TARGETS: Final = {
    Target.VERSION: ("VERSION", "version"),
    Target.CREATE_REVISION: ("CREATE", "create_revision"),
    Target.MOD_REVISION: ("MOD", "mod_revision"),
    Target.VALUE: ("VALUE", "value"),
    Target.LEASE_ID: ("LEASE", "lease"),
}
_RESULTS: Final = {
    Operator.EQ: "EQUAL",
    Operator.NE: "NOT_EQUAL",
    Operator.LT: "LESS",
    Operator.GT: "GREATER",
}
_SORTED_BY: Final = {
    RangeRequest.KEY: "key",
    RangeRequest.VERSION: "version",
    RangeRequest.CREATE: "create_revision",
    RangeRequest.MOD: "mod_revision",
    RangeRequest.VALUE: "value",
}
_FILTERS: Final = (
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)
_FIELDS: Final[dict[type, str]] = {
    EtcdPut: "request_put",
    EtcdDelete: "request_delete_range",
    EtcdRange: "request_range",
    EtcdTxn: "request_txn",
}
METHODS: Final[dict[type, str]] = {
    EtcdPut: "KV/Put",
    EtcdDelete: "KV/DeleteRange",
    EtcdRange: "KV/Range",
    EtcdTxn: "KV/Txn",
    Compact: "KV/Compact",
    EtcdLeaseGrant: "Lease/LeaseGrant",
    LeaseRevoke: "Lease/LeaseRevoke",
}
"""The method that runs each kind of command."""

# -- Requests


def request_of(command: Mutation | EtcdRange) -> Any:
    """Return the request for a command. The TTL of a lease must be whole seconds."""
    match command:
        case EtcdPut(key, value, lease, ignore_value, ignore_lease, prev_kv):
            request = kv_pb2.PutRequest(key=key, value=value, lease=lease, prev_kv=prev_kv)
            request.ignore_value, request.ignore_lease = ignore_value, ignore_lease
            return request
        case EtcdDelete(key, range_end, prev_kv):
            return kv_pb2.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)
        case EtcdRange(key, range_end, revision):
            return RangeRequest(key=key, range_end=range_end, revision=revision)
        case EtcdTxn(compares, success, failure):
            return TxnRequest(
                compare=map(_compare, compares),
                success=map(_operation, success),
                failure=map(_operation, failure),
            )
    return _other_request(command)


def _other_request(command: object) -> Any:
    match command:
        case Compact(revision):
            return kv_pb2.CompactionRequest(revision=revision)
        case EtcdLeaseGrant(ttl_ms, lease_id):
            return lease_pb2.LeaseGrantRequest(TTL=ttl_ms // 1000, ID=lease_id)
    assert isinstance(command, LeaseRevoke), command
    return lease_pb2.LeaseRevokeRequest(ID=command.lease_id)


def _compare(compare: Compare) -> kv_pb2.Compare:
    target, field = _TARGETS[compare.target]
    fields: dict[str, Any] = {field: compare.operand, "result": _RESULTS[compare.operator]}
    return kv_pb2.Compare(key=compare.key, range_end=compare.range_end, target=target, **fields)


def _operation(operation: EtcdOperation) -> kv_pb2.RequestOp:
    return kv_pb2.RequestOp(**{_FIELDS[type(operation)]: request_of(operation)})


def parts_of(request: Any) -> Iterator[Any]:
    """Yield the operations in all branches of a transaction, including nested transactions. If the
    request is not a transaction, yield the request itself.
    """
    if isinstance(request, TxnRequest):
        for each in (*request.success, *request.failure):
            yield from parts_of(getattr(each, each.WhichOneof("request")))
    else:
        yield request


def add_options(request: RangeRequest, rng: RandomStream, present: int) -> None:
    """Set random options, such as a limit or a sort order, on a range request. These options affect
    only the response, so the state machine's commands do not contain them.
    """
    request.limit = rng.pick((0, 0, 0, 1, 2, 5))
    request.keys_only, request.count_only = rng.happens(0.15), rng.happens(0.08)
    if rng.happens(0.3):
        request.sort_target = rng.pick(tuple(_SORTED_BY))
        request.sort_order = rng.pick((request.NONE, request.ASCEND, request.DESCEND))
    if rng.happens(0.15):
        setattr(request, rng.pick(_FILTERS), max(1, present - rng.below(30)))


# -- Responses, whose headers have only the revision


def key_value(key: bytes, record: Record) -> mvcc_pb2.KeyValue:
    value, created, modified, version, lease = record
    return mvcc_pb2.KeyValue(
        key=key,
        value=value,
        create_revision=created,
        mod_revision=modified,
        version=version,
        lease=lease,
    )


def _key_values(entries: Iterable[KeyValue]) -> list[mvcc_pb2.KeyValue]:
    return [key_value(entry.key, entry[1:6]) for entry in entries]


def response_of(request: Any, result: Result, revision: int, steps: Sequence[EtcdStep]) -> Any:
    """Return the response to a command that has succeeded at `revision`."""
    header = ResponseHeader(revision=revision)
    if isinstance(result, LeaseResult):
        seconds = result.ttl_ms // 1000
        return lease_pb2.LeaseGrantResponse(header=header, ID=result.lease_id, TTL=seconds)
    if isinstance(request, lease_pb2.LeaseRevokeRequest):
        return lease_pb2.LeaseRevokeResponse(header=header)
    if isinstance(request, kv_pb2.CompactionRequest):
        return kv_pb2.CompactionResponse(header=header)
    response = _response(request, iter(steps))
    response.header.revision = revision
    return response


def _response(request: Any, steps: Iterator[EtcdStep]) -> Any:
    _, outcome, revision, entries = next(steps)
    if isinstance(request, RangeRequest):
        return range_response(request, revision, entries)
    if isinstance(request, TxnRequest):
        response = kv_pb2.TxnResponse(header={}, succeeded=bool(outcome))
        for each in request.success if outcome else request.failure:
            field = each.WhichOneof("request")
            inner = _response(getattr(each, field), steps)
            response.responses.add(**{field.replace("request", "response"): inner})
        return response
    header = ResponseHeader(revision=revision)
    previous = _key_values(entries) if request.prev_kv else []
    if isinstance(request, kv_pb2.PutRequest):
        return kv_pb2.PutResponse(header=header, prev_kv=next(iter(previous), None))
    return kv_pb2.DeleteRangeResponse(header=header, deleted=outcome, prev_kvs=previous)


def range_response(
    request: RangeRequest, revision: int, entries: Sequence[KeyValue]
) -> kv_pb2.RangeResponse:
    """Apply the options of a request to the entries of its range, which are in key order."""
    response = kv_pb2.RangeResponse(header={"revision": revision}, count=len(entries))
    if request.count_only:
        return response
    wanted = [
        entry
        for entry in entries
        if request.min_mod_revision <= entry.mod_revision <= (request.max_mod_revision or inf)
        and request.min_create_revision <= entry.create_revision
        and entry.create_revision <= (request.max_create_revision or inf)
    ]
    is_descending = request.sort_order == RangeRequest.DESCEND
    wanted.sort(key=attrgetter(_SORTED_BY[request.sort_target]), reverse=is_descending)
    if 0 < request.limit < len(wanted):
        wanted, response.more = wanted[: request.limit], True
    if request.keys_only:
        wanted = [entry._replace(value=b"") for entry in wanted]
    response.kvs.extend(_key_values(wanted))
    return response


def in_one_line(message: object) -> str:
    """Format a message for the report of a violation."""
    return " ".join(str(message).split())
