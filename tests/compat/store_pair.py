"""Sends each request to etcd and to kvraft, and fails on the first difference.

Both stores start empty, so even their revisions must be equal.
"""

import itertools
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import grpc
from google.protobuf import text_format
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvraft.etcd import auth_pb2, election_pb2, kv_pb2, lease_pb2, lock_pb2, maintenance_pb2
from kvraft.etcd.kv_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvraft.etcd.mvcc_pb2 import KeyValue
from kvraft.etcd.watch_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvraft.etcd.watch_pb2_grpc import WatchStub

LIMIT_S = 60.0
CHANNEL_OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0))
ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
METHODS = {
    method.input_type: method
    for module in (auth_pb2, election_pb2, kv_pb2, lease_pb2, lock_pb2, maintenance_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if method.client_streaming or not method.server_streaming
}
"""The method that answers each type of request with one response."""
OPERATIONS = {
    RangeRequest: "request_range",
    PutRequest: "request_put",
    DeleteRangeRequest: "request_delete_range",
    TxnRequest: "request_txn",
}
SORTED_FIELDS = {
    RangeRequest.VERSION: "version",
    RangeRequest.CREATE: "create_revision",
    RangeRequest.MOD: "mod_revision",
    RangeRequest.VALUE: "value",
}


class Difference(AssertionError):  # noqa: N818
    """The stores disagree."""


def txn(success=(), failure=(), compare=()) -> TxnRequest:
    def operations(requests):
        return [RequestOp(**{OPERATIONS[type(each)]: each}) for each in requests]

    return TxnRequest(compare=compare, success=operations(success), failure=operations(failure))


def shown(value: object) -> str:
    if isinstance(value, Message):
        value = f"{type(value).__name__} {text_format.MessageToString(value, as_one_line=True)}"
    return str(value)[:2000]


def require_equal(subject: object, expected: object, actual: object) -> None:
    if expected != actual:
        raise Difference(
            f"{shown(subject)}\n  etcd:   {shown(expected)}\n  kvraft: {shown(actual)}"
        )


def nested_messages(message: Message) -> Iterator[Message]:
    """Yield a message and the messages inside it, except for keys, which may be thousands."""
    yield message
    for descriptor, value in message.ListFields():
        if descriptor.message_type not in (None, KeyValue.DESCRIPTOR):
            for each in [value] if isinstance(value, Message) else value:
                yield from nested_messages(each)


def normalize(request: Message, response: Message) -> None:
    """Clear the parts of a response in which two correct stores may differ."""
    if response.HasField("header"):
        for name in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(name)
    match response:
        case kv_pb2.RangeResponse():
            _normalize_range(request, response)
        case kv_pb2.TxnResponse():
            branch = request.success if response.succeeded else request.failure
            for operation, result in zip(branch, response.responses, strict=False):
                name = operation.WhichOneof("request")
                if result.WhichOneof("response") == name.replace("request", "response"):
                    normalize(getattr(operation, name), result.ListFields()[0][1])
        case lease_pb2.LeaseTimeToLiveResponse():
            response.keys.sort()
            if max(0, response.grantedTTL - 300) < response.TTL <= response.grantedTTL:
                response.TTL = response.grantedTTL
        case lease_pb2.LeaseLeasesResponse():
            response.leases.sort(key=lambda lease: lease.ID)
        case auth_pb2.AuthStatusResponse():
            response.authRevision = 0


def _normalize_range(request: RangeRequest, response: kv_pb2.RangeResponse) -> None:
    if request.keys_only:  # etcd reports the lease only with some of the sort options
        for entry in response.kvs:
            entry.lease = 0
    if not (name := SORTED_FIELDS.get(request.sort_target)):
        return
    # The order of ties is undefined, and so is the choice among those that the limit cuts off.
    ties = itertools.groupby(response.kvs, lambda entry: getattr(entry, name))
    groups = [sorted(group, key=lambda entry: entry.key) for _, group in ties]
    if response.more and groups:
        groups[-1] = [KeyValue(**{name: getattr(entry, name)}) for entry in groups[-1]]
    ordered = kv_pb2.RangeResponse(kvs=itertools.chain(*groups))
    response.ClearField("kvs")
    response.MergeFrom(ordered)


class Node:
    """A connection to one node, with one watch stream."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint, CHANNEL_OPTIONS)
        self.falsify: Callable[[Message], None] = lambda _response: None
        self.stream = WatchStream(self._channel, lambda response: self.falsify(response))  # noqa: PLW0108

    def call(self, request: Message) -> Message | tuple[str, str]:
        """Return the response, or the code and the text of the error."""
        method = METHODS[request.DESCRIPTOR]
        path = f"/{method.containing_service.full_name}/{method.name}"
        try:
            if method.client_streaming:
                send = self._channel.stream_stream(path)
                (encoded,) = itertools.islice(send(iter([request.SerializeToString()]), LIMIT_S), 1)
            else:
                encoded = self._channel.unary_unary(path)(request.SerializeToString(), LIMIT_S)
        except grpc.RpcError as error:
            return error.code().name, error.details()
        response = GetMessageClass(method.output_type).FromString(encoded)
        self.falsify(response)
        return response

    def revision(self) -> int:
        """Wait until the node has applied every acknowledged write, and return its revision."""
        response = self.call(RangeRequest(key=b"absent"))
        assert isinstance(response, Message), response
        return response.header.revision

    def clear(self) -> None:
        """Delete all keys and leases."""
        while page := self.call(RangeRequest(**ALL_KEYS, limit=5000, keys_only=True)).kvs:
            deleted = self.call(DeleteRangeRequest(key=b"\0", range_end=page[-1].key + b"\0"))
            assert isinstance(deleted, Message), deleted
        for lease in self.call(lease_pb2.LeaseLeasesRequest()).leases:
            self.call(lease_pb2.LeaseRevokeRequest(ID=lease.ID))

    def close(self) -> None:
        self.stream.close()
        self._channel.close()


@dataclass
class Watch:
    request: WatchCreateRequest
    events: list[Message] = field(default_factory=list)
    complete_at: int = 0
    """The revision of the last event in a message that was not a fragment."""
    end: WatchResponse | None = None


class WatchStream:
    """Collects the events of each watch. Stores may pack events into messages differently."""

    def __init__(self, channel: grpc.Channel, falsify: Callable[[Message], None]) -> None:
        self.watches: dict[int, Watch] = {}
        self._falsify, self._progress, self._created = falsify, 0, []
        self._requests, self._responses = queue.SimpleQueue(), queue.SimpleQueue()
        self._call = WatchStub(channel).Watch(iter(self._requests.get, None))
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def create(self, request: WatchCreateRequest) -> WatchResponse:
        self._creating = request
        self._requests.put(WatchRequest(create_request=request))
        self._receive_until(lambda: self._created)
        return self._created.pop()

    def wait_for_end(self, watch_id: int) -> WatchResponse:
        self._receive_until(lambda: self.watches[watch_id].end)
        return self.watches[watch_id].end

    def cancel(self, watch_id: int) -> Watch:
        self._requests.put(WatchRequest(cancel_request={"watch_id": watch_id}))
        self.wait_for_end(watch_id)
        return self.watches.pop(watch_id)

    def progress(self, revision: int) -> int:
        """Request progress reports until one reaches `revision`, and return its revision."""
        self._receive_until(lambda: self._progress >= revision, WatchRequest(progress_request={}))
        return self._progress

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()
        self._reader.join()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._responses.put(response)
        except grpc.RpcError as error:
            self._responses.put(error)

    def _receive_until(self, is_done: Callable[[], object], prompt: Message | None = None) -> None:
        deadline = time.monotonic() + LIMIT_S
        while not is_done():
            assert time.monotonic() < deadline, "the watch stream sent no answer in time"
            if prompt is not None:  # etcd ignores the request while a watch lags
                self._requests.put(prompt)
            with suppress(queue.Empty):
                while not is_done():
                    self._take(self._responses.get(timeout=0.05))

    def _take(self, response: WatchResponse | grpc.RpcError) -> None:
        assert isinstance(response, WatchResponse), response
        self._falsify(response)
        if response.created:
            self._created.append(response)
            if not response.canceled:
                self.watches[response.watch_id] = Watch(self._creating)
        elif response.watch_id == -1:
            self._progress = response.header.revision
        elif response.canceled:
            # etcd also confirms the cancellation of a watch that a compaction has already ended.
            if (watch := self.watches.get(response.watch_id)) and watch.end is None:
                watch.end = response
        elif response.events:
            watch = self.watches[response.watch_id]
            assert response.events[0].kv.mod_revision > watch.complete_at, "a split revision"
            assert watch.request.fragment or not response.fragment
            watch.events += response.events
            if not response.fragment:
                watch.complete_at = response.events[-1].kv.mod_revision


class StorePair:
    """etcd and kvraft with the same history. Requests go to kvraft's nodes in turn."""

    def __init__(self, etcd: str, kvraft: list[str]) -> None:
        # Each node has its own partner, so that both watch streams assign the same IDs.
        self.nodes = [(Node(etcd), Node(endpoint)) for endpoint in kvraft]
        self._turns = itertools.cycle(self.nodes)
        self.revision = self.nodes[0][0].revision()
        self.compacted = 0
        self.seen: Counter[str] = Counter()

    def call(self, request: Message) -> Message | None:
        """Return the normalized response, or None if both stores refuse the request alike."""
        nodes = next(self._turns)
        if _may_be_stale(request):
            nodes[1].revision()
        results = [node.call(request) for node in nodes]
        for response in results:
            if isinstance(response, Message):
                normalize(request, response)
        require_equal(request, *results)
        if not isinstance(results[0], Message):
            self.seen[results[0][1]] += 1
            return None
        self.seen[type(request).__name__] += 1
        self.revision = max(self.revision, results[0].header.revision)
        return results[0]

    def put(self, key: bytes, value: bytes = b"", **options: object) -> None:
        self.call(PutRequest(key=key, value=value, **options))

    def compact(self, revision: int) -> None:
        self.compare_events()  # a compaction would end a lagging watch in only one store
        if self.call(CompactionRequest(revision=revision, physical=True)):
            self.compacted = revision

    def watch(self, **options: object) -> None:
        request, nodes = WatchCreateRequest(**options), next(self._turns)
        nodes[1].revision()
        responses = [node.stream.create(request) for node in nodes]
        for response in responses:
            normalize(request, response)
        require_equal(request, *responses)
        self.seen[responses[0].cancel_reason or "WatchCreateRequest"] += 1
        if not responses[0].canceled and 0 < request.start_revision < self.compacted:
            watch_id = responses[0].watch_id
            ends = [node.stream.wait_for_end(watch_id).compact_revision for node in nodes]
            require_equal(request, *ends)
            # etcd reports no progress on the stream until the client cancels this watch.
            require_equal(request, *(node.stream.cancel(watch_id).events for node in nodes))
            self.seen["compacted watch"] += 1

    def cancel_a_watch(self) -> None:
        self.compare_events()
        nodes = next(self._turns)
        for watch_id in list(nodes[0].stream.watches)[:1]:
            ends = [node.stream.cancel(watch_id).end for node in nodes]
            for end in ends:
                normalize(end, end)
            require_equal("the cancellation of a watch", *ends)

    def compare_events(self) -> None:
        """Compare the events that every watch has received up to a report of progress."""
        watched = [nodes for nodes in self.nodes if nodes[0].stream.watches]
        starts = [w.request.start_revision for n in watched for w in n[0].stream.watches.values()]
        # Earlier reports cannot have a new revision. etcd sends none before all watches start.
        for _ in range(self.revision, max(self.revision + 1, *starts) if starts else 0):
            self.put(b"progress")
        for nodes in watched:
            require_equal("progress", *(node.stream.progress(self.revision) for node in nodes))
            for watch_id, expected in nodes[0].stream.watches.items():
                self._compare_watch(expected, nodes[1].stream.watches[watch_id])

    def _compare_watch(self, expected: Watch, actual: Watch) -> None:
        require_equal(expected.request, expected.end, actual.end)
        for events in itertools.zip_longest(expected.events, actual.events):
            for event in filter(None, events):
                if event.kv.mod_revision <= self.compacted:  # etcd has discarded the old value
                    event.ClearField("prev_kv")
            require_equal(expected.request, *events)
            self.seen["events"] += 1
        expected.events, actual.events = [], []

    def close(self) -> None:
        for node in itertools.chain(*self.nodes):
            node.close()


def _may_be_stale(request: Message) -> bool:
    """Return whether a node may answer the request before it has applied the last write."""
    if isinstance(request, TxnRequest) and not (request.success or request.failure):
        return True
    return type(request) not in OPERATIONS or any(
        isinstance(each, RangeRequest) and each.serializable for each in nested_messages(request)
    )
