"""A node with scripted faults over real gRPC. The real state machine answers all other requests.

Several nodes may share one `FakeStore`. Nothing is replicated, so the answers that describe a
cluster, such as the status, are made up here.
"""
# ruff: noqa: N802 - gRPC gives the methods of a servicer their names

import threading
from collections import defaultdict
from concurrent import futures
from functools import partial

import grpc

from kvraft.v1 import cluster_pb2, kv_pb2, lease_pb2, lock_pb2, watch_pb2
from tests.support.client.fake_answers import NO_QUORUM, bare, deny, lost
from tests.support.client.fake_pipeline import FakePipeline
from tests.support.client.fake_store import METHODS, FakeStore

__all__ = ["NO_QUORUM", "FakeNode", "FakeStore", "bare", "deny", "lost"]

NAMES = {request: method.name for request, method in METHODS.items()} | {
    lease_pb2.LeaseServiceListRequest: "ListLeases",
    lock_pb2.LockServiceListRequest: "ListLocks",
    lock_pb2.LockServiceDescribeRequest: "DescribeLock",
}
"""The names of the methods in scripts. An Acquire outside a pipeline is "AcquireStream"."""
REAL = {
    *("KVService", "LeaseService", "LockService", "SessionService"),
    *("Limits", "SetLimits", "SetInvariant", "ListInvariants", "GuardPrefix", "ListGuards"),
    *("History", "WhoAmI"),
}
"""The services and methods that the store answers. Others exist only if the node defines them."""


