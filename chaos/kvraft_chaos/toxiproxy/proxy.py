"""One TCP proxy of the built-in Toxiproxy replacement: its listener, connections and faults."""

import asyncio
import socket
import struct
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, cast

from kvraft_chaos.toxiproxy.toxics import (
    ApiError,
    LimitData,
    Sink,
    Stage,
    Stream,
    Toxic,
    make_stage,
)

# -- One direction of a connection: a chain of stages between two sockets


HELD_BYTES = 4 << 20
"""Maximum bytes buffered in one direction. Above this limit, the proxy stops reading."""


class _Socket:
    """Writes data that has passed all toxics to the destination socket, and closes it at the
    end.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self.transport = transport

    def feed(self, data: bytes, _arrived: float, /) -> None:
        if not self.transport.is_closing():
            self.transport.write(data)

    def end(self) -> None:
        self.transport.close()


class Pipe:
    """One direction of a proxied connection.

    Data passes through a chain of toxics (faults), which can be added and removed at any time.
    """

    def __init__(
        self,
        source: asyncio.Transport,
        destination: asyncio.Transport,
        toxics: Iterable[Toxic],
        *,
        random: Random,
        reset: Callable[[], None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.random = random
        self.reset = reset
        self._source = source
        self._socket = _Socket(destination)
        self._stages: list[Stage] = []
        self._held_bytes = 0
        self._blocked = False
        for toxic in toxics:
            self.add(toxic)

    def feed(self, data: bytes) -> None:
        self._head().feed(data, self.loop.time())

    def end(self) -> None:
        """Tell the chain of toxics that the source socket has reached the end of its stream."""
        self._head().end()

    def add(self, toxic: Toxic) -> None:
        stage = make_stage(toxic, self, self._socket)
        if self._stages:
            self._stages[-1].output = stage
        self._stages.append(stage)

    def update(self, toxic: Toxic) -> None:
        """Apply a toxic's new settings to this connection, keeping the data that it had buffered.

        Whether the toxic affects this connection is decided again, using its `toxicity`
        probability.
        """
        place = self._place(toxic)
        old = self._stages[place]
        if old.closed:
            return
        items = old.drain()
        stage = make_stage(toxic, self, old.output)
        if isinstance(stage, LimitData) and isinstance(old, LimitData):
            stage.passed = old.passed
        if place > 0:
            self._stages[place - 1].output = stage
        self._stages[place] = stage
        for data, arrived in items:
            if data is None:
                stage.end()
            else:
                stage.feed(data, arrived)

    def remove(self, toxic: Toxic) -> None:
        """Remove a toxic from this connection, and forward the data that the toxic had buffered.

        Removing a `timeout` toxic closes the connection, as Toxiproxy does. That toxic drops data,
        so the stream would otherwise continue with a gap.
        """
        place = self._place(toxic)
        stage = self._stages.pop(place)
        if place > 0:
            self._stages[place - 1].output = stage.output
        if stage.closed:
            return
        for data, arrived in stage.drain():
            if data is None:
                stage.output.end()
            else:
                stage.output.feed(data, arrived)
        if toxic.type == "timeout":
            stage.output.end()

    def discard(self) -> None:
        """Cancel the timers of all toxics in this direction, because the connection has closed."""
        for stage in self._stages:
            stage.drain()
            stage.closed = True

    def held(self, change: int) -> None:
        self._held_bytes += change
        self._throttle()

    def block(self, *, blocked: bool) -> None:
        """Pause reading from the source while the destination's write buffer is full."""
        self._blocked = blocked
        self._throttle()

    def _throttle(self) -> None:
        if self._source.is_closing():
            return
        if self._blocked or self._held_bytes > HELD_BYTES:
            self._source.pause_reading()
        else:
            self._source.resume_reading()

    def _head(self) -> Sink:
        return self._stages[0] if self._stages else self._socket

    def _place(self, toxic: Toxic) -> int:
        return next(i for i, stage in enumerate(self._stages) if stage.toxic is toxic)


LINGER_RESET = struct.pack("ii", 1, 0)
"""SO_LINGER of zero: close() sends RST and discards unsent data."""


def split_address(address: str) -> tuple[str, int]:
    """Split host:port like Go: an empty host means every interface, and IPv6
    addresses are in brackets.
    """
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65_535:
        raise ApiError(f"address {address}: missing or malformed port in address", 500)
    return host.removeprefix("[").removesuffix("]") or "0.0.0.0", int(port)  # noqa: S104  (requested)


