"""Simulated gRPC between the real client library and the real services.

A call is an ordered stream of messages in each direction, sent over the simulated link between a
client and a node. If the connection breaks, the client gets UNAVAILABLE, and the node's handler is
cancelled.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final

import grpc

from kvraft.api.services import Services
from kvraft.frontends.in_process import InProcessCall
from kvraft.frontends.metadata import Metadata
from kvraft.scheduling.scheduler import Origin
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client.testing.aio_call import AioCall, Codec
from kvraft_sim.cluster.client_network import (
    GIVE_UP,
    RESEND,
    SILENCE,
    ClientLink,
    ClientNetwork,
)
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import Process, SimulatedNode
from kvraft_sim.runtime.event_loop import SimulatedLoop
from kvraft_sim.runtime.scheduler import Scheduler

CONNECTION_RESET: Final = "connection reset"
"""The text of the status with which a call fails if its connection breaks."""


class Grpc:
    """All gRPC connections of a run, and the services that they reach."""

    def __init__(
        self,
        scheduler: Scheduler,
        network: ClientNetwork,
        nodes: dict[str, SimulatedNode],
        **options: Any,
    ) -> None:
        """`options` are passed to the `Services` of each node."""
        self._options = options
        self.scheduler, self.network, self.nodes = scheduler, network, nodes
        self.report = next(iter(nodes.values())).shared.invariants.report
        self._served: dict[str, ServedNode] = {}
        self.separates_clients = False
        """Whether a node's scheduler sees each client as a separate connection, and alternates
        between them. Otherwise all clients appear to share one connection.
        """

    def addresses(self, names: list[str]) -> list[str]:
        """Return the endpoints at which a client reaches these nodes."""
        return [f"{name}:1" for name in names]

    def dial(self, client: str, address: str, loop: SimulatedLoop) -> SimulatedChannel:
        """Return a client's channel to the node at `address`, which has the form `name:port`."""
        return SimulatedChannel(
            self, self.network.links[client, address.split(":", maxsplit=1)[0]], loop
        )

    def served(self, node: SimulatedNode, process: Process) -> ServedNode:
        """Return the gRPC services of a node's process, and create them on first use."""
        served = self._served.get(node.name)
        if served is None or served.process is not process:
            if served is not None:
                served.loop.end()
            served = self._served[node.name] = ServedNode(node, process, **self._options)
        return served

    def stop_services(self, node: SimulatedNode) -> None:
        """End the streams and the waiting calls of a node, as its shutdown does."""
        assert node.process is not None
        served = self.served(node, node.process)
        served.loop.run(served.services.stop)

    def close(self) -> None:
        """Stop all handlers. A handler that never started would cause a warning when collected."""
        for served in self._served.values():
            served.loop.end()


class ServedNode:
    """Runs a node's gRPC services on its simulated event loop, in place of the gRPC server."""

    def __init__(self, node: SimulatedNode, process: Process, **options: Any) -> None:
        """`options` are passed to `Services`."""
        self.process, self.load, self.processor = process, node.shared.load, node.processor

        def after(seconds: float, action: Callable[[], object]) -> None:
            if seconds:
                node.after(process, seconds / node.clock.rate, action)
            else:
                process.soon(action)

        self.loop = SimulatedLoop(
            node.local_time,
            after,
            lambda text: node.shared.invariants.report("exception", f"{node.name}: {text}"),
        )
        self.services = self.loop.run(lambda: Services(application(node), **options))


