"""Finds the node that answered a call of a client that fails over, by watching its channels."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from kvraft_client._wire import rpc

Codec = Callable[[Any], Any]


class Responders:
    """Tracks the node that last responded to a client that makes one call at a time."""

    def __init__(self, nodes: Mapping[str, str]) -> None:
        """`nodes` maps each endpoint to the name of its node."""
        self._nodes = nodes
        self._last: str | None = None

    def watched(self, dial: Callable[..., Any]) -> Callable[..., Any]:
        """Return a replacement for the client's function that opens a channel."""
        return lambda address, *more: _Channel(dial(address, *more), partial(self.note, address))

    def take(self) -> str | None:
        """Return the node of the latest response since the last `take`, if there was one."""
        node, self._last = self._last, None
        return node

    def note(self, address: str) -> None:
        """Record a response from an endpoint."""
        self._last = self._nodes[address]


class _Channel:
    """A gRPC channel that reports each response, except those of the search for the leader."""

    def __init__(self, channel: Any, on_response: Callable[[], None]) -> None:
        self._channel, self._on_response = channel, on_response
        self.unary_unary = partial(self._stub, channel.unary_unary)
        self.unary_stream = partial(self._stub, channel.unary_stream)
        self.stream_stream = partial(self._stub, channel.stream_stream)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._channel, name)

    def _stub(self, kind: Callable[..., Any], path: str, encode: Codec, decode: Codec) -> Any:
        def reported(data: bytes) -> Any:
            self._on_response()
            return decode(data)

        return kind(path, encode, decode if path == rpc.STATUS.path else reported)
