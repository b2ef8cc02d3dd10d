"""Measures the longest event loop iteration while the leader does all kinds of work at once.

An iteration is measured in processor time, so other programs on the machine do not lengthen it.
The clients do not decode the responses, so that one process can keep the leader busy.
"""

import asyncio
import json
import os
import ssl
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path

import grpc
import trustme

from benchmarks import one_loop
from benchmarks.loads.keys import VALUE, key
from benchmarks.loads.programs import environment, make_backup
from benchmarks.part import Figure, Part, Trial
from benchmarks.speed import timed_node
from kvraft.etcd import kv_pb2 as etcd_pb2
from kvraft.v1 import kv_pb2, watch_pb2
from kvraft_chaos.cluster.local import HOST
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import eventually

RANGE_KEYS = 10_000
EVENT_S = 0.1
"""Interval between two writes of the key that all watches follow."""
POLL_S = 0.1
CALL_S = 120.0
TIMES = "iterations"

Work = Callable[[], Awaitable[object]]


def _measure(trial: Trial) -> Iterator[Figure]:
    variables = environment(trial.store.release)
    with trial.store.cluster(http=True, metrics=True, environment=variables) as cluster:
        authority, ca, pem = trustme.CA(), cluster.folder / "ca.pem", cluster.folder / "node.pem"
        authority.cert_pem.write_to_path(ca)
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(pem)
        for node in cluster:
            file = str(node.folder / TIMES)
            node.command = [sys.executable, "-m", timed_node.__name__, file, "serve"]
        tls = f"--client-tls-cert={pem}", f"--client-tls-key={pem}", "--client-tls-auth=none"
        cluster.start(f"--restore={make_backup(cluster, trial.sizes['keys'])}", *tls)
        leader = cluster.leader()
        for node in cluster:
            os.kill(node.pid, timed_node.START)
        elections, done = one_loop.run(_run(cluster, leader, ca, trial))
        longest = {node: timed_node.longest_ms(node.folder / TIMES) for node in cluster}
    yield Figure("longest loop iteration of the leader, ms", longest.pop(leader), dict(done))
    yield Figure("longest loop iteration of a follower, ms", max(longest.values()))
    yield Figure("elections", elections)


async def _run(cluster: Cluster, leader: Node, ca: Path, trial: Trial) -> tuple[int, Counter[str]]:
    """Return the number of elections, and how often each kind of work has completed."""
    async with AsyncClient(cluster.endpoints, ca=ca, timeout=CALL_S) as client:

        async def term() -> int:
            return max(each.term for each in await client.status(timeout=CALL_S))

        before = await term()
        done = await _Load(leader, ca, client, trial).run()
        return await term() - before, done


class _Load:
    """The clients of one node. Each kind of work has its own connection."""

    def __init__(self, node: Node, authority: Path, client: AsyncClient, trial: Trial) -> None:
        self._node, self._client, self._sizes = node, client, trial.sizes
        self._credentials = grpc.ssl_channel_credentials(authority.read_bytes())
        self._context = ssl.create_default_context(cafile=authority)
        self._channels: list[grpc.aio.Channel] = []
        self._done: Counter[str] = Counter()
        self._keys = (key(number % trial.sizes["keys"]) for number in count())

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
            "watch responses": (self._sizes["watches"], follow),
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
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._repeat(name, work))
                for name, (callers, work) in kinds.items()
                for _ in range(callers)
            ]
            await asyncio.sleep(self._sizes["seconds"])
            for name in kinds:
                await eventually(partial(self._done.get, name), CALL_S, f"{name} complete")
            for task in tasks:
                task.cancel()
        for channel in self._channels:
            await channel.close()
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
            raise RuntimeError(f"POST {path} failed: {response[:500]!r}")


SIZES = {"keys": (100_000, 500), "watches": (1_000, 20), "seconds": (20.0, 1.0)}
PART = Part(_measure, SIZES, rounds=3, runs_on_etcd=False)
