"""A simulated process that runs the real client library, `AsyncClient`.

Only the event loop, clock, random numbers and connections are simulated.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from kvraft_client import AsyncClient, AsyncLock
from kvraft_client._async.locks import Names
from kvraft_client._wire.requests import Data
from kvraft_sim.cluster.rpc import Grpc, SimulatedChannel
from kvraft_sim.runtime.event_loop import SimulatedLoop
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import NodeClock

OWNER_BYTES = 16


class RealClientProcess:
    """A client process, which may be killed at any time."""

    def __init__(self, name: str, world: Grpc, rng: RandomStream) -> None:
        self.name, self._world, self.rng = name, world, rng
        scheduler = world.scheduler
        clock = NodeClock(scheduler, rng.between(0.0, 50.0), rng.between(0.99, 1.01))
        self.loop = SimulatedLoop(
            clock.read,
            lambda seconds, action: scheduler.after(seconds / clock.rate, action),
            lambda text: world.report("exception", f"client {name}: {text}"),
        )

    def begin(self, work: Callable[[], Any]) -> asyncio.Task[Any]:
        """Start a coroutine function as a task of this process."""
        return self.loop.run(lambda: self.loop.create_task(work()))

    def client(
        self, kind: type[AsyncClient] | None = None, first: str = "", **options: Any
    ) -> AsyncClient:
        """Return a new client that is configured with the addresses of all nodes. Their order is
        random, except that the node `first` comes first.
        """
        names = self.rng.sample(sorted(self._world.nodes), len(self._world.nodes))
        addresses = self._world.addresses(sorted(names, key=lambda name: name != first))
        return (kind or _Client)(
            addresses,
            network=self.dial,
            clock=self.loop.time,
            random=_Random(self.rng),
            **options,
        )

    def dial(self, address: str, *_settings: object) -> SimulatedChannel:
        """Return a connection to a node."""
        return self._world.dial(self.name, address, self.loop)

    def kill(self) -> None:
        """Simulate `kill -9`: stop the process, and break its connections."""
        self.loop.end()
        for node in self._world.nodes:
            self._world.network.reset(self.name, node)


class _Client(AsyncClient):
    """A client whose default lock owner name is derived from the simulation's seed. The normal
    default contains the real host name and process ID, which would make runs non-deterministic.
    """

    _owner = b""

    def lock(self, name: Names, *, owner: Data | None = None, **options: Any) -> AsyncLock:
        if owner is None:
            owner = self._owner = self._owner or self._caller.config.random.randbytes(OWNER_BYTES)
        return super().lock(name, owner=owner, **options)


class _Random:
    def __init__(self, rng: RandomStream) -> None:
        self.random, self.randbytes = rng.random, rng.bytes
