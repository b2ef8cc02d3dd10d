"""A request for every data call that needs a quorum, in kvraft's API and in etcd's.

Each request succeeds on a state that contains its `Fixture`, so a node can refuse it only for the
lack of a quorum. Each write belongs to the fixture's lease, or expires by itself.
"""

import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import ModuleType
from typing import Any
from urllib.parse import quote

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from kvraft.api.common.context import FENCE_KEY
from kvraft.api.execution.methods import descriptors, path_of
from kvraft.etcd import election_pb2 as etcd_election
from kvraft.etcd import kv_pb2 as etcd_kv
from kvraft.etcd import lease_pb2 as etcd_lease
from kvraft.etcd import lock_pb2 as etcd_lock
from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2, session_pb2, watch_pb2
from kvraft_chaos.cluster.observer import NodeError
from kvraft_chaos.run.probes import TTL_MS
from kvraft_client._policy.failures import Effect
from kvraft_client._wire.grpc_errors import failure_from
from kvraft_client._wire.pipeline import DETAILS_KEY, CallFailed

Metadata = tuple[tuple[str, str], ...]

VALUE = b"probe"
READ, WRITE, LEASE, LOCK = "read", "write", "lease call", "lock call"


@dataclass(frozen=True, slots=True)
class Fixture:
    """A lease with a key, a held lock and a won election, all under one prefix."""

    prefix: bytes
    lease_id: int = 0
    token: int = 1
    """The lock's fencing token."""
    elected_at: int = 0
    """The revision that created the key of the election's winner."""

    @property
    def key(self) -> bytes:
        """The name of the key, of the lock and of the election."""
        return self.prefix + b"held"

    @property
    def leader(self) -> etcd_election.LeaderKey:
        """The winner's key in an election of etcd's API, whose locks have the same form."""
        key, lease = b"%b/%x" % (self.key, self.lease_id), self.lease_id
        return etcd_election.LeaderKey(name=self.key, key=key, rev=self.elected_at, lease=lease)

    @property
    def request_id(self) -> bytes:
        """The ID of the lock request."""
        return b"kvraft-probe-%d" % self.lease_id


@dataclass(frozen=True, slots=True)
class QuorumCall:
    """One request to one method."""

    method: MethodDescriptor
    kind: str
    """The group in which a run's summary counts the call."""
    fields: dict[str, Any]
    variant: str = ""
    """Distinguishes several requests to one method."""
    reads: bool = False
    consumes: bool = False
    """Whether a success removes a part of the fixture."""
    metadata: Metadata = ()

    @property
    def is_etcd(self) -> bool:
        return not self.method.full_name.startswith("kvraft.")

    @property
    def name(self) -> str:
        """The call's name in a history, such as `Lease.KeepAlive` or `etcd.KV.Txn:read`."""
        service = self.method.containing_service.name.removesuffix("Service")
        name = f"{'etcd.' if self.is_etcd else ''}{service}.{self.method.name}"
        return f"{name}:{self.variant}" if self.variant else name

    async def send(self, channel: Any, credential: Metadata, timeout_s: float) -> Any:
        """Send the request once. Return the first response, or raise NodeError."""
        method = self.method
        request, response = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
        # On the wire, a stream of one request equals a unary request.
        kind = channel.unary_stream if method.server_streaming else channel.unary_unary
        stub = kind(path_of(method), request.SerializeToString, response.FromString)
        call = stub(request(**self.fields), timeout=timeout_s, metadata=credential + self.metadata)
        try:
            return _accepted(await (call.read() if method.server_streaming else call))
        except grpc.RpcError as error:
            effect = Effect.READ if self.reads else Effect.MUTATION
            raise NodeError(failure_from(error, "", sent=True), effect) from error
        finally:
            call.cancel()


def _accepted(response: object) -> object:
    """Return a response, or raise the error that a stream has reported without a gRPC status."""
    if response is grpc.aio.EOF:
        raise CallFailed(grpc.StatusCode.UNAVAILABLE, "the stream ended without a response")
    if isinstance(response, kv_pb2.PipelineResponse) and response.replies[0].HasField("error"):
        error = response.replies[0].error
        details = [(DETAILS_KEY, error.SerializeToString())]
        raise CallFailed(grpc.StatusCode.UNKNOWN, error.message, details)
    return response


def quorum_calls(fixture: Fixture) -> dict[str, QuorumCall]:
    """Return all calls by name, with requests for this fixture."""
    calls = (*_of_keys(fixture), *_of_leases(fixture), *_of_locks(fixture), *_of_etcd(fixture))
    return {call.name: call for call in calls}


def _service(stubs: ModuleType, kind: str) -> Callable[..., QuorumCall]:
    """Return a function that builds the calls of one service."""
    methods = descriptors(stubs)

    def call(name: str, fields: dict[str, Any], **options: Any) -> QuorumCall:
        method, _, variant = name.partition(":")
        options.setdefault("reads", kind == READ)
        return QuorumCall(methods[method], kind, fields, variant, **options)

    return call


def _pipelined(kind: str, field: str, request: dict[str, Any]) -> QuorumCall:
    return _service(kv_pb2, kind)(f"Pipeline:{field}", {"calls": [{"id": 1, field: request}]})


