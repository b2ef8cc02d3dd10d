"""Measures the longest event loop iteration while the leader does all kinds of work at once.

An iteration is measured in processor time, so other programs on the machine do not lengthen it.
The clients do not decode the responses, so that one process can keep the leader busy.
"""

import asyncio
import json
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import grpc
import trustme

from benchmarks import one_loop
from benchmarks.bulk import make_backup
from benchmarks.private_cluster import READY_S, private_cluster
from benchmarks.report import Progress, Row, spread
from benchmarks.sizes import Sizes
from benchmarks.timed_node import longest_ms
from benchmarks.writers import VALUE, key
from kvraft.cli.admin.local_cluster import HOST, ClusterError, LocalCluster, LocalNode
from kvraft.etcd import kv_pb2 as etcd_pb2
from kvraft.v1 import kv_pb2, watch_pb2
from kvraft_client import AsyncClient, NodeStatus

GOAL_MS = 50.0
RANGE_KEYS = 10_000
EVENT_S = 0.1
"""Interval between two writes of the key that all watches follow."""
POLL_S = 0.1
CALL_S = 120.0
AUTHORITY, CERTIFICATE, TIMES = "ca.pem", "node.pem", "iterations"

Work = Callable[[], Awaitable[object]]


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Report each role's longest iterations, and the number of terms that the run has seen."""
    step = progress("all kinds of work at once", 2)
    with private_cluster() as cluster, ExitStack() as nodes:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(cluster.directory / AUTHORITY)
        issued = authority.issue_cert(HOST).private_key_and_cert_chain_pem
        issued.write_to_path(cluster.directory / CERTIFICATE)
        backup = make_backup(cluster.directory, sizes.keys)
        for node in cluster.nodes:
            nodes.callback(nodes.enter_context(_spawn(cluster, node, backup)).kill)
        step()
        rows = one_loop.run(_measure(cluster, sizes))
        step()
    return rows


def _spawn(cluster: LocalCluster, node: LocalNode, backup: Path) -> "subprocess.Popen[bytes]":
    node.directory.mkdir()
    certificate = cluster.directory / CERTIFICATE
    options = {
        "name": node.name,
        "data-dir": node.data,
        "listen": node.endpoint,
        "http-listen": node.http,
        "peer-listen": node.peer,
        "peers": ",".join(f"{peer.name}={peer.peer}" for peer in cluster.nodes),
        "restore": backup,
        "client-tls-cert": certificate,
        "client-tls-key": certificate,
        "client-tls-auth": "none",
    }
    command = [sys.executable, "-m", "benchmarks.timed_node", str(node.directory / TIMES), "serve"]
    command += [f"--{name}={value}" for name, value in options.items()]
    with node.log.open("wb") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


async def _leader(cluster: LocalCluster, client: AsyncClient) -> NodeStatus:
    """Return the leader's status, once all nodes respond."""
    end = time.monotonic() + READY_S
    while time.monotonic() < end:
        found = await client.status()
        leaders = [each for each in found if each.role == "leader"]
        if leaders and all(each.error is None for each in found):
            return leaders[0]
        await asyncio.sleep(POLL_S)
    raise ClusterError(f"the cluster has no leader: {cluster.nodes[0].last_log_line()}")


async def _measure(cluster: LocalCluster, sizes: Sizes) -> list[Row]:
    authority = cluster.directory / AUTHORITY
    async with AsyncClient(cluster.endpoints, ca=authority, timeout=CALL_S) as client:
        await client.put("ready", b"")
        before, began = await _leader(cluster, client), time.time()
        (leader,) = (node for node in cluster.nodes if node.endpoint == before.endpoint)
        done = await _Load(leader, authority, client, sizes).run()
        terms = 1 + (await _leader(cluster, client)).term - before.term
    found: dict[str, list[float]] = {"leader": [], "followers": []}
    for node in cluster.nodes:
        role = "leader" if node is leader else "followers"
        found[role] += longest_ms(node.directory / TIMES, began)
    note = "completed: " + ", ".join(f"{number} {name}" for name, number in done.items())
    return [
        *(
            Row(f"longest loop iteration, mixed load, {role}", "ms", spread(ms), {"high": GOAL_MS})
            for role, ms in found.items()
        ),
        Row("terms, mixed load", "terms", spread([terms]), {"high": 1}, note),
    ]


