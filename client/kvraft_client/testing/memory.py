"""An in-process store for tests, which runs the real state machine without a network or Raft.

The endpoint `memory:` also selects such a store, so an application that creates its own client can
be tested unchanged.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ContextDecorator, suppress
from dataclasses import replace
from itertools import count
from math import inf
from numbers import Real
from types import TracebackType
from typing import Any, ClassVar, Self, cast

import grpc
import grpc.aio

from kvraft_client._async.leases import AsyncLease
from kvraft_client._config.connection import MEMORY, ClientConfig, MemoryNetwork
from kvraft_client._config.redirection import redirected
from kvraft_client._policy.retry import RetrySettings
from kvraft_client._process.clocks import boot_time
from kvraft_client._process.forks import detect_fork, reset_in_child
from kvraft_client._sync.leases import Lease
from kvraft_client._wire.fences import as_lock_name
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.requests import Data
from kvraft_client.errors import InvalidRequest
from kvraft_client.testing.calls import Line, Served, TaskChannel, ThreadChannel
lazy from kvraft.installation import extra_advice

try:
    from kvraft.node.in_memory import MemoryNode
except ModuleNotFoundError as error:
    raise ImportError(
        f"MemoryStore needs {error.name}; {extra_advice('server')}", name=error.name
    ) from error

_LOG = logging.getLogger("kvraft_client")


ADVANCE_MAX_S = 1_000 * 365 * 86_400.0
"""The longest jump of the clock, which keeps the store's timestamps far from their limit."""

stand_ins: set[str] = set()
"""The endpoints of the stores and clusters that were created automatically, by a pytest fixture or
for the `memory:` endpoint. Each test redirects their clients to its own store or cluster.
"""


class _Blocks(ContextDecorator):
    """Calls `begin` at the start of every `with` block, and `end` when no block is left."""

    def __init__(self, begin: Callable[[], object], end: Callable[[], None]) -> None:
        self._begin, self._end = begin, end
        self._open, self._lock = 0, threading.Lock()

    def __enter__(self) -> None:
        with self._lock:
            self._begin()
            self._open += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._open -= 1
            if not self._open:
                self._end()