class _Lane:
    """One direction of a gRPC call's message stream. Messages arrive in order, and a partition
    delays them.
    """

    def __init__(
        self, world: Grpc, link: ClientLink, broken: Callable[[], None], *, answers: bool = False
    ) -> None:
        self._world, self._link, self._broken, self._answers = world, link, broken, answers
        self._queue: deque[tuple[float, Callable[[], object]]] = deque()

    def send(self, arrive: Callable[[], object]) -> None:
        """Simulate sending a message: call `arrive` after the link's latency, once all earlier
        messages have arrived.
        """
        due = self._world.scheduler.now + self._world.network.delay(self._link)
        self._queue.append((due, arrive))
        if len(self._queue) == 1:
            self._wait(due)

    def _wait(self, due: float) -> None:
        self._world.scheduler.after(max(0.0, due - self._world.scheduler.now), self._deliver)

    def _deliver(self) -> None:
        due, arrive = self._queue[0]
        now = self._world.scheduler.now
        held = self._link.cut or (self._answers and self._link.mute)
        if held and now - due < GIVE_UP:
            self._world.scheduler.after(RESEND, self._deliver)
            return
        self._queue.popleft()
        if self._queue:
            self._wait(self._queue[0][0])
        if held:
            self._broken()
        else:
            arrive()


