"""The counted operations. Each generator runs a round per step, and yields its operation count."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Protocol

from benchmarks.work.connection import Connection
from kvraft.etcd import kv_pb2, lease_pb2, watch_pb2
from kvraft.v1.kv_messages_pb2 import CompareAndSetRequest, CompareAndSetResponse, PutRequest
from kvraft.v1.kv_pb2 import PipelineReply, PipelineRequest, PipelineResponse

CONNECTIONS = 32
VALUE = b"v" * 256
LARGE_VALUE = b"v" * 100_000
"""A socket's buffer must hold the request, because the node cannot read while a client sends."""
LISTED_KEYS, TXN_KEYS = 1_000, 100
LONE_S, UNARY_S, STREAM_S = 0.002, 0.005, 0.02
"""The virtual duration of a round."""
TTL_S = 3600


class Leader(Protocol):
    def connect(self, count: int) -> list[Connection]:
        """Open connections to the leader."""

    def responses(self, clients: list[Connection], seconds: float, count: int = 1) -> list[bytes]:
        """Advance the time in steps of `seconds`, and return `count` responses of each client."""


def put(leader: Leader, callers: int = CONNECTIONS, seconds: float = UNARY_S) -> Iterator[int]:
    clients = leader.connect(callers)
    while True:
        for number, client in enumerate(clients):
            request = kv_pb2.PutRequest(key=b"key/%d" % number, value=VALUE)
            client.call(b"/etcdserverpb.KV/Put", request)
        yield len(leader.responses(clients, seconds))


def get(leader: Leader) -> Iterator[int]:
    next(put(leader))
    clients = leader.connect(CONNECTIONS)
    while True:
        for number, client in enumerate(clients):
            client.call(b"/etcdserverpb.KV/Range", kv_pb2.RangeRequest(key=b"key/%d" % number))
        assert all(VALUE in each for each in leader.responses(clients, UNARY_S))
        yield len(clients)


def cas(leader: Leader) -> Iterator[int]:
    clients, expected = leader.connect(CONNECTIONS), [{"absent": True}] * CONNECTIONS
    while True:
        for number, (client, expect) in enumerate(zip(clients, expected, strict=True)):
            request = CompareAndSetRequest(key=b"key/%d" % number, value=VALUE, expect=expect)
            client.call(b"/kvraft.v1.KVService/CompareAndSet", request)
        responses = [*map(CompareAndSetResponse.FromString, leader.responses(clients, UNARY_S))]
        assert all(each.succeeded for each in responses)
        expected = [{"mod_revision": each.entry.mod_revision} for each in responses]
        yield len(clients)


def _pipeline(leader: Leader) -> Callable[..., PipelineReply]:
    """Return a function that makes one call on a pipeline stream, as the Python client does."""
    (client,), ids = leader.connect(1), count(1)
    client.open_stream(b"/kvraft.v1.KVService/Pipeline")

    def call(**request: object) -> PipelineReply:
        client.send(PipelineRequest(calls=[{"id": next(ids), "timeout_ms": 1_500, **request}]))
        (reply,) = PipelineResponse.FromString(*leader.responses([client], LONE_S)).replies
        return reply

    return call


def lone_cas(leader: Leader) -> Iterator[int]:
    call = _pipeline(leader)
    session_id, expect = call(open={}).open.session_id, {"absent": True}
    for number in count(1):
        ticket = {"session_id": session_id, "sequence": number, "first_unacked": number}
        request = {"key": b"key", "value": VALUE, "expect": expect, "identity": {"session": ticket}}
        response = call(compare_and_set=request).compare_and_set
        assert response.succeeded
        expect = {"mod_revision": response.entry.mod_revision}
        yield 1


