"""The stores that the benchmarks compare, each with its client.

In every store, a caller either runs compare-and-set on its own key or reads that key linearizably.
All stores use the same file system, and fsync every write.
"""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import patch

import grpc.aio

from benchmarks.peers import etcd, redis, zookeeper, zookeeper_pipeline
from benchmarks.peers.servers import Servers
from benchmarks.private_cluster import pid_of, private_cluster, start
from benchmarks.releases import LAST_RELEASE, is_in_clone, unpack
from benchmarks.swapping import Swaps, key
from kvraft.cli.testing.closed_loop import Operation
from kvraft.cli.testing.workloads import Workloads
from kvraft.v1 import kv_pb2, kv_pb2_grpc
from kvraft_client import AsyncClient

TIMEOUT_S = 30.0
OWN = "kvraft"
RELEASED = f"{OWN} {LAST_RELEASE}"
CAS, READ, UNARY = "CAS", "linearizable read", "CAS by unary calls"
"""Workloads in which all callers share one client."""
PROCESSES = "CAS in separate processes"
"""The workload in which each caller has its own client process."""
GO_CAS, GO_READ = "CAS from Go", "linearizable read from Go"
"""Workloads of one Go process, in which each caller has its own connection."""
ETCD_PUT, ETCD_READ = "put by clientv3", "linearizable read by clientv3"
ETCD_RANGE = "range of 10,000 keys by clientv3"
BESIDE_RANGES = "one caller's puts and reads beside ranges"
"""The workload that measures one more process while the callers read ranges of 10,000 keys."""
CLIENTV3 = frozenset({ETCD_PUT, ETCD_READ, ETCD_RANGE, BESIDE_RANGES})
"""Workloads of the Go process that use etcd's client library and API with both stores."""
GO = frozenset({GO_CAS, GO_READ}) | CLIENTV3
RedisClient = type[redis.PipelinedRedis] | type[redis.RedisPy]
EVERYTHING = frozenset({CAS, READ, UNARY, PROCESSES}) | GO


@dataclass(frozen=True, slots=True)
class Store:
    """A running store, with the operation that a caller runs for each workload."""

    name: str
    leader: int
    """The position of the leader in the list of servers."""
    prepare: Callable[[range], Awaitable[None]]
    """Creates the keys of the given callers."""
    operations: Mapping[str, Operation]


@dataclass(frozen=True, slots=True)
class Contender:
    """An installed store, with functions that start its servers and its client."""

    kind: str
    """The store's name without a version, such as `kvraft` or `etcd`."""
    servers: Callable[[], AbstractContextManager[Servers]]
    client: Callable[[Servers], AbstractAsyncContextManager[Store]]
    does: frozenset[str] = frozenset({CAS, READ})
    """The workloads that this store supports."""


def contenders() -> list[Contender]:
    """Return the installed stores, starting with kvraft."""
    found = [Contender(OWN, _own_servers, partial(_own_client, OWN), EVERYTHING)]
    if is_in_clone(LAST_RELEASE):  # the release's servers, called through the present clients
        client = partial(_own_client, RELEASED)
        found.append(Contender(RELEASED, _released_servers, client, GO - CLIENTV3 | {CAS}))
    if binary := etcd.find_etcd():
        found.append(_etcd(binary))
    if script := zookeeper.find_zookeeper():
        found.append(
            Contender("ZooKeeper", lambda: zookeeper.zookeeper_servers(script), _zookeeper_client)
        )
    if binary := redis.find_redis():
        found += _redis(binary)
    return found


def missing() -> str:
    """Return the names of the stores that are not installed, or an empty string."""
    lacks = {
        "etcd": etcd.find_etcd() is None,
        "ZooKeeper (its server script, and kazoo)": zookeeper.find_zookeeper() is None,
        "Redis": redis.find_redis() is None,
        "redis-py": not redis.has_redis_py(),
        f"{RELEASED} (the repository's history)": not is_in_clone(LAST_RELEASE),
    }
    return ", ".join(name for name, lacking in lacks.items() if lacking)


@contextmanager
def _own_servers() -> Iterator[Servers]:
    with private_cluster() as cluster:
        start(cluster)
        nodes = cluster.nodes
        yield Servers([node.endpoint for node in nodes], [pid_of(node) for node in nodes])


@contextmanager
def _released_servers() -> Iterator[Servers]:
    """Start servers of the last release."""
    with (
        tempfile.TemporaryDirectory(prefix="kvraft-release-") as folder,
        patch.dict(os.environ, unpack(Path(folder), LAST_RELEASE)),
        _own_servers() as servers,
    ):
        yield servers


