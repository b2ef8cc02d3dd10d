"""Builds requests of etcd's KV service, and sends them."""

import grpc.aio
import pytest

from kvraft.etcd.kv_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

ALL = {"key": b"\0", "range_end": b"\0"}
FIELDS = {
    RangeRequest: "request_range",
    PutRequest: "request_put",
    DeleteRangeRequest: "request_delete_range",
    TxnRequest: "request_txn",
}


def operations(*requests):
    return [RequestOp(**{FIELDS[type(each)]: each}) for each in requests]


def then(*requests, **more):
    return TxnRequest(success=operations(*requests), **more)


def send(kv, request):
    name = type(request).__name__.removesuffix("Request")
    return getattr(kv, name.replace("Compaction", "Compact"))(request)


async def failure(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value.code().name, raised.value.details().removeprefix("etcdserver: ")