class _Load:
    """The clients of one node. Each kind of work has its own connection."""

    def __init__(self, node: LocalNode, authority: Path, client: AsyncClient, sizes: Sizes) -> None:
        self._node, self._client, self._sizes = node, client, sizes
        self._credentials = grpc.ssl_channel_credentials(authority.read_bytes())
        self._context = ssl.create_default_context(cafile=authority)
        self._channels: list[grpc.aio.Channel] = []
        self._done: Counter[str] = Counter()
        self._keys = (key(number % sizes.keys) for number in count())

    async def run(self) -> Counter[str]:
        """Run for the configured time, and until each kind of work has completed once."""
        put = self._channel().unary_unary("/kvraft.v1.KVService/Put")
        etcd_range = self._channel().unary_unary("/etcdserverpb.KV/Range")
        page = self._channel().unary_unary("/kvraft.v1.KVService/List")
        watch = self._channel().unary_stream("/kvraft.v1.WatchService/Watch")
        backup = self._channel().unary_stream("/kvraft.v1.ClusterService/Snapshot")
        in_range = etcd_pb2.RangeRequest(key=b"\0", range_end=b"\0", limit=RANGE_KEYS)
        in_page = kv_pb2.ListRequest(prefix=b"", limit=RANGE_KEYS)
        as_json = {"key": "AA==", "range_end": "AA==", "limit": RANGE_KEYS}

        async def follow() -> None:
            async for _ in watch(watch_pb2.WatchRequest(key=b"watched").SerializeToString()):
                self._done["watch responses"] += 1

        async def download() -> None:
            async for _ in backup(b""):
                pass

        def in_put() -> bytes:
            return kv_pb2.PutRequest(key=next(self._keys).encode(), value=VALUE).SerializeToString()

        kinds: dict[str, tuple[int, Work]] = {
            "pipelined puts": (256, lambda: self._client.put(next(self._keys), VALUE)),
            "unary puts": (64, lambda: put(in_put())),
            "ranges": (4, lambda: etcd_range(in_range.SerializeToString())),
            "pages": (2, lambda: page(in_page.SerializeToString())),
            "watch responses": (self._sizes.mixed_watches, follow),
            "watched puts": (1, self._change),
            "backups": (1, download),
            "JSON ranges": (1, lambda: self._post("/v3/kv/range", as_json)),
            "JSON pages": (
                1,
                lambda: self._post(
                    "/kvraft.v1.KVService/List", {"prefix": "", "limit": RANGE_KEYS}
                ),
            ),
            "TLS handshakes": (32, self._connect),
        }
        end = time.monotonic() + self._sizes.mixed_s + CALL_S
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._repeat(name, work))
                for name, (callers, work) in kinds.items()
                for _ in range(callers)
            ]
            await asyncio.sleep(self._sizes.mixed_s)
            while (missing := kinds.keys() - self._done.keys()) and time.monotonic() < end:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            for task in tasks:
                task.cancel()
        for channel in self._channels:
            await channel.close()
        if missing:
            raise ClusterError(f"never completed: {', '.join(missing)}; {dict(self._done)}")
        return self._done

    def _channel(self) -> grpc.aio.Channel:
        options = ("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)
        self._channels.append(
            grpc.aio.secure_channel(self._node.endpoint, self._credentials, options)
        )
        return self._channels[-1]

    async def _repeat(self, name: str, work: Work) -> None:
        while True:
            try:
                await work()
                self._done[name] += 1
            except grpc.aio.AioRpcError as error:  # an overloaded node may refuse work
                self._done[f"{name} with {error.code().name}"] += 1
                await asyncio.sleep(POLL_S)
            except ConnectionError as error:
                self._done[f"{name} with {type(error).__name__}"] += 1
                await asyncio.sleep(POLL_S)

    async def _change(self) -> None:
        await self._client.put("watched", VALUE)
        await asyncio.sleep(EVENT_S)

    async def _open(self, address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        port = int(address.rpartition(":")[2])
        return await asyncio.open_connection(HOST, port, ssl=self._context)

    async def _connect(self) -> None:
        _, writer = await self._open(self._node.endpoint)
        writer.transport.abort()

    async def _post(self, path: str, content: object) -> None:
        reader, writer = await self._open(self._node.http)
        try:
            body = json.dumps(content)
            head = f"POST {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n"
            head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
            writer.write((head + body).encode())
            response = await reader.read()
        finally:
            writer.transport.abort()
        if not response or response.startswith(b"HTTP/1.1 503"):
            raise ConnectionRefusedError
        if not response.startswith(b"HTTP/1.1 200"):
            raise ClusterError(f"POST {path} failed: {response[:500]!r}")