@asynccontextmanager
async def _own_client(name: str, servers: Servers) -> AsyncIterator[Store]:
    async with AsyncClient(servers.endpoints, timeout=TIMEOUT_S) as client:
        leader = [each.role for each in await client.status()].index("leader")
        workloads = Workloads(client, "bench/")
        async with grpc.aio.insecure_channel(servers.endpoints[leader]) as channel:
            unary = _unary(kv_pb2_grpc.KVServiceStub(channel))

            async def prepare(callers: range) -> None:
                await asyncio.gather(*map(workloads.operations["put"], callers))
                await unary.prepare(callers)

            operations = {
                CAS: workloads.operations["cas"],
                READ: workloads.operations["read"],
                UNARY: unary.swap,
            }
            yield Store(name, leader, prepare, operations)


def _unary(stub: kv_pb2_grpc.KVServiceStub) -> Swaps[int]:
    """Return compare-and-set callers that use plain gRPC stubs instead of the client library."""

    async def write(name: str, value: bytes) -> int:
        request = kv_pb2.PutRequest(key=name.encode(), value=value)
        return int((await stub.Put(request, timeout=TIMEOUT_S)).entry.mod_revision)

    async def swap(caller: int, value: bytes, revision: int) -> int | None:
        expect = kv_pb2.Expect(mod_revision=revision)
        request = kv_pb2.CompareAndSetRequest(key=key(caller).encode(), value=value, expect=expect)
        answer = await stub.CompareAndSet(request, timeout=TIMEOUT_S)
        return int(answer.entry.mod_revision) if answer.succeeded else None

    return Swaps(write, swap)


def _etcd(binary: str) -> Contender:
    name = etcd.version(binary)

    @asynccontextmanager
    async def client(servers: Servers) -> AsyncIterator[Store]:
        async with etcd.EtcdClient(servers.endpoints) as calls:
            leader = await calls.leader()

            async def write(name: str, value: bytes) -> int:
                await calls.put(name.encode(), value, leader)
                found = await calls.get(name.encode(), leader)
                return found[1] if found else 0

            swaps = Swaps(
                write,
                lambda caller, value, revision: calls.swap(
                    key(caller).encode(), value, revision, leader
                ),
            )

            async def read(caller: int) -> None:
                await calls.get(key(caller).encode(), leader)

            operations = {CAS: swaps.swap, READ: read, UNARY: swaps.swap}
            yield Store(name, leader, swaps.prepare, operations)

    return Contender("etcd", lambda: etcd.etcd_servers(binary), client, EVERYTHING)


@asynccontextmanager
async def _zookeeper_client(servers: Servers) -> AsyncIterator[Store]:
    async with zookeeper_pipeline.PipelinedZooKeeper.connected(servers) as calls:

        async def write(name: str, value: bytes) -> int:
            await calls.create(name, value)
            return 0

        swaps = Swaps(write, lambda caller, value, version: calls.cas(key(caller), value, version))

        async def read(caller: int) -> None:
            await calls.get(key(caller))

        name, leader = zookeeper_pipeline.version_and_leader(servers.endpoints)
        yield Store(name, leader, swaps.prepare, {CAS: swaps.swap, READ: read})


def _redis(binary: str) -> list[Contender]:
    """Return a single Redis server as two contenders: with a minimal client, and with redis-py."""
    found: list[tuple[str, RedisClient, str]] = [("Redis", redis.PipelinedRedis, "")]
    if redis.has_redis_py():
        found.append(("Redis by redis-py", redis.RedisPy, " by redis-py"))
    name = redis.version(binary)

    def contender(kind: str, client_type: RedisClient, how: str) -> Contender:
        @asynccontextmanager
        async def client(servers: Servers) -> AsyncIterator[Store]:
            async with client_type.connected(servers) as calls:

                async def write(name: str, value: bytes) -> bytes:
                    await calls.set(name.encode(), value)
                    return value

                async def swap(caller: int, value: bytes, expected: bytes) -> bytes | None:
                    done = await calls.cas(key(caller).encode(), value, expected)
                    return value if done else None

                async def read(caller: int) -> None:
                    await calls.get(key(caller).encode())

                swaps = Swaps(write, swap)
                yield Store(name + how, 0, swaps.prepare, {CAS: swaps.swap, READ: read})

        return Contender(kind, lambda: redis.redis_server(binary), client)

    return [contender(*each) for each in found]
