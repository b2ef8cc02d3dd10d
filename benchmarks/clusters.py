"""Three nodes of kvraft or etcd for the loads of production size, behind one interface."""

import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc

from benchmarks import private_cluster
from benchmarks.peers import etcd
from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster
from kvraft.etcd import kv_pb2, kv_pb2_grpc, maintenance_pb2, maintenance_pb2_grpc

NODES = range(private_cluster.NODES)
CALL_S, LIMIT_S, POLL_S = 30.0, 300.0, 0.05
READ_S = 1.0
"""Timeout of the read that probes a node. etcd can lose a read that arrives while it starts."""


def connect(endpoint: str) -> grpc.Channel:
    """Open a channel that has a connection of its own, and therefore no earlier backoff."""
    options = (("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1))
    return grpc.insecure_channel(endpoint, options)


class Cluster(ABC):
    """The processes of a store. A node is named by its position in `endpoints`."""

    def __init__(self, endpoints: list[str], directory: Path) -> None:
        self.endpoints, self.directory = endpoints, directory

    @abstractmethod
    def pid(self, node: int) -> int:
        """Return the process ID of a running node."""

    @abstractmethod
    def kill(self, node: int) -> None:
        """Send SIGKILL to a node, and wait until it has exited."""

    @abstractmethod
    def start(self, node: int) -> None:
        """Start a killed node, without waiting until it is ready."""

    @abstractmethod
    def erase(self, node: int) -> None:
        """Delete a killed node's data, so that its next start copies the data from the leader."""

    def status(self, node: int) -> maintenance_pb2.StatusResponse:
        """Return a node's status."""
        with connect(self.endpoints[node]) as channel:
            stub = maintenance_pb2_grpc.MaintenanceStub(channel)
            found: maintenance_pb2.StatusResponse
            found = stub.Status(maintenance_pb2.StatusRequest(), timeout=CALL_S)
            return found

    def leader(self) -> int:
        """Return the leader's position."""
        for node in NODES:
            if (status := self.status(node)).leader == status.header.member_id:
                return node
        raise ClusterError("the cluster has no leader")

    def wait_until_serving(self, node: int) -> None:
        """Wait until a node serves a linearizable read, for which it must have caught up."""
        end = time.monotonic() + LIMIT_S
        while time.monotonic() < end:
            with connect(self.endpoints[node]) as channel, suppress(grpc.RpcError):
                kv_pb2_grpc.KVStub(channel).Range(kv_pb2.RangeRequest(key=b"x"), timeout=READ_S)
                return
            time.sleep(POLL_S)
        raise ClusterError(f"{self.endpoints[node]} served no read within {LIMIT_S:.0f} s")

    def etcdctl(self, node: int, *words: str) -> None:
        """Run etcdctl against a node. Raises ClusterError if it fails."""
        options = ["--endpoints", self.endpoints[node], f"--command-timeout={LIMIT_S:.0f}s"]
        command = [etcd.find_etcdctl() or "etcdctl", *options, *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterError(f"etcdctl {' '.join(words)} failed: {done.stderr.strip()}")


class KvraftCluster(Cluster):
    def __init__(self, cluster: LocalCluster, options: Sequence[str]) -> None:
        super().__init__([node.endpoint for node in cluster.nodes], cluster.directory)
        self._cluster, self._options = cluster, options

    def pid(self, node: int) -> int:
        return private_cluster.pid_of(self._cluster.nodes[node])

    def kill(self, node: int) -> None:
        private_cluster.kill(self._cluster.nodes[node])
        private_cluster.bury(self._cluster.nodes[node])

    def start(self, node: int) -> None:
        own = self._cluster.nodes[node]
        rejoin = () if own.data.exists() else (own.name,)
        started = local_cluster.start(self._cluster, self._options, rejoin)
        assert started == [own], "another node has exited"

    def erase(self, node: int) -> None:
        shutil.rmtree(self._cluster.nodes[node].data)


class _Etcd(Cluster):
    def __init__(self, cluster: etcd.EtcdCluster) -> None:
        super().__init__(cluster.endpoints, cluster.directory)
        self._cluster = cluster
        self._member_ids: dict[int, int] = {}

    def pid(self, node: int) -> int:
        return self._cluster.pid(node)

    def kill(self, node: int) -> None:
        self._member_ids[node] = self.status(node).header.member_id
        self._cluster.kill(node)

    def start(self, node: int) -> None:
        self._cluster.start(node)

    def erase(self, node: int) -> None:
        """Also replace the member, because etcd does not accept a member that has lost its data."""
        name, other = f"e{node}", (node + 1) % len(NODES)
        peer_url = f"http://{etcd.HOST}:{self._cluster.peer_ports[node]}"
        shutil.rmtree(self.directory / name)
        self._change_members(other, "remove", f"{self._member_ids[node]:x}")
        self._change_members(other, "add", name, "--peer-urls", peer_url)

    def _change_members(self, node: int, *words: str) -> None:
        """etcd rejects a change until its members have been connected for five seconds."""
        end = time.monotonic() + CALL_S
        while time.monotonic() < end:
            with suppress(ClusterError):
                self.etcdctl(node, "member", *words)
                return
            time.sleep(READ_S)
        self.etcdctl(node, "member", *words)


@contextmanager
def kvraft_cluster(options: Sequence[str] = ()) -> Iterator[Cluster]:
    """Start kvraft with options of `kvraft serve`; stop it and delete its data on exit."""
    with private_cluster.private_cluster() as cluster:
        private_cluster.start(cluster, options)
        yield KvraftCluster(cluster, options)


@contextmanager
def etcd_cluster(binary: str) -> Iterator[Cluster]:
    """Start etcd; stop it and delete its data on exit."""
    with etcd.etcd_cluster(binary) as servers:
        yield _Etcd(servers)