def lone_modify(leader: Leader) -> Iterator[int]:
    """One operation is the read and the write of a `modify` without contention."""
    call, request = _pipeline(leader), {"key": b"key", "value": VALUE, "keep_lease": True}
    if "turn" in CompareAndSetRequest.DESCRIPTOR.fields_by_name:  # since release 2.0
        request["turn"] = b""
    session_id = call(open={}).open.session_id
    call(put={"key": b"key", "value": VALUE})
    for number in count(1):
        ticket = {"session_id": session_id, "sequence": number, "first_unacked": number}
        request["identity"] = {"session": ticket}
        request["expect"] = {"mod_revision": call(get={"key": b"key"}).get.entry.mod_revision}
        assert call(compare_and_set=request).compare_and_set.succeeded
        yield 1


def lone_lock(leader: Leader) -> Iterator[int]:
    """One operation acquires a free lock with a lease of its own, and releases both."""
    call = _pipeline(leader)
    request = {"names": [b"lock"], "mode": "LOCK_MODE_EXCLUSIVE", "ttl_ms": 10_000, "owner": b"one"}
    for number in count(1):
        key = number.to_bytes(16)
        assert call(acquire={"key": key, **request}).acquire.HasField("granted")
        assert call(release={"key": key, "end_lease": True}).release.released
        yield 1


def large_put(leader: Leader) -> Iterator[int]:
    call, request = _pipeline(leader), {"key": b"key", "value": LARGE_VALUE}
    if "omit_value" in PutRequest.DESCRIPTOR.fields_by_name:  # since release 1.0
        request["omit_value"] = True
    for number in count(1):
        request["identity"] = {"idempotency_key": b"%d" % number}
        assert call(put=request).put.entry.version == number
        yield 1


def listing(leader: Leader) -> Iterator[int]:
    """One operation lists all keys in one page."""
    call = _pipeline(leader)
    for first in range(0, LISTED_KEYS, TXN_KEYS):
        keys = (b"key/%d" % number for number in range(first, first + TXN_KEYS))
        call(txn={"then": [{"put": {"key": key, "value": VALUE}} for key in keys]})
    while True:
        assert len(call(list={"prefix": b"key/"}).list.entries) == LISTED_KEYS
        yield 1


def keepalive(leader: Leader, streams: int = CONNECTIONS, burst: int = 1) -> Iterator[int]:
    clients = leader.connect(streams)
    for client in clients * burst:
        client.call(b"/etcdserverpb.Lease/LeaseGrant", lease_pb2.LeaseGrantRequest(TTL=TTL_S))
    requests = [
        lease_pb2.LeaseKeepAliveRequest(ID=lease_pb2.LeaseGrantResponse.FromString(each).ID)
        for each in leader.responses(clients, STREAM_S, burst)
    ]
    for client in clients:
        client.open_stream(b"/etcdserverpb.Lease/LeaseKeepAlive")
    while True:
        for number, client in enumerate(clients):
            client.send(*requests[number::streams])
        responses = leader.responses(clients, STREAM_S, burst)
        assert all(lease_pb2.LeaseKeepAliveResponse.FromString(each).TTL > 0 for each in responses)
        yield len(responses)


def watch_event(leader: Leader) -> Iterator[int]:
    """All connections watch one key, so an event includes a share of the put."""
    clients = leader.connect(CONNECTIONS)
    for client in clients:
        client.open_stream(b"/etcdserverpb.Watch/Watch")
        client.send(watch_pb2.WatchRequest(create_request={"key": b"key/0"}))
    leader.responses(clients, STREAM_S)
    for _ in put(leader, 1, STREAM_S):
        assert all(VALUE in each for each in leader.responses(clients, STREAM_S))
        yield len(clients)


OPERATIONS: dict[str, tuple[Callable[[Leader], Iterator[int]], int]] = {
    "put": (put, 10),
    "get": (get, 10),
    "cas": (cas, 10),
    "lone-put": (partial(put, callers=1, seconds=LONE_S), 50),
    "lone-cas": (lone_cas, 50),
    "lone-modify": (lone_modify, 25),
    "lone-lock": (lone_lock, 25),
    "large-put": (large_put, 20),
    "listing": (listing, 10),
    "keepalive": (keepalive, 10),
    "keepalive-burst": (partial(keepalive, streams=1, burst=100), 10),
    "watch-event": (watch_event, 10),
}
"""The generator of each operation, and the number of counted rounds."""
