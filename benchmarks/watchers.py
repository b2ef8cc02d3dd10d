"""Measures many watchers of one prefix under steady writes; no event may be missed, repeated or
reordered.
"""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import grpc.aio

from benchmarks import one_loop
from benchmarks.private_cluster import leader, memory_mib, private_cluster, start
from benchmarks.report import Progress, Row, spread
from benchmarks.sizes import Sizes
from kvraft.cli.admin.local_cluster import LocalCluster
from kvraft.v1 import watch_pb2, watch_pb2_grpc
from kvraft_client import AsyncClient

PREFIX = "watched/"
KEYS = 100
LAG_MS = 1_000.0
"""Goal for the p95 event latency. The server itself batches events for up to 200 ms."""
DRAIN_S = 30.0
VALUE = b"." * 200


@dataclass(slots=True)
class Sight:
    """The numbered writes of one round, and what the watchers received."""

    total: int
    sent: list[float] = field(default_factory=list)
    written: list[tuple[int, int]] = field(default_factory=list)
    """Revision and number of each acknowledged write."""
    seen: list[list[int]] = field(default_factory=list)
    """The numbers received by each watcher, in order."""
    lag_ms: list[float] = field(default_factory=list)
    rate: float = 0.0
    """Acknowledged writes per second."""

    async def write(self, client: AsyncClient, number: int) -> None:
        """Write the sequence number to a watched key, and record the send time."""
        self.sent.append(time.monotonic())
        entry = await client.put(f"{PREFIX}{number % KEYS}", b"%d/%s" % (number, VALUE))
        self.written.append((entry.mod_revision, number))

    async def follow(self, client: AsyncClient, ready: asyncio.Semaphore) -> None:
        """Watch the prefix until one event has arrived for every write."""
        numbers: list[int] = []
        self.seen.append(numbers)
        async with client.watch(prefix=PREFIX) as watch:
            ready.release()
            async for event in watch:
                number = int(event.entry.value.split(b"/", 1)[0])
                self.lag_ms.append((time.monotonic() - self.sent[number]) * 1000)
                numbers.append(number)
                if len(numbers) == self.total:
                    return

    def judge(self) -> None:
        """Raise AssertionError unless each watcher received every write once, in revision order."""
        expected = [number for _, number in sorted(self.written)]
        wrong = [numbers for numbers in self.seen if numbers != expected]
        if wrong:
            pairs = itertools.zip_longest(expected, wrong[0])
            first = next((want, got) for want, got in pairs if want != got)
            raise AssertionError(
                f"{len(wrong)} of {len(self.seen)} watchers missed, repeated or reordered "
                f"events; the first such watcher expected write {first[0]} but got {first[1]}"
            )


async def _write_all(client: AsyncClient, sight: Sight, rate: int) -> None:
    """Write at a steady rate; a late write does not delay the following ones."""
    begun = time.monotonic()
    async with asyncio.TaskGroup() as writes:
        for number in range(sight.total):
            await asyncio.sleep(max(0.0, begun + number / rate - time.monotonic()))
            writes.create_task(sight.write(client, number))
    sight.rate = sight.total / (time.monotonic() - begun)


async def _round(cluster: LocalCluster, watchers: int, rate: int, seconds: float) -> Sight:
    sight, ready = Sight(int(rate * seconds)), asyncio.Semaphore(0)
    endpoints = [node.endpoint for node in cluster.nodes]
    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(each, timeout=30.0)) for each in endpoints
        ]
        writer = await stack.enter_async_context(AsyncClient(cluster.endpoints, timeout=30.0))
        await stack.enter_async_context(_stalled_watch(endpoints[0]))
        following = [
            asyncio.create_task(sight.follow(clients[number % len(clients)], ready))
            for number in range(watchers)
        ]
        for _ in following:
            await ready.acquire()
        await _write_all(writer, sight, rate)
        _, late = await asyncio.wait(following, timeout=DRAIN_S)
        for task in late:
            task.cancel()
        for task in following:
            if task not in late:
                task.result()
    return sight


@contextlib.asynccontextmanager
async def _stalled_watch(endpoint: str) -> AsyncIterator[None]:
    """Keep a watch open without reading its events."""
    async with grpc.aio.insecure_channel(endpoint) as channel:
        call = watch_pb2_grpc.WatchServiceStub(channel).Watch(
            watch_pb2.WatchRequest(prefix=PREFIX.encode(), previous=True)
        )
        await call.initial_metadata()
        yield
        call.cancel()


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure event latency. The run fails if an event is missed, duplicated or reordered."""
    rows: list[Row] = []
    step = progress("watchers", len(sizes.watchers))
    for watchers, rate in sizes.watchers:
        with private_cluster() as cluster:
            start(cluster)
            node, _ = leader(cluster)
            before, _ = memory_mib(node)
            sight = one_loop.run(_round(cluster, watchers, rate, sizes.watch_s))
            after, _ = memory_mib(node)
        sight.judge()
        name = f"event latency, {watchers} watchers, {rate} writes/s"
        note = (
            f"{sight.rate:.0f} writes/s; {len(sight.lag_ms)} events, none missed, repeated "
            f"or out of order, despite one stalled watch; the leader's memory grew by "
            f"{after - before:.0f} MiB"
        )
        rows.append(Row(name, "ms", spread(sight.lag_ms), {"p95": LAG_MS}, note))
        step()
    return rows