class _Side(asyncio.Protocol):
    """One of the two sockets of a proxied connection.

    The data that it receives passes through the toxics (faults) to the other socket.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.transport: asyncio.Transport | None = None
        self.pipe: Pipe | None = None
        self.peer: _Side | None = None
        self.early: list[bytes] = []
        self.early_end = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.connection.made(self)

    def start(self, pipe: Pipe, peer: _Side) -> None:
        self.pipe = pipe
        self.peer = peer
        for data in self.early:
            pipe.feed(data)
        self.early.clear()
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()
        if self.early_end:
            pipe.end()

    def data_received(self, data: bytes) -> None:
        if self.pipe is not None:
            self.pipe.feed(data)
            return
        self.early.append(data)  # the connection to the upstream is not open yet
        if self.transport is not None:
            self.transport.pause_reading()

    def eof_received(self) -> bool:
        self._ended()
        return True  # keep the socket half-open, as the other direction may still have data

    def connection_lost(self, _exc: Exception | None) -> None:
        self._ended()
        self.connection.lost(self)

    def _ended(self) -> None:
        if self.pipe is not None:
            self.pipe.end()
        self.early_end = True

    def pause_writing(self) -> None:
        if self.peer is not None and self.peer.pipe is not None:
            self.peer.pipe.block(blocked=True)

    def resume_writing(self) -> None:
        if self.peer is not None and self.peer.pipe is not None:
            self.peer.pipe.block(blocked=False)


class Connection:
    """A proxied connection: an accepted client socket and the socket to the upstream server."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy
        self.client = _Side(self)
        self.upstream = _Side(self)
        self.pipes: dict[Stream, Pipe] = {}
        self._dialling: asyncio.Task[None] | None = None

    def made(self, side: _Side) -> None:
        if side is self.client:
            # The proxy may have been disabled just after it accepted this connection.
            if not self.proxy.enabled:
                self.abort()
                return
            self.proxy.connections.add(self)
            self._dialling = asyncio.get_running_loop().create_task(self._dial())

    async def _dial(self) -> None:
        try:
            host, port = split_address(self.proxy.upstream)
            await asyncio.get_running_loop().create_connection(lambda: self.upstream, host, port)
        except OSError, ApiError:
            self.abort()
            return
        client, upstream = self.client.transport, self.upstream.transport
        assert client is not None
        assert upstream is not None
        for stream, source, destination in (
            ("upstream", client, upstream),
            ("downstream", upstream, client),
        ):
            name = cast("Stream", stream)
            toxics = [toxic for toxic in self.proxy.toxics if toxic.stream == name]
            self.pipes[name] = Pipe(
                source, destination, toxics, random=self.proxy.random, reset=self.reset
            )
        self.upstream.start(self.pipes["downstream"], self.client)
        self.client.start(self.pipes["upstream"], self.upstream)

    def lost(self, side: _Side) -> None:
        other = self.upstream if side is self.client else self.client
        if not self.pipes:
            self.abort()
        if all(s.transport is None or s.transport.is_closing() for s in (self.client, other)):
            for pipe in self.pipes.values():
                pipe.discard()
            self.proxy.connections.discard(self)

    def reset(self) -> None:
        for side in (self.client, self.upstream):
            if side.transport is not None:
                sock: socket.socket | None = side.transport.get_extra_info("socket")
                if sock is not None and sock.fileno() >= 0:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        self.abort()

    def abort(self) -> None:
        if self._dialling is not None and self._dialling is not asyncio.current_task():
            self._dialling.cancel()
        for side in (self.client, self.upstream):
            if side.transport is not None:
                side.transport.abort()


class Proxy:
    """A TCP proxy that forwards connections to an upstream address and applies toxics (faults)."""

    def __init__(self, name: str, listen: str, upstream: str, random: Random) -> None:
        self.name = name
        self.listen = listen
        self.upstream = upstream
        self.random = random
        self.enabled = False
        self.toxics: list[Toxic] = []
        self.connections: set[Connection] = set()
        self._listener: socket.socket | None = None
        self._accepting: set[asyncio.Task[Any]] = set()

    def start(self) -> None:
        """Open the listener. If the port is 0, the assigned port is kept for later restarts."""
        if self.enabled:
            return
        address = split_address(self.listen)
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        try:
            # A plain socket is used, because asyncio's server leaks a connection that it accepts
            # while closing.
            self._listener = socket.create_server(address, family=family)
        except OSError as error:
            reason = str(error.strerror).lower()
            raise ApiError(f"listen tcp {self.listen}: {reason}", 500) from error
        self._listener.setblocking(False)
        asyncio.get_running_loop().add_reader(self._listener, self._accept, self._listener)
        name = self._listener.getsockname()
        self.listen = f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
        self.enabled = True

    def _accept(self, listener: socket.socket) -> None:
        try:
            accepted, _ = listener.accept()
        except OSError:  # the client has already disconnected
            return
        loop = asyncio.get_running_loop()
        made = loop.connect_accepted_socket(lambda: Connection(self).client, accepted)
        task = loop.create_task(made)
        self._accepting.add(task)
        task.add_done_callback(self._accepting.discard)

    def stop(self) -> None:
        """Close the listener and every connection."""
        self.enabled = False
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
            self._listener = None
        for connection in list(self.connections):
            connection.abort()

    def differs(self, listen: str, upstream: str) -> bool:
        resolved = split_address(listen)
        host = "127.0.0.1" if resolved[0] == "localhost" else resolved[0]
        return (host, resolved[1]) != split_address(self.listen) or upstream != self.upstream

    def update(self, listen: str, upstream: str, *, enabled: bool) -> None:
        if self.differs(listen, upstream):
            self.stop()
            self.listen, self.upstream = listen, upstream
        if enabled and not self.enabled:
            self.start()
        elif not enabled and self.enabled:
            self.stop()

    def find(self, name: str) -> Toxic | None:
        return next((toxic for toxic in self.toxics if toxic.name == name), None)

    def add_toxic(self, toxic: Toxic) -> None:
        self.toxics.append(toxic)
        for pipe in self._pipes(toxic):
            pipe.add(toxic)

    def update_toxic(self, toxic: Toxic) -> None:
        for pipe in self._pipes(toxic):
            pipe.update(toxic)

    def remove_toxic(self, toxic: Toxic) -> None:
        self.toxics.remove(toxic)
        for pipe in self._pipes(toxic):
            pipe.remove(toxic)

    def _pipes(self, toxic: Toxic) -> list[Pipe]:
        return [c.pipes[toxic.stream] for c in list(self.connections) if c.pipes]

    def as_json(self) -> dict[str, Any]:
        ordered = sorted(self.toxics, key=lambda toxic: toxic.stream, reverse=True)
        return {
            "name": self.name,
            "listen": self.listen,
            "upstream": self.upstream,
            "enabled": self.enabled,
            "toxics": [toxic.as_json() for toxic in ordered],
        }
