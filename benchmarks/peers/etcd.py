"""Starts a three-node etcd, and makes the few calls that the benchmarks need."""

import asyncio
import contextlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc

from benchmarks.peers.servers import Servers
from kvraft.config import PORT_STEP
from kvraft_chaos.machine import free_base_port

HOST = "127.0.0.1"
READY_S = 30.0
CALL_S = 30.0
KV, LEASE, LOCK = "etcdserverpb.KV", "etcdserverpb.Lease", "v3lockpb.Lock"
MAINTENANCE = "etcdserverpb.Maintenance"
LOCK_TTL_S = 10
MOD_REVISION = 2
"""`Compare.target` for a modification revision."""


def find_etcd() -> str | None:
    """Return the path of etcd on PATH or beside the interpreter, or None if it is not installed."""
    beside = Path(sys.executable).parent / "etcd"
    return shutil.which("etcd") or (str(beside) if beside.exists() else None)


def find_etcdctl() -> str | None:
    """Return the path of the etcdctl beside etcd, or None if either is not installed."""
    binary = find_etcd()
    return binary and shutil.which("etcdctl", path=Path(binary).parent)


def version(binary: str) -> str:
    """Return the version that the binary reports, e.g. "etcd 3.5.1"."""
    told = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True)
    return "etcd " + told.stdout.split("etcd Version:")[1].split()[0]


class EtcdCluster:
    """Three etcd servers with default settings, which can be killed and started one by one."""

    def __init__(self, binary: str, directory: Path, relay_offset: int = 0) -> None:
        """The servers dial each other `relay_offset` above their `peer_ports`."""
        self._binary, self.directory, self._relay_offset = binary, directory, relay_offset
        base = free_base_port(3, PORT_STEP)
        ports = [base + number * PORT_STEP for number in range(3)]
        self.endpoints = [f"{HOST}:{port}" for port in ports]
        self.peer_ports = [port + 1 for port in ports]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        """The running servers, by their position in `endpoints`."""

    def pid(self, number: int) -> int:
        """Return the process ID of a running server."""
        return self.processes[number].pid

    def start(self, number: int, *, is_new_cluster: bool = False) -> None:
        """Start a server, without waiting until it is ready."""
        peers = [f"http://{HOST}:{port + self._relay_offset}" for port in self.peer_ports]
        members = ",".join(f"e{each}={url}" for each, url in enumerate(peers))
        name, client, peer = f"e{number}", f"http://{self.endpoints[number]}", peers[number]
        command = [self._binary, "--name", name, "--data-dir", str(self.directory / name)]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", f"http://{HOST}:{self.peer_ports[number]}"]
        command += ["--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", members, "--log-level", "error"]
        command += ["--initial-cluster-state", "new" if is_new_cluster else "existing"]
        with (self.directory / "log").open("ab") as log:
            # Linux shares the processors between sessions, and each kvraft node has its own.
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        self.processes[number] = process

    def kill(self, number: int) -> None:
        """Send SIGKILL to a server, and wait until it has exited."""
        process = self.processes.pop(number)
        process.kill()
        process.wait()


@contextlib.contextmanager
def etcd_cluster(binary: str, *, relay_offset: int = 0) -> Iterator[EtcdCluster]:
    """Start three etcd servers; stop them and delete their data on exit."""
    with tempfile.TemporaryDirectory(prefix="etcd-bench-") as directory:
        cluster = EtcdCluster(binary, Path(directory), relay_offset)
        try:
            for number in range(len(cluster.endpoints)):
                cluster.start(number, is_new_cluster=True)
            yield cluster
        finally:
            for number in list(cluster.processes):
                cluster.kill(number)


@contextlib.contextmanager
def etcd_servers(binary: str) -> Iterator[Servers]:
    """Like `etcd_cluster`, for a measurement that kills no server."""
    with etcd_cluster(binary) as cluster:
        yield Servers(cluster.endpoints, [each.pid for each in cluster.processes.values()])


