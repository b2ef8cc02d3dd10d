"""A simulated gRPC proxy, which chooses a node for each stream of a connection."""

from collections.abc import Callable
from typing import Any, Final

import grpc

from kvraft_sim.cluster.rpc import Grpc, SimulatedCall, SimulatedChannel
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.event_loop import SimulatedLoop
from kvraft_sim.runtime.randomness import RandomStream

CHECK_INTERVAL_S: Final = 0.25
HEALTH_CHECK_S: Final = 1.25
"""Time for which the proxy still sends new streams to a node that has failed."""


class GrpcProxy(Grpc):
    """Gives the clients one address for all nodes."""

    def __init__(self, world: World, rng: RandomStream) -> None:
        super().__init__(world.scheduler, world.front, world.nodes)
        self._rng = rng
        self._failed_at: dict[str, float] = {}
        self.only: str | None = None
        """The node that gets all new streams, instead of a random node."""
        self._check_health()

    def addresses(self, names: list[str]) -> list[str]:
        del names
        return ["proxy:1"]

    def dial(self, client: str, address: str, loop: SimulatedLoop) -> Any:
        del address
        links = self.network.links
        upstreams = {it: SimulatedChannel(self, links[client, it], loop) for it in self.nodes}
        return _ProxyChannel(upstreams, self._choose)

    def _check_health(self) -> None:
        now = self.scheduler.now
        self._failed_at = {
            name: self._failed_at.get(name, now)
            for name, node in self.nodes.items()
            if node.process is None or node.paused or not node.engine().quorum_reachable()
        }
        self.scheduler.after(CHECK_INTERVAL_S, self._check_health)

    def _choose(self) -> str:
        now = self.scheduler.now
        fit = [it for it in self.nodes if now < self._failed_at.get(it, now) + HEALTH_CHECK_S]
        return self.only or self._rng.pick(fit or list(self.nodes))


class _ProxyChannel:
    """A client's connection to the proxy, with the methods of `grpc.aio.Channel`."""

    def __init__(self, upstreams: dict[str, SimulatedChannel], choose: Callable[[], str]) -> None:
        self._upstreams, self._choose = upstreams, choose

    def get_state(self) -> grpc.ChannelConnectivity:
        return grpc.ChannelConnectivity.READY

    def unary_unary(self, *method: Any) -> Callable[..., SimulatedCall]:
        return self._upstreams[self._choose()].unary_unary(*method)

    unary_stream = stream_stream = unary_unary

    async def close(self) -> None:
        for each in self._upstreams.values():
            await each.close()
