# Generated from _async/routes.py by scripts/generate_sync_client.py: do not edit.
"""Groups a client's open streams by the node that serves them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from math import inf
from typing import NamedTuple
from weakref import WeakMethod

from kvraft_client._sync.channel_pool import ChannelPool
from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._policy.heartbeats import Origin, Pulse


class Route(NamedTuple):
    """One node behind one endpoint."""

    address: str
    node: str
    """Empty for the unanswered streams of an endpoint that leads to several nodes."""


class Followed(NamedTuple):
    """A watch, or a queued lock request."""

    number: int
    origin: Origin
    interrupt: Callable[[], None]


@dataclass(slots=True)
class Streams:
    """The streams of one route."""

    followed: list[Followed] = field(default_factory=list)
    pipeline: backend.PipelineStream | None = None

    @property
    def origins(self) -> list[Origin]:
        found = [each.origin for each in self.followed]
        return found if self.pipeline is None else [*found, self.pipeline.origin]

    @property
    def pulse(self) -> Pulse:
        """The record with the node's latest message."""
        return max((it.pulse for it in self.origins), key=lambda it: it.contact_at, default=Pulse())

    @property
    def is_awaited(self) -> bool:
        """Whether the client is reading a watch or a lock request."""
        return any(each.origin.is_read for each in self.followed)

    def unanswered_since(self, then: float) -> Streams:
        """Return the streams that were open at that time, and have never received a message."""

        def is_late(origin: Origin) -> bool:
            return origin.opened_at <= then and origin.is_read and origin.pulse.contact_at == -inf

        pipeline = self.pipeline if self.pipeline and is_late(self.pipeline.origin) else None
        return Streams([each for each in self.followed if is_late(each.origin)], pipeline)


class Routes:
    """The streams of one client. Only `remove` may be called without the client's lock."""

    def __init__(self, state: ClientState, channels: ChannelPool) -> None:
        self._state, self._channels = state, channels
        self._followed: dict[int, tuple[str, Origin, WeakMethod[Callable[[], None]]]] = {}
        self._numbers = count(1)
        self._newest: dict[str, tuple[int, Origin]] = {}
        """The latest stream to each endpoint, until it is known whether a node has answered it."""

    def add(self, address: str, origin: Origin, interrupt: Callable[[], None]) -> int:
        """Record a stream without keeping it alive, and return a number for `remove`."""
        number = next(self._numbers)
        self._followed[number] = address, origin, WeakMethod(interrupt)
        self._newest[address] = number, origin
        return number

    def remove(self, number: int) -> None:
        self._followed.pop(number, None)

    def take_abandoned(self) -> list[Route]:
        """Return the routes on which the program has ended a stream before any response."""
        endpoints, found = self._state.endpoints, []
        for address, (number, origin) in list(self._newest.items()):
            if number not in self._followed:
                del self._newest[address]
                if origin.pulse.contact_at == -inf and endpoints.is_quiet(
                    address, origin.opened_at
                ):
                    found.append(self.of(address, origin))
        return found

    def of(self, address: str, origin: Origin | None) -> Route:
        """Return the route of a stream, or without `origin` the endpoint's latest route."""
        endpoints = self._state.endpoints
        if origin is not None and (origin.pulse.node or endpoints.is_shared(address)):
            return Route(address, origin.pulse.node)
        return Route(address, endpoints.name(address) or "")

    def pipeline(self, address: str) -> backend.PipelineStream | None:
        """Return the open stream that the next call to an endpoint would use."""
        channel = self._channels.main.get(address)
        return None if channel is None else channel.pipeline_stream

    def all(self) -> dict[Route, Streams]:
        found: dict[Route, Streams] = {}
        for number, (address, origin, reference) in self._followed.copy().items():
            if (interrupt := reference()) is None:
                self.remove(number)
            else:
                streams = found.setdefault(self.of(address, origin), Streams())
                streams.followed.append(Followed(number, origin, interrupt))
        for address in list(self._channels.main):
            if (pipeline := self.pipeline(address)) is not None:
                found.setdefault(self.of(address, pipeline.origin), Streams()).pipeline = pipeline
        return found

    def streams(self, route: Route) -> Streams:
        return self.all().get(route, Streams())

    def contact_at(self, route: Route, streams: Streams) -> float:
        """Return the time of the latest message from a route's own node."""
        return max(streams.pulse.contact_at, self._state.endpoints.last_contact(*route))