class EtcdClient:
    """A minimal etcd client that makes unary calls on one gRPC channel per node."""

    def __init__(self, endpoints: list[str]) -> None:
        self._pb: Any = grpc.protos("benchmarks/peers/etcd.proto")
        self._endpoints = endpoints
        self._channels: list[grpc.aio.Channel] = []

    async def __aenter__(self) -> Self:
        self._channels = [grpc.aio.insecure_channel(each) for each in self._endpoints]
        self._ranges = [self._method(each, "Range") for each in self._channels]
        self._puts = [self._method(each, "Put") for each in self._channels]
        self._txns = [self._method(each, "Txn") for each in self._channels]
        self._grants = [self._method(each, "LeaseGrant", LEASE) for each in self._channels]
        self._revokes = [self._method(each, "LeaseRevoke", LEASE) for each in self._channels]
        self._locks = [self._method(each, "Lock", LOCK) for each in self._channels]
        self._statuses = [self._method(each, "Status", MAINTENANCE) for each in self._channels]
        await self._until_ready()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for channel in self._channels:
            await channel.close()

    def _method(self, channel: grpc.aio.Channel, name: str, service: str = KV) -> Any:
        answer = getattr(self._pb, f"{name}Response")
        request = getattr(self._pb, f"{name}Request")
        return channel.unary_unary(
            f"/{service}/{name}",
            request_serializer=request.SerializeToString,
            response_deserializer=answer.FromString,
        )

    async def _until_ready(self) -> None:
        async with asyncio.timeout(READY_S):
            for number in range(len(self._channels)):
                while True:
                    try:
                        await self.put(b"ready", b"", number)
                        break
                    except grpc.aio.AioRpcError:
                        await asyncio.sleep(0.05)

    async def put(self, key: bytes, value: bytes, caller: int = 0) -> None:
        """Write a key."""
        method = self._puts[caller % len(self._puts)]
        await method(self._pb.PutRequest(key=key, value=value), timeout=CALL_S)

    async def get(self, key: bytes, caller: int = 0) -> tuple[bytes, int] | None:
        """Return (value, mod_revision) linearizably; None if absent."""
        method = self._ranges[caller % len(self._ranges)]
        found = (await method(self._pb.RangeRequest(key=key), timeout=CALL_S)).kvs
        return (found[0].value, found[0].mod_revision) if found else None

    async def leader(self) -> int:
        """Return the position of the leader in the list of endpoints."""
        asked = [await each(self._pb.StatusRequest(), timeout=CALL_S) for each in self._statuses]
        return [each.header.member_id == each.leader for each in asked].index(True)

    async def cas(self, key: bytes, value: bytes, mod_revision: int, caller: int = 0) -> bool:
        """Write a key if it has the given `mod_revision`; return whether it was written."""
        return await self.swap(key, value, mod_revision, caller) is not None

    async def swap(
        self, key: bytes, value: bytes, mod_revision: int, caller: int = 0
    ) -> int | None:
        """Write a key if it has the given `mod_revision`; return the new revision, or None on a
        conflict.
        """
        pb = self._pb
        compare = pb.Compare(target=MOD_REVISION, key=key, mod_revision=mod_revision)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
        method = self._txns[caller % len(self._txns)]
        answer = await method(pb.TxnRequest(compare=[compare], success=[put]), timeout=CALL_S)
        return int(answer.header.revision) if answer.succeeded else None

    async def lock(self, name: bytes, caller: int = 0) -> int:
        """Grant a new lease and acquire the lock with it; return the lease ID."""
        pb, node = self._pb, caller % len(self._locks)
        granted = await self._grants[node](pb.LeaseGrantRequest(TTL=LOCK_TTL_S), timeout=CALL_S)
        await self._locks[node](pb.LockRequest(name=name, lease=granted.ID), timeout=CALL_S)
        return int(granted.ID)

    async def unlock(self, lease_id: int, caller: int = 0) -> None:
        """Revoke the lease, which also releases the lock and saves a call."""
        method = self._revokes[caller % len(self._revokes)]
        await method(self._pb.LeaseRevokeRequest(ID=lease_id), timeout=CALL_S)