class SimulatedCall(AioCall):
    """The client side of a simulated gRPC call."""

    def __init__(
        self,
        channel: SimulatedChannel,
        path: str,
        encode: Codec,
        decode: Codec,
        metadata: Metadata = (),
    ) -> None:
        super().__init__(channel.loop, encode, decode)
        self.channel = channel
        self._world, self._link = channel.world, channel.link
        self.path, self.metadata = path, metadata
        self._up = _Lane(self._world, self._link, self.broken)
        self._down = _Lane(self._world, self._link, self.broken, answers=True)
        self._process = self._link.process
        self._served: _Served | None = None
        self._link.streams[self] = None

    def begin(self, timeout_s: float | None) -> None:
        """Send the call to the node."""
        self._up.send(lambda: self._arrive(timeout_s))
        if timeout_s is not None:
            late = CallFailed(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
            self._loop.call_later(timeout_s, lambda: self._give_up(late))

    def send(self, message: Any) -> None:
        """Send a message, or close the sending side if `message` is None."""
        data = None if message is None else self.encode(message)

        def arrive() -> None:
            if self._world.nodes[self._link.node].powered and self.is_orphaned:
                # The process that accepted this call has exited, so its machine resets the
                # connection.
                self._down.send(self._reset)
            else:
                self._at_node(lambda served: served.on_request(data))

        self._up.send(arrive)

    def cancel(self) -> bool:
        """Cancel the call from the client's side."""
        return self._give_up(asyncio.CancelledError())

    def broken(self) -> None:
        """Fail the call because its connection broke."""
        self._at_node(_Served.cancel)
        self._over(CallFailed(grpc.StatusCode.UNAVAILABLE, CONNECTION_RESET))

    def _reset(self) -> None:
        """Fail this call, and all others that the former process accepted on its connection."""
        self.broken()
        self.channel.ping()

    @property
    def is_orphaned(self) -> bool:
        """Whether the process that has accepted the call is gone."""
        return self._process not in (None, self._world.nodes[self._link.node].process)

    def _give_up(self, why: BaseException) -> bool:
        if self.is_over:
            return False
        self._up.send(lambda: self._at_node(_Served.cancel))
        self._over(why)
        return True

    def _over(self, end: BaseException | None) -> None:
        if not self.is_over:
            self._link.streams.pop(self, None)
            self.ended(end)

    def _arrive(self, timeout_s: float | None) -> None:
        node = self._world.nodes[self._link.node]
        process, known = node.process, self._process
        if self.is_over:
            return
        # The machine is off, so the call hangs until the client's keepalive pings time out.
        if not node.powered:
            self._world.scheduler.after(SILENCE, self.broken)
            return
        # All channels share the link, so another channel may have found the new process first.
        if process is None or self.channel.has_orphans:
            if self._link.process is known:
                self._link.process = None
            self._down.send(self._reset)
            return
        self._link.process = self._process = process

        def serve() -> None:
            self._served = _Served(self._world.served(node, process), self, timeout_s)

        node.post(serve)

    def _at_node(self, action: Callable[[_Served], object]) -> None:
        """Run a function on the node's event loop, after all earlier messages of this call."""
        node = self._world.nodes[self._link.node]
        if self._process is not None and node.process is self._process:
            node.post(lambda: None if self._served is None else action(self._served))

    def answer(self, data: Any) -> None:
        """Send a response message from the node to the client."""
        if self._world.network.loses(self._link):
            self._world.network.reset(self._link.client, self._link.node)
        else:
            self._down.send(lambda: self.on_response(data))

    def answered(self, end: BaseException | None) -> None:
        """Send the call's final status to the client after the node's handler has finished."""
        self._down.send(lambda: self._over(end))


class _Served:
    """The server side of a simulated gRPC call."""

    def __init__(self, server: ServedNode, call: SimulatedCall, timeout_s: float | None) -> None:
        self._server, self._call = server, call
        services, loop = server.services, server.loop
        self._served = loop.run(
            lambda: InProcessCall(
                services, call.path, self._answer, timeout_s=timeout_s, metadata=call.metadata
            )
        )
        self.on_request = self._served.on_request
        """Handles a message from the client. None means that the client has finished sending."""
        self._task = loop.run(lambda: loop.create_task(self._run()))
        self._task.add_done_callback(_raise_failure)

    def cancel(self) -> None:
        """Cancel the handler, because the client is gone."""
        self._task.cancel()

    def _answer(self, data: bytes) -> Awaitable[None] | None:
        self._server.processor.respond()
        self._call.answer(data)
        seconds = self._server.load.stall()
        return asyncio.sleep(seconds) if seconds else None

    async def _run(self) -> None:
        channel = self._call.channel
        connection = channel.link.client if channel.world.separates_clients else ""
        end = await self._served.run(Origin(connection))
        self._call.answered(end and CallFailed(end.code, end.details, end.trailer))


def _raise_failure(task: asyncio.Task[None]) -> None:
    """Let the loop report a bug in a handler now, and not when the task is collected."""
    if not task.cancelled():
        task.result()


class SimulatedChannel:
    """A client's connection to one node, with the methods of `grpc.aio.Channel`."""

    def __init__(self, world: Grpc, link: ClientLink, loop: SimulatedLoop) -> None:
        self.world, self.link, self.loop = world, link, loop

    def get_state(self) -> grpc.ChannelConnectivity:
        """Return READY if the client believes that it is connected to the node, and IDLE
        otherwise.
        """
        stands = self.link.process is not None
        return grpc.ChannelConnectivity.READY if stands else grpc.ChannelConnectivity.IDLE

    def unary_unary(self, path: str, encode: Codec, decode: Codec) -> Callable[..., SimulatedCall]:
        """Return a function that starts a call to the gRPC method at `path`."""

        def begin(
            request: Any = None, timeout: float | None = None, metadata: Metadata | None = None
        ) -> SimulatedCall:
            call = SimulatedCall(self, path, encode, decode, metadata or ())
            call.begin(timeout)
            # If no request is given, the caller streams the messages itself.
            if request is not None:
                for each in request if hasattr(request, "__next__") else (request,):
                    call.send(each)
                call.send(None)
            return call

        return begin

    unary_stream = stream_stream = unary_unary

    async def close(self) -> None:
        """Cancel this channel's calls. Calls on a newer channel to the same node continue."""
        for call in self._calls():
            call.cancel()

    def ping(self) -> None:
        """Fail the calls whose node has died without closing the connection, as gRPC's keepalive
        pings do.
        """
        for call in self._calls():
            if call.is_orphaned:
                call.broken()

    @property
    def has_orphans(self) -> bool:
        """Whether the channel's connection leads to a process that is gone."""
        return any(call.is_orphaned for call in self._calls())

    def _calls(self) -> list[SimulatedCall]:
        calls = (each for each in self.link.streams if isinstance(each, SimulatedCall))
        return [call for call in calls if call.channel is self]
