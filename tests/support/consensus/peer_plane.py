"""Helpers for links between nodes: a recording consensus, and pairs of nodes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

from kvraft.consensus.interface import Hello
from kvraft.consensus.transport.tcp import PeerTransport
from kvraft.net.address import Address
from kvraft.problems import Code, Problem
from kvraft_chaos.machine import free_ports
from tests.harness.waiting import use_own_time

LIMIT_S = 10.0


class Recorder:
    """Records the calls that links make to consensus."""

    def __init__(self, name: str, *, cluster_id: int = 1, boot_id: int = 1) -> None:
        self.name = name
        self.cluster_id = cluster_id
        self.boot_id = boot_id
        self.announces: dict[str, object] = {}
        """Further fields of this node's handshake."""
        self.events: list[tuple] = []
        self.messages: list[tuple[str, bytes]] = []
        self.lines: list[str] = []
        self.reached_at: dict[str, str] = {}
        self.failed_at: dict[str, str] = {}
        self.react: Callable[[str, bytes], None] | None = None
        self._changed = asyncio.Event()

    def _record(self, *event) -> None:
        self.events.append(event)
        self._changed.set()

    def note(self, text: str, *, warning: bool = False) -> None:
        self.lines.append(text)
        self._changed.set()

    @property
    def may_greet(self) -> bool:
        return True

    def hello(self) -> Hello:
        return Hello(
            cluster_id=self.cluster_id,
            origin=0,
            name=self.name,
            disk_id=1,
            boot_id=self.boot_id,
            protocol_min=1,
            protocol_max=1,
            command_version=1,
            endpoint="",
            **self.announces,
        )

    def check_hello(self, hello: Hello) -> Problem | None:
        if hello.cluster_id == self.cluster_id:
            return None
        return Code.UNSPECIFIED.of(
            detail=f"cluster {hello.cluster_id} is not cluster {self.cluster_id}"
        )

    def on_outbound_up(self, peer: str, ack: Hello, address: str) -> None:
        self.reached_at[peer] = address
        self._record("out up", peer, ack.boot_id)

    def on_introduced(self, hello: Hello) -> None:
        self._record("introduced", hello.name)

    def on_outbound_down(self, peer: str) -> None:
        self._record("out down", peer)

    def on_inbound_up(self, peer: str, hello: Hello) -> None:
        self._record("in up", peer, hello.boot_id)

    def on_inbound_down(self, peer: str) -> None:
        self._record("in down", peer)

    def on_message(self, peer: str, message: bytes, *, more: bool = False) -> None:
        self.messages.append((peer, message))
        self._record("message", peer, len(message))
        if self.react:
            self.react(peer, message)

    def on_piece(self, peer: str) -> None:
        self._record("piece", peer)

    def on_writable(self, peer: str) -> None:
        self._record("writable", peer)

    def on_dial_failed(self, peer: str, address: str, refusal: Problem | None = None) -> None:
        self.failed_at[peer] = address
        self._record("dial failed", peer)

    def links(self, peer: str) -> list[tuple]:
        """Return the events of one peer's connections."""
        kinds = {"out up", "out down", "in up", "in down"}
        return [e for e in self.events if e[0] in kinds and e[1] == peer]

    def count(self, *event) -> int:
        """How often an event with this beginning was recorded."""
        return sum(e[: len(event)] == event for e in self.events)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait for `condition`, looking again whenever something was recorded."""
        try:
            async with asyncio.timeout(LIMIT_S):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise AssertionError(f"{self.name} saw only {self.events[-20:]} {self.lines}") from None

    async def until_up(self, *peers: str) -> None:
        """Wait until both directions of all `peers` have come up."""
        await self.until(
            lambda: all(self.count("out up", p) and self.count("in up", p) for p in peers)
        )


def free_addresses(count: int) -> list[Address]:
    """Return unused loopback addresses outside of the ephemeral ports, which relays use."""
    return [Address("127.0.0.1", port) for port in free_ports(count)]


class Node:
    """A transport and the recorder behind it."""

    def __init__(self, recorder: Recorder, transport: PeerTransport) -> None:
        self.saw = recorder
        self.transport = transport

    @property
    def counters(self):
        return self.transport.counters


def make(name: str, addresses: dict[str, Address], *, recorder=None, dial=None, **options) -> Node:
    """Return a node that is not started; `options` go to its transport.

    `dial`: other addresses of some peers.
    """
    recorder = recorder or Recorder(name)
    peers = {peer: at for peer, at in addresses.items() if peer != name}
    options.setdefault("event", recorder.note)
    transport = PeerTransport(addresses[name], **options)
    for peer, address in (peers | (dial or {})).items():
        transport.dial_at(peer, str(Address(*address)))
    return Node(recorder, transport)


@contextlib.asynccontextmanager
async def running(*nodes: Node) -> AsyncIterator[None]:
    """Run nodes until the end of the block, and fail on any unhandled exception.

    A test that expects something there sets a handler of its own first.
    """
    use_own_time()
    troubles: list[dict] = []
    loop = asyncio.get_running_loop()
    if loop.get_exception_handler() is None:
        loop.set_exception_handler(lambda _, context: troubles.append(context))
    try:
        for node in nodes:
            await node.transport.start(node.saw)
        yield
    finally:
        await asyncio.gather(*(node.transport.close() for node in nodes))
    assert troubles == []


@contextlib.asynccontextmanager
async def pair(**options) -> AsyncIterator[tuple[Node, Node]]:
    """Run a and b, connected in both directions."""
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    a, b = (make(name, addresses, **options) for name in "ab")
    async with running(a, b):
        await a.saw.until_up("b")
        await b.saw.until_up("a")
        yield a, b