class FakeNode:
    """One server. `script[method]` is a list of actions, each used once, before the default."""

    def __init__(
        self, name="n1", store=None, port=0, credentials=None, pipeline=True, follows=True,
        host="127.0.0.1",
    ):  # fmt: skip
        self.name = name
        self.store = store or FakeStore()
        self.script = defaultdict(list)
        self.calls = []
        self.has_quorum, self.contention = True, {}
        """The values that Status and Contention report."""
        self.notifies_waiters = True
        """False: a queued lock request gets no further response."""
        self.releases_abandoned = True
        """Whether a queued lock request ends with its stream, without a grace period."""
        self.cut_after, self.next_cuts = None, []
        """The number of responses until a watch breaks, and the same for the watches after it."""
        self.watchers = self.streams = 0
        """The numbers of open watches, and of all pipelines so far."""
        self.released = threading.Event()
        self.pipeline = FakePipeline(self, follows=follows) if pipeline else None
        self._server = grpc.server(
            futures.ThreadPoolExecutor(80),
            list(self._handlers()),
            options=[("grpc.so_reuseport", 0)],
        )
        address = f"{host}:{port}"
        if credentials is None:
            self.port = self._server.add_insecure_port(address)
        else:
            self.port = self._server.add_secure_port(address, credentials)
        self.endpoint = f"{host}:{self.port}"
        self._server.start()

    def _handlers(self):
        for request, method in METHODS.items():
            service, own = method.containing_service, getattr(self, method.name, None)
            if own is None and REAL.isdisjoint((service.name, method.name)):
                continue
            if method.client_streaming:
                kind, serve = grpc.stream_stream_rpc_method_handler, own
            elif method.server_streaming:
                kind, serve = grpc.unary_stream_rpc_method_handler, own
            else:
                kind, serve = grpc.unary_unary_rpc_method_handler, partial(self.run, default=own)
            handler = kind(serve, request.FromString, lambda answer: answer.SerializeToString())
            yield grpc.method_handlers_generic_handler(service.full_name, {method.name: handler})

    def hang(self, request, context):
        """An action that answers nothing until the node is stopped."""
        self.released.wait(30)
        context.abort(grpc.StatusCode.INTERNAL, "released")

    def die(self, request, context):
        """An action that ends the node before it answers."""
        self._server.stop(0)
        self.released.wait(30)

    def cut(self, request, context):
        """An action that breaks the stream which carries the call."""
        context.cut()

    def stop(self):
        self.released.set()
        self._server.stop(0).wait(5)

    def named(self, method):
        """The requests of one method that arrived."""
        return [request for name, request in self.calls if name == method]

    def run(self, request, context, default=None, method=None):
        """Record a request, and answer it by the script, by `default`, or else from the store."""
        method = method or NAMES[type(request)]
        self.calls.append((method, request))
        action = self.script[method].pop(0) if self.script[method] else None
        if action is not None and not getattr(action, "afterwards", False):
            answer = action(request, context)
            if answer is not None:
                return answer
            action = None
        answer = self._signed((default or self.store.execute)(request, context))
        if action is not None:
            action(request, context)
        return answer

    def header(self):
        return self._signed(kv_pb2.GetResponse(header={"revision": self.store.revision})).header

    def _signed(self, answer):
        """Put this node's name, term and cluster into the header of a response, if it has one."""
        if hasattr(answer, "header") and answer.HasField("header"):
            header, store = answer.header, self.store
            header.cluster_id, header.node, header.raft_term = (
                store.cluster_id,
                self.name,
                store.term,
            )
        return answer

    # -- streams

    def Pipeline(self, requests, context):
        self.streams += 1
        if self.pipeline is None:
            context.abort(grpc.StatusCode.UNIMPLEMENTED, "no such method")
        yield from self.pipeline.serve(requests, context)

    def KeepAlive(self, requests, context):
        return (self.run(request, context) for request in requests)

    def Acquire(self, request, context, method="AcquireStream"):
        responses = self.store.responses(request, context)
        last = self.run(request, context, lambda *_: next(filter(None, responses)), method)
        yield last
        while last.HasField("queued") and self._is_serving(context):
            if not self.notifies_waiters:
                self.released.wait(0.02)
            elif response := next(responses):
                yield (last := self._signed(response))
        if last.HasField("queued") and self.releases_abandoned:
            queued = [each.key for each in self.store.lock_requests if not each.tokens]
            if request.key in queued:
                self.store.release(request.key, end_lease=request.HasField("ttl_ms"))

    def Watch(self, request, context):
        self.watchers += 1
        try:
            responses = _by_revision(self.store.responses(request, context))
            yield self.run(request, context, lambda *_: next(responses))
            for response in responses:
                if not self._is_serving(context):
                    return
                if self.cut_after == 0:
                    self.cut_after = self.next_cuts.pop() if self.next_cuts else None
                    context.abort(grpc.StatusCode.UNAVAILABLE, "cut")
                if response:
                    if self.cut_after is not None:
                        self.cut_after -= 1
                    yield response
        finally:
            self.watchers -= 1

    def _is_serving(self, context):
        return context.is_active() and not self.released.is_set()

    # -- answers that describe the cluster

    def Status(self, request, context):
        leads = self.name == self.store.leader
        return cluster_pb2.StatusResponse(
            header=self.header(),
            role=cluster_pb2.ROLE_LEADER if leads else cluster_pb2.ROLE_FOLLOWER,
            leader=self.store.leader,
            leader_endpoint=self.store.leader_endpoint,
            commit_index=12,
            applied_index=12,
            quorum_reachable=self.has_quorum,
            version="0.1.0",
            disk_id="0f",
            election_timeout_ms=500,
            peers=[cluster_pb2.PeerStatus(name="n9", connected=True, match_index=11)],
            counters={"fsyncs": 3, "entries": 5},
        )

    def TransferLeadership(self, request, context):
        leader = self.store.leader = request.to if request.HasField("to") else "n2"
        return cluster_pb2.TransferLeadershipResponse(header=self.header(), leader=leader)

    def HoldUpgrade(self, request, context):
        return cluster_pb2.HoldUpgradeResponse(header=self.header())

    def StateHash(self, request, context):
        hashes = [
            cluster_pb2.NodeHash(node=name, index=12, revision=9, digest="ab")
            for name in ("n1", "n2")
        ]
        return cluster_pb2.StateHashResponse(header=self.header(), hashes=hashes, missing=["n3"])

    def Contention(self, request, context):
        return cluster_pb2.ContentionResponse(header=self.header(), **self.contention)

    def Snapshot(self, request, context):
        parts = self.run(request, context, lambda *_: [b"head", b"body", b"tail"])
        yield cluster_pb2.SnapshotResponse(index=12, revision=9, total_bytes=12, chunk=parts[0])
        for part in parts[1:]:
            yield cluster_pb2.SnapshotResponse(chunk=part)


def _by_revision(responses):
    """Split watch responses into one for each revision, so that their number is predictable."""
    yield (last := next(filter(None, responses)))
    for response in responses:
        if response is None:
            yield None
            continue
        for revision in range(last.revision + 1, response.revision + 1):
            events = [each for each in response.events if each.entry.mod_revision == revision]
            yield watch_pb2.WatchResponse(events=events, revision=revision)
        last = response
