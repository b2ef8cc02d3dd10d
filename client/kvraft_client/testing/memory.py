"""A store in the memory of a test's process, with the real rules and without ports or nodes.

`Client("memory:")` uses one, too, so a program that makes its own client can be tested as it is.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count
from types import TracebackType
from typing import Any, ClassVar, Self, TypeVar, cast

import grpc
import grpc.aio

from kvraft_client._async.leases import AsyncLease
from kvraft_client._sync.leases import Lease
from kvraft_client.config import MEMORY, ClientConfig, MemoryNetwork
from kvraft_client.environment import boot_time
from kvraft_client.errors import InvalidRequest
from kvraft_client.fences import as_lock_name
from kvraft_client.forks import detect_fork, reset_in_child
from kvraft_client.policy.retry import RetrySettings
from kvraft_client.redirection import redirected
from kvraft_client.requests import Data
from kvraft_client.rpc import CallFailed
from kvraft_client.testing.calls import Line, Served, TaskChannel, ThreadChannel

try:
    from kvraft.node.in_memory import MemoryNode
except ModuleNotFoundError as error:
    raise ImportError(
        f"a store in memory needs {error.name}: pip install 'kvraft[server]'", name=error.name
    ) from error

_LOG = logging.getLogger("kvraft_client")

Result = TypeVar("Result")

stand_ins: set[str] = set()
"""Addresses of the stores that stood in for a program's cluster: those of the fixture, and those
that "memory:" created. During a test, their clients use the test's store.
"""


class MemoryStore:
    """`with MemoryStore() as store:` is a store of its own, for `Client(store.endpoints)`.

    It has the rules of a cluster, and forgets everything at its end. A client makes no second
    attempt here, so that what a test breaks is seen at once.
    """

    _all: ClassVar[dict[str, "MemoryStore"]] = {}
    _numbers: ClassVar[Iterator[int]] = count(1)

    def __init__(self) -> None:
        """Start with an empty store."""
        detect_fork()
        self._pid = os.getpid()
        self.endpoints = f"{MEMORY}{self._pid}/{next(self._numbers)}"
        """For `Client`, `AsyncClient` and $KVRAFT_ENDPOINTS, in this process."""
        self.is_cut = False
        self.lines: set[Line] = set()
        """The calls under way."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(
            target=self._loop.run_forever, name="kvraft store", daemon=True
        )
        self._thread.start()
        self.node = self.run(MemoryNode)
        self.now = self.node.environment.now
        """Returns the store's time, by which its clients go, too."""
        self._all[self.endpoints] = self

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Forget everything; later calls fail."""
        detect_fork()
        if self._all.pop(self.endpoints, None) is None:
            return
        self.cut()
        self.run(self.node.environment.stop)
        self.run(self.node.services.stop)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def soon(self, function: Callable[[], object]) -> None:
        """Run a function on the store's thread."""
        with suppress(RuntimeError):  # the store was closed, and its calls have ended
            self._loop.call_soon_threadsafe(function)

    def run(self, function: Callable[[], Result]) -> Result:
        """Run a function on the store's thread, and return its result."""

        async def run() -> Result:
            return function()

        if self._pid != os.getpid() or not self._thread.is_alive():
            raise _gone(self.endpoints)
        return asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def serve(self, path: str, answer: Callable[[bytes], object], **more: Any) -> Served:
        """Return the store's end of a call; on its thread."""
        return self.node.serve(path, answer, **more)

    # -- what can happen to a program

    def advance(self, seconds: float) -> None:
        """Let time pass at once, for the store and its clients: as if the program had been
        suspended. Leases end that are not renewed in the meantime, which is all that are shorter.
        """
        self.run(lambda: self.node.environment.advance(seconds))

    def end_lease(self, lease: Lease | AsyncLease | int) -> None:
        """End a lease, with its keys and locks; its holder does not know yet."""
        lease_id = lease if isinstance(lease, int) else lease.id
        self.run(lambda: self.node.end_lease(lease_id))

    def take_lock(self, name: Data) -> None:
        """Take a lock away from who holds it, and does not know yet."""
        encoded = as_lock_name(name)
        self.run(lambda: self.node.take_lock(encoded))

    def lose_answer(self) -> None:
        """Do the next change, but answer nothing: its caller gets OutcomeUnknown."""
        self.node.lose_answer()

    def cut(self) -> None:
        """Make the store unreachable, until `heal`."""
        self.is_cut = True
        broken = CallFailed(grpc.StatusCode.UNAVAILABLE, "connection reset")

        def end() -> None:
            for each in list(self.lines):
                each.end(broken)

        self.run(end)

    def heal(self) -> None:
        """Make the store reachable again."""
        self.is_cut = False

    @contextmanager
    def unreachable(self) -> Iterator[None]:
        """Make the store unreachable for the length of a block."""
        self.cut()
        try:
            yield
        finally:
            self.heal()

    @classmethod
    def at(cls, address: str) -> "MemoryStore":
        """Return the store at an address. "memory:" is the newest, or a new one."""
        detect_fork()
        if address == MEMORY:
            if cls._all:
                return [*cls._all.values()][-1]
            _LOG.warning("this store is in the program's memory, and ends with it: for tests only")
            made = cls()
            stand_ins.add(made.endpoints)
            return made
        found = cls._all.get(address)
        if found is None:
            raise _gone(address)
        return found


def _gone(address: str) -> InvalidRequest:
    return InvalidRequest(
        f"there is no store {address} in this process: it was closed, or is of another "
        "process (for several processes, use the fixture kvraft_cluster)"
    )


reset_in_child(MemoryStore._all.clear)  # noqa: SLF001 - the same module


# -- What clients ask for: `Client("memory:")`


RETRY = RetrySettings(rounds_free=0, rounds_per_s=0.0)
"""Nothing fails here but what a test has asked for."""


def settings_for(config: ClientConfig) -> ClientConfig:
    """Return the configuration for a `memory:` endpoint: the store's address and its clock."""
    config = replace(config, memory=NETWORK)
    if redirected(config).redirect:
        return config
    store = MemoryStore.at(config.endpoints[0])
    clock = store.now if config.clock is boot_time else config.clock
    return replace(config, endpoints=(store.endpoints,), clock=clock, retry=RETRY, discover=False)


def channel(address: str) -> grpc.Channel:
    """Return a channel for `Client`."""
    return cast("grpc.Channel", ThreadChannel(MemoryStore.at(address)))


def aio_channel(address: str) -> grpc.aio.Channel:
    """Return a channel for `AsyncClient`."""
    return cast("grpc.aio.Channel", TaskChannel(MemoryStore.at(address)))


NETWORK = MemoryNetwork(channel, aio_channel)