def _of_keys(fixture: Fixture) -> Iterator[QuorumCall]:
    read, write, watch = _service(kv_pb2, READ), _service(kv_pb2, WRITE), _service(watch_pb2, READ)
    key = {"key": fixture.key}
    leased = {**key, "lease_id": fixture.lease_id}
    put, fence = {**leased, "value": VALUE}, {"lock": fixture.key, "token": fixture.token}
    yield read("Get", key)
    yield read("List", {"prefix": fixture.prefix})
    yield read("Txn:read", {"then": [{"get": key}]})
    yield _pipelined(READ, "get", key)
    yield watch("Watch", key)
    yield watch("History", {"ranges": [{"start": fixture.key, "end": fixture.key + b"\0"}]})
    yield write("Put", put)
    yield write("Put:fenced", {**put, "fences": [fence]})
    yield write("CompareAndSet", {**put, "expect": {"value": VALUE}})
    yield _pipelined(WRITE, "compare_and_set", {**put, "expect": {"value": VALUE}})
    yield write("Update", {**leased, "actions": [{"set": VALUE}]})
    yield write("Txn", {"then": [{"put": put}]})
    yield write("Delete", key, consumes=True)
    last = {"fences": [fence], "release": {"lock": fixture.key}}
    yield write("Txn:releasing", {"then": [{"put": put}], **last}, consumes=True)
    yield write(
        "CompareAndSet:releasing", {**put, "expect": {"value": VALUE}, **last}, consumes=True
    )
    # A response that nothing was written is as stale as a local read.
    yield write("CompareAndSet:mismatch", {**put, "expect": {"value": b"other"}})
    yield write("Delete:absent", {"key": fixture.prefix + b"absent"})
    clause = {**key, "target": kv_pb2.TARGET_EXISTS, "operator": kv_pb2.OPERATOR_EQUAL}
    yield read("Txn:compare", {"condition": {"clause": {**clause, "operands": [{"flag": True}]}}})
    identity = {"idempotency_key": secrets.token_hex().encode()}
    yield _service(session_pb2, WRITE)("Resolve", {"identity": identity})


def _of_leases(fixture: Fixture) -> Iterator[QuorumCall]:
    call, lease = _service(lease_pb2, LEASE), {"lease_id": fixture.lease_id}
    yield call("Grant", {"ttl_ms": TTL_MS})
    yield call("KeepAlive", lease)
    yield _pipelined(LEASE, "keep_alive", lease)
    yield call("Describe", lease, reads=True)
    yield call("List", {"limit": 1}, reads=True)
    yield call("Revoke", lease, consumes=True)


def _of_locks(fixture: Fixture) -> Iterator[QuorumCall]:
    def free_lock() -> dict[str, Any]:
        key = secrets.token_hex(8).encode()
        names = [fixture.prefix + key]
        return {"key": key, "owner": key, "names": names, "lease_id": fixture.lease_id}

    call, fence = _service(lock_pb2, LOCK), {"lock": fixture.key, "token": fixture.token}
    yield call("Acquire", free_lock())
    yield _pipelined(LOCK, "acquire", free_lock())
    yield call("Acquire:reading", {**free_lock(), "reads": [fixture.key]})
    yield call("Confirm", {"key": fixture.request_id})
    yield call("CheckFence", {"fence": fence}, reads=True)
    yield call("Describe", {"name": fixture.key}, reads=True)
    yield call("List", {"prefix": fixture.prefix}, reads=True)
    yield call("Release", {"fence": fence}, consumes=True)


def _of_etcd(fixture: Fixture) -> Iterator[QuorumCall]:
    read, write = _service(etcd_kv, READ), _service(etcd_kv, WRITE)
    key, leased = {"key": fixture.key}, {"lease": fixture.lease_id}
    put = {**key, **leased, "value": VALUE}
    fence = FENCE_KEY, f"{quote(fixture.key)}={fixture.token}"
    yield read("Range", key)
    yield read("Range:fenced", {**key, "serializable": True}, metadata=(fence,))
    yield read("RangeStream", key)
    yield read("Txn:read", {"success": [{"request_range": key}]})
    yield read("Txn:compare", {"compare": [{**key, "result": "GREATER", "version": 0}]})
    yield write("Put", put)
    yield write("Txn", {"success": [{"request_put": put}]})
    yield write("DeleteRange", key, consumes=True)

    lease, lease_id = _service(etcd_lease, LEASE), {"ID": fixture.lease_id}
    yield lease("LeaseGrant", {"TTL": TTL_MS // 1_000})
    yield lease("LeaseKeepAlive", lease_id)
    yield lease("LeaseTimeToLive", lease_id, reads=True)
    yield lease("LeaseLeases", {}, reads=True)
    yield lease("LeaseRevoke", lease_id, consumes=True)

    lock, election = _service(etcd_lock, LOCK), _service(etcd_election, LOCK)
    leader = fixture.leader
    yield lock("Lock", {"name": fixture.prefix + b"free-lock", **leased})
    yield lock("Unlock", {"key": leader.key}, consumes=True)
    yield election("Campaign", {"name": fixture.prefix + b"free-election", **leased})
    yield election("Proclaim", {"leader": leader, "value": VALUE})
    yield election("Leader", {"name": fixture.key}, reads=True)
    yield election("Observe", {"name": fixture.key}, reads=True)
    yield election("Resign", {"leader": leader}, consumes=True)
