"""A TCP relay that a test can cut, silence, slow down, corrupt or redirect."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing, suppress
from enum import Enum
from functools import partial
from itertools import cycle
from typing import Any, Self

SLOW_CHUNK_BYTES = 16 << 10
"""On a slow link, the connections take turns with this much data."""


class Cut(Enum):
    """The ways in which a network fails."""

    STALL = "everything is delivered when the outage ends"
    RESET = "connections break, and new ones too"
    DROP = "connections that were open during the outage stay silent forever"


class Relay:
    """`with Relay("a:1,b:2") as relay:` listens at one of `relay.endpoints` for each target.

    `relay.endpoint` is the first of them. The relay runs on its own thread.
    """

    def __init__(self, targets: str, *, tls: ssl.SSLContext | None = None) -> None:
        """With `tls`, the relay terminates TLS."""
        self._tls = tls
        self.silent: set[str] = set()
        """The targets whose traffic is dropped in both directions, and collected in `dropped`."""
        self.dropped = b""
        self.mangle: Callable[[bytes], bytes] = bytes
        self.bytes_per_s: float | None = None
        """The rate of each direction, which all connections share."""
        self.carried = {"requests": 0, "answers": 0}
        """The number of bytes that each direction has carried at a limited rate."""
        self._free_at = dict.fromkeys(self.carried, 0.0)
        self.dialed: list[str] = []
        """The target of every connection so far."""
        self.open: dict[asyncio.StreamWriter, str] = {}
        """The target of every connection that has not ended."""
        self._routes = [cycle([each]) for each in targets.split(",")]
        self._writers: set[asyncio.StreamWriter] = set()
        self._lost: set[asyncio.StreamWriter] = set()
        self._cut: Cut | None = None
        self._backlog = ExitStack()
        self._is_up, self._has_answer = asyncio.Event(), asyncio.Event()
        self._is_up.set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def __enter__(self) -> Self:
        self._thread.start()
        self._servers = [
            self._run(
                asyncio.start_server(partial(self._accept, route), "127.0.0.1", 0, ssl=self._tls)
            )
            for route in range(len(self._routes))
        ]
        found = [f"127.0.0.1:{each.sockets[0].getsockname()[1]}" for each in self._servers]
        self.endpoint, self.endpoints = found[0], ",".join(found)
        return self

    def __exit__(self, *_: object) -> None:
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        self._backlog.close()

    def offer(self, *targets: str) -> None:
        """Send the next connections of `endpoint` to the targets in turn, as a balancer does."""
        self._routes[0] = cycle(targets)

    def lead_to(self, target: str) -> None:
        """Break all connections, and send the next ones to `target`."""
        self.offer(target)
        self._run(self._reset())

    def cut(self, how: Cut | None) -> None:
        """Start an outage, or end it with None."""
        self._run(self._set(how))

    def power_off(self) -> None:
        """Act as a lost machine, which answers neither data nor connection attempts."""
        self._run(self._power_off())

    def outage(self, how: Cut, seconds: float, *, after_answer_s: float) -> None:
        """Wait for an answer from a target, then for `after_answer_s`, then for a whole outage."""

        async def run() -> None:
            self._has_answer.clear()
            await self._has_answer.wait()
            await asyncio.sleep(after_answer_s)
            await self._set(how)
            await asyncio.sleep(seconds)
            await self._set(None)

        self._run(run())

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    async def _set(self, how: Cut | None) -> None:
        self._cut = how
        if how is Cut.STALL:
            self._is_up.clear()
            return
        self._is_up.set()
        if how is Cut.DROP:
            self._lost |= self._writers
        elif how is Cut.RESET:
            await self._reset()

    async def _power_off(self) -> None:
        await self._set(Cut.DROP)
        for server in self._servers:
            self._loop.remove_reader(server.sockets[0].fileno())
            with server.sockets[0].dup() as listener:
                listener.listen(0)
                # Linux ignores connection attempts while the backlog is full.
                filler = self._backlog.enter_context(socket.socket())
                filler.setblocking(False)
                filler.connect_ex(listener.getsockname())

    async def _reset(self) -> None:
        for writer in {*self.open, *self._writers}:
            writer.transport.abort()

    async def _accept(
        self, route: int, requests: asyncio.StreamReader, near: asyncio.StreamWriter
    ) -> None:
        target = self.open[near] = next(self._routes[route])
        self.dialed.append(target)
        host, _, port = target.rpartition(":")
        with closing(near), suppress(OSError):
            await self._is_up.wait()
            answers, far = await asyncio.open_connection(host, int(port))
            self._writers |= {near, far}
            await self._set(self._cut)  # an outage also affects new connections
            await asyncio.gather(
                self._pass_on(requests, far, target), self._pass_on(answers, near, target)
            )
            self._writers -= {near, far}
        del self.open[near]

    async def _pass_on(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: str
    ) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(SLOW_CHUNK_BYTES if self.bytes_per_s else 1 << 16):
                if self.bytes_per_s:
                    direction = "answers" if writer in self.open else "requests"
                    await self._carry(direction, len(data), self.bytes_per_s)
                await self._is_up.wait()
                if target in self.silent or writer in self._lost:
                    self.dropped += data
                elif not writer.is_closing():
                    writer.write(self.mangle(data))
                    if writer in self.open:
                        self._has_answer.set()

    async def _carry(self, direction: str, size: int, bytes_per_s: float) -> None:
        self.carried[direction] += size
        now = self._loop.time()
        # A late timer must not lower the rate.
        self._free_at[direction] = max(self._free_at[direction], now - 0.05) + size / bytes_per_s
        await asyncio.sleep(self._free_at[direction] - now)

    async def _close(self) -> None:
        """Let every connection end by itself, because cancelling an accept leaks its socket."""
        for server in self._servers:
            self._loop.remove_reader(server.sockets[0].fileno())
        await self._set(Cut.RESET)
        while left := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(left)
        for server in self._servers:
            server.close()