class MemoryStore:
    """An in-process store for tests, with fault injection and a controllable clock.

    Create the store in a `with MemoryStore() as store:` block, and connect with
    `Client(store.endpoints)`. The store behaves like a cluster, and discards its data when it is
    closed. Clients of a `MemoryStore` do not retry, so an injected fault raises an error
    immediately. However, a job of `kv.once` repeats its own requests while it holds its lock.
    """

    _all: ClassVar[dict[str, MemoryStore]] = {}
    _numbers: ClassVar[Iterator[int]] = count(1)

    def __init__(self) -> None:
        detect_fork()
        self._pid = os.getpid()
        self.endpoints = f"{MEMORY}{self._pid}/{next(self._numbers)}"
        """The store's address, for `Client`, `AsyncClient` or `KVRAFT_ENDPOINTS`. The address works
        only in this process.
        """
        self.is_cut = False
        """Whether the store is unreachable because of `cut` or `outage`."""
        self._healed_at = inf
        self._use = _Blocks(lambda: self.at(self.endpoints), self.close)
        self._outage = _Blocks(self.cut, self.heal)
        self._lines: set[Line] = set()
        """The calls in progress."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(
            target=self._loop.run_forever, name="kvraft store", daemon=True
        )
        self._thread.start()
        self._node = self._run(MemoryNode)
        self.now = self._node.environment.now
        """A function that returns the store's current time in seconds. The store's clients use the
        same clock.
        """
        self._all[self.endpoints] = self

    def __enter__(self) -> Self:
        self._use.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._use.__exit__()

    def close(self) -> None:
        """Stop the store and discard its data. Later calls fail."""
        detect_fork()
        if self._all.pop(self.endpoints, None) is None:
            return
        self.cut()
        self._run(self._node.environment.stop)
        self._run(self._node.services.stop)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _soon(self, function: Callable[[], object]) -> None:
        """Schedule a function on the store's thread.

        Args:
            function: The function, which takes no arguments.
        """
        with suppress(RuntimeError):  # the store is closed, and has already failed all its calls
            self._loop.call_soon_threadsafe(function)

    def _run[Result](self, function: Callable[[], Result]) -> Result:
        """Run a function on the store's thread, and return its result.

        Args:
            function: The function, which takes no arguments.
        """

        async def run() -> Result:
            return function()

        if self._pid != os.getpid() or not self._thread.is_alive():
            raise _gone(self.endpoints)
        return asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def _serve(self, path: str, answer: Callable[[bytes], object], **more: Any) -> Served:
        """Create the server side of a call, on the store's thread.

        Args:
            path: The gRPC method path.
            answer: A callback that receives each serialized response.
            more: The call's timeout, metadata and callback for initial metadata.
        """
        return self._node.serve(path, answer, **more)

    # -- Fault injection

    def advance(self, seconds: float) -> None:
        """Move the clock of the store and its clients forward, as if the application were
        suspended.

        No keepalives are sent during the skipped time, so every lease with a shorter TTL expires.

        Args:
            seconds: The time to skip.

        Raises:
            InvalidRequest: `seconds` is negative, not finite, or more than a thousand years.
        """
        if not isinstance(seconds, Real) or not 0 <= seconds <= ADVANCE_MAX_S:
            raise InvalidRequest(
                f"seconds must be a number from 0 to {ADVANCE_MAX_S:.0f}, not {seconds!r}"
            )
        self._run(lambda: self._node.environment.advance(seconds))

    def end_lease(self, lease: Lease | AsyncLease | int) -> None:
        """Revoke a lease without telling its holder. Its keys are deleted and its locks released.

        Args:
            lease: The lease or its ID.
        """
        lease_id = lease if isinstance(lease, int) else lease.id
        self._run(lambda: self._node.end_lease(lease_id))

    def take_lock(self, name: Data) -> None:
        """Release a lock without telling its holders.

        Args:
            name: The name of the lock.
        """
        encoded = as_lock_name(name)
        self._run(lambda: self._node.take_lock(encoded))

    def lose_answer(self, *, skip: int = 0) -> None:
        """Apply a write but drop its response, so that the caller gets OutcomeUnknown.

        To drop several responses, call the method with a different `skip` for each write.
        Granting or revoking a lease counts as a write, but acquiring or releasing a lock does not.

        Args:
            skip: The number of writes to answer first. By default, the next response is dropped.

        Raises:
            InvalidRequest: `skip` is not a whole number of at least 0.
        """
        if not isinstance(skip, int) or skip < 0:
            raise InvalidRequest(f"skip must be a whole number of at least 0, not {skip!r}")
        self._node.lose_answer(skip)

    def cut(self) -> None:
        """Make the store unreachable until `heal` is called. Calls in progress fail."""
        self.is_cut, self._healed_at = True, inf
        broken = CallFailed(grpc.StatusCode.UNAVAILABLE, "connection reset")

        def end() -> None:
            for each in list(self._lines):
                each.end(broken)

        self._run(end)

    def heal(self) -> None:
        """Make the store reachable again. The outage fails no call that starts afterwards, unless
        the client has its own `clock`.
        """
        if self.is_cut:
            self.is_cut, self._healed_at = False, self.now()

    def unreachable(self) -> AbstractContextManager[None]:
        """Make the store unreachable for the duration of a `with` block. If blocks overlap, the
        outage ends with the last block.
        """
        return self._outage

    @classmethod
    def at(cls, address: str) -> MemoryStore:
        """Return the store that has an address.

        Args:
            address: The `endpoints` value of a store. "memory:" selects the newest store, and
                creates a store if none exists.

        Raises:
            InvalidRequest: The store was closed, or belongs to another process.
        """
        detect_fork()
        if address == MEMORY:
            if cls._all:
                return [*cls._all.values()][-1]
            _LOG.warning(
                "the endpoint `memory:` is for tests only: all data is lost when this process exits"
            )
            made = cls()
            stand_ins.add(made.endpoints)
            return made
        found = cls._all.get(address)
        if found is None:
            raise _gone(address)
        return found


def _gone(address: str) -> InvalidRequest:
    return InvalidRequest(
        f"there is no store {address} in this process: the store was closed, or belongs to "
        "another process. To test several processes, use the fixture kvraft_cluster"
    )


reset_in_child(MemoryStore._all.clear)  # noqa: SLF001 - the same module


# -- Support for the `memory:` endpoint


RETRY = RetrySettings(rounds_free=0, rounds_per_s=0.0, attempt_s=3_600.0, probe_s=3_600.0)
"""Disables client retries, because an in-memory store fails only when a test injects a fault. The
only attempt gets the whole timeout of its call, so that a pause of the process does not fail it.
"""


def settings_for(config: ClientConfig) -> ClientConfig:
    """Return the client configuration for a `memory:` endpoint, which uses the store's clock."""
    config = replace(config, memory=NETWORK)
    if redirected(config).is_redirected:
        return config
    store = MemoryStore.at(config.endpoints[0])
    clock = store.now if config.clock is boot_time else config.clock
    return replace(config, endpoints=(store.endpoints,), clock=clock, retry=RETRY, discover=False)


def channel(address: str) -> grpc.Channel:
    """Return a simulated gRPC channel to the in-memory store, for the synchronous client."""
    return cast("grpc.Channel", ThreadChannel(MemoryStore.at(address)))


def aio_channel(address: str) -> grpc.aio.Channel:
    """Return a simulated gRPC channel to the in-memory store, for the asyncio client."""
    return cast("grpc.aio.Channel", TaskChannel(MemoryStore.at(address)))


def healed_at(address: str, clock: Callable[[], float]) -> float:
    """Return the time at which a store's latest outage ended. Return infinity if there is no such
    time, or if `clock` is not the store's clock.
    """
    store = MemoryStore._all.get(address)  # noqa: SLF001 - the same module
    return store._healed_at if store and clock == store.now else inf  # noqa: SLF001 - the same module


NETWORK = MemoryNetwork(channel, aio_channel, healed_at)
