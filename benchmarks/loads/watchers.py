"""Many Python watchers of one prefix under steady writes, beside one stalled watch."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import grpc.aio

from kvraft.v1 import watch_pb2, watch_pb2_grpc
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster

PREFIX = "watched/"
KEYS = 100
DRAIN_S = 30.0
VALUE = b"." * 200


@dataclass(slots=True)
class Events:
    """The numbered writes of one round, and what the watchers received."""

    total: int
    sent: list[float] = field(default_factory=list)
    written: list[tuple[int, int]] = field(default_factory=list)
    """Revision and number of each acknowledged write."""
    seen: list[list[int]] = field(default_factory=list)
    """The numbers received by each watcher, in order."""
    lag_ms: list[float] = field(default_factory=list)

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

    def wrong_watchers(self) -> int:
        """Count the watchers that did not receive every write once, in revision order."""
        expected = [number for _, number in sorted(self.written)]
        return sum(numbers != expected for numbers in self.seen)


async def _write_all(client: AsyncClient, events: Events, rate: int) -> None:
    """Write at a steady rate; a late write does not delay the following ones."""
    begun = time.monotonic()
    async with asyncio.TaskGroup() as writes:
        for number in range(events.total):
            await asyncio.sleep(max(0.0, begun + number / rate - time.monotonic()))
            writes.create_task(events.write(client, number))


async def observe(cluster: Cluster, watchers: int, rate: int, seconds: float) -> Events:
    events, ready = Events(int(rate * seconds)), asyncio.Semaphore(0)
    endpoints = [node.endpoint for node in cluster.nodes]
    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(each, timeout=30.0)) for each in endpoints
        ]
        writer = await stack.enter_async_context(AsyncClient(cluster.endpoints, timeout=30.0))
        await stack.enter_async_context(_stalled_watch(endpoints[0]))
        following = [
            asyncio.create_task(events.follow(clients[number % len(clients)], ready))
            for number in range(watchers)
        ]
        for _ in following:
            await ready.acquire()
        await _write_all(writer, events, rate)
        _, late = await asyncio.wait(following, timeout=DRAIN_S)
        for task in late:
            task.cancel()
        for task in following:
            if task not in late:
                task.result()
    return events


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
