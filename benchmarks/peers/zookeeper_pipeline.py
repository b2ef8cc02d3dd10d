"""A ZooKeeper client that runs many concurrent calls on one kazoo session."""

import asyncio
import contextlib
import importlib
import logging
import socket
from collections.abc import AsyncIterator
from typing import Any

from benchmarks.peers.servers import Servers

ROOT = "/bench"
READY_S = 60.0
WORD_S = 5.0


class PipelinedZooKeeper:
    """An asyncio wrapper around kazoo's asynchronous calls."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._loop = asyncio.get_running_loop()

    @classmethod
    @contextlib.asynccontextmanager
    async def connected(cls, servers: Servers) -> "AsyncIterator[PipelinedZooKeeper]":
        """Yield a client once the servers accept a session."""
        # hide connection warnings while the servers start
        logging.getLogger("kazoo").setLevel(logging.ERROR)
        kazoo = importlib.import_module("kazoo.client")
        session = kazoo.KazooClient(",".join(servers.endpoints), randomize_hosts=False)
        await asyncio.to_thread(session.start, READY_S)
        try:
            await asyncio.to_thread(session.ensure_path, ROOT)
            yield cls(session)
        finally:
            await asyncio.to_thread(session.stop)
            await asyncio.to_thread(session.close)

    async def _answer(self, asked: Any) -> Any:
        """Await the result of a kazoo call, which kazoo completes on its own thread."""
        answer = self._loop.create_future()

        def settle() -> None:
            if answer.done():
                return
            if asked.exception is None:
                answer.set_result(asked.value)
            else:
                answer.set_exception(asked.exception)

        asked.rawlink(lambda _: self._loop.call_soon_threadsafe(settle))
        return await answer

    async def create(self, name: str, value: bytes) -> None:
        """Create a znode."""
        await self._answer(self._session.create_async(f"{ROOT}/{name}", value))

    async def cas(self, name: str, value: bytes, version: int) -> int:
        """Write a znode and return its new version. Raises an error if `version` does not match."""
        stat = await self._answer(self._session.set_async(f"{ROOT}/{name}", value, version))
        return int(stat.version)

    async def get(self, name: str) -> bytes:
        """Read a znode linearizably, by sending `sync` and `get` in the same round trip."""
        caught_up = self._session.sync_async(f"{ROOT}/{name}")
        found = self._session.get_async(f"{ROOT}/{name}")
        await self._answer(caught_up)
        value, _ = await self._answer(found)
        return bytes(value)


def _told(endpoint: str) -> dict[str, str]:
    """Return the fields of a server's `srvr` response; empty while the server is starting."""
    host, port = endpoint.split(":")
    try:
        with socket.create_connection((host, int(port)), WORD_S) as connection:
            connection.sendall(b"srvr")
            text = b"".join(iter(lambda: connection.recv(4096), b"")).decode()
    except OSError:
        return {}
    lines = (line.partition(":") for line in text.splitlines())
    return {name: rest.strip() for name, _, rest in lines}


def version_and_leader(endpoints: list[str]) -> tuple[str, int]:
    """Return the version, such as "ZooKeeper 3.8.0", and the leader's position in `endpoints`."""
    words = [_told(each) for each in endpoints]
    leader = [each.get("Mode") for each in words].index("leader")
    number = words[leader]["Zookeeper version"].split("-")[0].split(",")[0]
    return f"ZooKeeper {number}", leader
