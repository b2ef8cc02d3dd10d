"""Starts a Redis server that fsyncs each write, and provides two clients for it.

`PipelinedRedis` is a minimal client that pipelines all calls on one connection. `RedisPy` uses the
standard `redis` package.
"""

import asyncio
import contextlib
import importlib
import importlib.util
import shutil
import subprocess
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

from benchmarks.peers.servers import Servers
from kvraft_chaos.machine import free_ports

HOST = "127.0.0.1"
READY_S = 30.0
POLL_S = 0.02
CONNECTIONS_MAX = 1_024
"""Connection pool size. It exceeds the number of callers, because redis-py fails when its pool is
empty.
"""
SWAP = b"""\
if redis.call('GET', KEYS[1]) == ARGV[1] then
  redis.call('SET', KEYS[1], ARGV[2])
  return 1
end
return 0
"""
"""A Lua script that implements compare-and-set in Redis."""


def find_redis() -> str | None:
    """Return the path of `redis-server`, or None if it is not installed."""
    return shutil.which("redis-server")


def has_redis_py() -> bool:
    """Return whether the redis-py package is installed."""
    return importlib.util.find_spec("redis") is not None


def version(binary: str) -> str:
    """Return the version that the binary reports, e.g. "Redis 7.0.15"."""
    told = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True)
    return "Redis " + told.stdout.split("v=")[1].split()[0]


@contextlib.contextmanager
def redis_server(binary: str) -> Iterator[Servers]:
    """Start a Redis server that fsyncs every write; stop it and delete its data on exit."""
    directory = Path(tempfile.mkdtemp(prefix="redis-bench-"))
    (port,) = free_ports(1)
    command = [binary, "--bind", HOST, "--port", str(port), "--dir", str(directory)]
    command += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    try:
        with (directory / "log").open("wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        try:
            yield Servers([f"{HOST}:{port}"], [process.pid])
        finally:
            process.kill()
            process.wait()
    finally:
        shutil.rmtree(directory, ignore_errors=True)


class PipelinedRedis(asyncio.Protocol):
    """A Redis client that sends all commands of one event loop iteration in one socket write."""

    def __init__(self) -> None:
        self._transport: asyncio.WriteTransport | None = None
        self._waiting: deque[asyncio.Future[Any]] = deque()
        self._unsent: list[bytes] = []
        self._received = b""
        self._script = b""

    @classmethod
    @contextlib.asynccontextmanager
    async def connected(cls, servers: Servers) -> "AsyncIterator[PipelinedRedis]":
        """Yield a client once the server accepts connections."""
        host, port = servers.endpoints[0].split(":")
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(READY_S):
            while True:
                try:
                    _, client = await loop.create_connection(cls, host, int(port))
                    break
                except OSError:
                    await asyncio.sleep(POLL_S)
        try:
            await client.load()
            yield client
        finally:
            client.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport

    async def load(self) -> None:
        """Load the compare-and-set script into the server."""
        self._script = await self.call(b"SCRIPT", b"LOAD", SWAP)

    def close(self) -> None:
        """Close the connection."""
        if self._transport is not None:
            self._transport.close()

    async def call(self, *words: bytes) -> Any:
        """Send a command and return its response. Raises RuntimeError for an error response."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        parts = [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
        self._unsent.append(b"*%d\r\n%b" % (len(words), b"".join(parts)))
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting.append(answer)
        return await answer

    def _flush(self) -> None:
        assert self._transport is not None
        self._transport.write(b"".join(self._unsent))
        self._unsent.clear()

    def data_received(self, data: bytes) -> None:
        buffer, position = self._received + data, 0
        while (end := buffer.find(b"\r\n", position)) >= 0:
            kind, word = buffer[position : position + 1], buffer[position + 1 : end]
            after = end + 2
            found: Any = word
            if kind == b"$":
                size = int(word)
                found = buffer[after : after + size] if size >= 0 else None
                after += size + 2 if size >= 0 else 0
                if after > len(buffer):
                    break
            position = after
            self._settle(kind, found)
        self._received = buffer[position:]

    def connection_lost(self, exc: Exception | None) -> None:
        for answer in self._waiting:
            if not answer.done():
                answer.set_exception(exc or ConnectionError("Redis closed the connection"))

    def _settle(self, kind: bytes, found: Any) -> None:
        answer = self._waiting.popleft()
        if answer.done():
            return
        if kind == b"-":
            answer.set_exception(RuntimeError(found.decode()))
        else:
            answer.set_result(int(found) if kind == b":" else found)

    async def set(self, key: bytes, value: bytes) -> None:
        """Write a key."""
        await self.call(b"SET", key, value)

    async def get(self, key: bytes) -> bytes | None:
        """Return a key's value."""
        found: bytes | None = await self.call(b"GET", key)
        return found

    async def cas(self, key: bytes, value: bytes, expected: bytes) -> bool:
        """Write a key if its value is as expected; return whether it was written."""
        return bool(await self.call(b"EVALSHA", self._script, b"1", key, expected, value))


class RedisPy:
    """A client based on redis-py, which uses one connection per concurrent call."""

    def __init__(self, client: Any, script: str) -> None:
        self._client = client
        self._script = script

    @classmethod
    @contextlib.asynccontextmanager
    async def connected(cls, servers: Servers) -> "AsyncIterator[RedisPy]":
        """Yield a client once the server accepts connections."""
        async with PipelinedRedis.connected(servers):
            pass
        host, port = servers.endpoints[0].split(":")
        client = importlib.import_module("redis.asyncio").Redis(
            host=host, port=int(port), max_connections=CONNECTIONS_MAX
        )
        try:
            yield cls(client, await client.script_load(SWAP))
        finally:
            await client.aclose()

    async def set(self, key: bytes, value: bytes) -> None:
        """Write a key."""
        await self._client.set(key, value)

    async def get(self, key: bytes) -> bytes | None:
        """Return a key's value."""
        found: bytes | None = await self._client.get(key)
        return found

    async def cas(self, key: bytes, value: bytes, expected: bytes) -> bool:
        """Write a key if its value is as expected; return whether it was written."""
        return bool(await self._client.evalsha(self._script, 1, key, expected, value))
