"""Fake nodes that share a table of members, which calls and tests change."""
# ruff: noqa: N802 - gRPC gives the methods of a servicer their names

import threading
from typing import Any

import grpc

from kvraft.v1 import cluster_pb2
from tests.support.client.fake_node import NAMES, NO_QUORUM, FakeNode, FakeStore, deny

UNKNOWN_MEMBER = deny(grpc.StatusCode.NOT_FOUND, "MEMBER_UNKNOWN")


class MemberNode(FakeNode):
    """A node that answers from the table of its cluster, unless it is cut off."""

    def __init__(self, name: str, cluster: FakeCluster, port: int = 0) -> None:
        self.cluster = cluster
        self.old_table: list[cluster_pb2.Member] | None = None
        """What it knew when it was cut off."""
        super().__init__(name, cluster.store, port)

    def Members(self, request: Any, context: Any) -> Any:
        if self.old_table is not None and request.linearizable:
            NO_QUORUM(request, context)
        return cluster_pb2.MembersResponse(
            header=self.header(), members=self.old_table or self.cluster.table()
        )

    def WatchMembers(self, request: Any, context: Any) -> Any:
        if not self.cluster.announces:
            context.abort(grpc.StatusCode.UNIMPLEMENTED, "no such method")
        self.calls.append(("WatchMembers", request))
        sent, is_last = None, False
        while context.is_active() and not is_last:
            is_last = self.released.wait(0.005)
            endpoints = {
                each.name: each.endpoint for each in self.old_table or self.cluster.table()
            }
            if endpoints != sent:
                yield cluster_pb2.WatchMembersResponse(header=self.header(), endpoints=endpoints)
            sent = endpoints

    def leave(self) -> None:
        """Stop like a removed node, which first ends its streams."""
        self.released.set()
        self._server.stop(1).wait(5)

    def AddMembers(self, request: Any, context: Any) -> Any:
        self.cluster.changes.append(f"add {' '.join(sorted(request.peer_addresses))}")
        for name, address in request.peer_addresses.items():
            new = cluster_pb2.Member(name=name, peer_address=address, is_learner=True)
            self.cluster.members.setdefault(name, new)
        return cluster_pb2.AddMembersResponse(header=self.header())

    def RemoveMember(self, request: Any, context: Any) -> Any:
        if self.cluster.members.pop(request.name, None) is None:
            UNKNOWN_MEMBER(request, context)
        self.cluster.changes.append(f"remove {request.name}")
        return cluster_pb2.RemoveMemberResponse(header=self.header())

    def run(self, request: Any, context: Any, default: Any = None, method: Any = None) -> Any:
        if self.old_table is not None and NAMES[type(request)] not in (
            "Status",
            "Members",
            "Watch",
        ):
            NO_QUORUM(request, context)

        def locked(*call: Any) -> Any:
            with self.cluster.lock:
                return default(*call)

        return super().run(request, context, default and locked, method)

    def cut_off(self) -> None:
        """Let it keep the table as it is now, and reach no majority."""
        self.old_table, self.has_quorum = self.cluster.table(), False


class FakeCluster:
    """The table, and the nodes that were started."""

    def __init__(self, cluster_id: int = 7) -> None:
        self.store = FakeStore(cluster_id)
        self.lock = threading.RLock()
        self.members: dict[str, cluster_pb2.Member] = {}
        self.nodes: dict[str, MemberNode] = {}
        self.changes: list[str] = []
        """What calls have done, in order."""
        self.announces = False
        """Whether the nodes serve WatchMembers. Otherwise the client must poll."""

    def table(self) -> list[cluster_pb2.Member]:
        with self.lock:
            return [each for _, each in sorted(self.members.items())]

    def record(self, name: str, **fields: Any) -> None:
        """Write a member into the table; by default a voter."""
        usual = {"peer_address": f"{name}.test:4380", "disk_id": "0f"}
        with self.lock:
            self.members[name] = cluster_pb2.Member(name=name, **usual | fields)

    def join(self, name: str, port: int = 0) -> MemberNode:
        """Start a voter."""
        node = self.nodes[name] = MemberNode(name, self, port)
        self.record(name, endpoint=node.endpoint)
        return node

    def drop(self, name: str) -> None:
        """Take a member out of the table; its node goes on."""
        with self.lock:
            del self.members[name]
            if self.store.leader == name:
                self.store.leader = min(self.members)
                self.store.term += 1

    def stop(self) -> None:
        for node in self.nodes.values():
            node.stop()
