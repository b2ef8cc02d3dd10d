"""The simulated network between nodes: directed links, their connections, and data in flight."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Protocol

from kvraft.consensus.interface import ANY_MEMBER, Hello, LinkListener, ProtocolError
from kvraft.consensus.settings import Flow, Timing
from kvraft.consensus.transport.framing import LinkReceiver, LinkSender
from kvraft.consensus.transport.hello import HelloReader, encode_refused
from kvraft.problems import Code, Problem
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import Scheduler


class Reach(Enum):
    """The state of a node, as seen by an incoming connection attempt."""

    SERVING = auto()
    REFUSING = auto()
    """The node's process is not running, so its machine refuses the connection."""
    SILENT = auto()
    """The machine is down, so the connection attempt gets no response."""


class NodeHost(Protocol):
    """The interface through which the network accesses a running or stopped node."""

    name: str

    def dials(self, target: str) -> bool:
        """Whether this node maintains a connection to `target`."""
        ...

    def address_of(self, target: str) -> str:
        """Return the address that this node dials to reach `target`. If `target` is this node,
        return its own listen address.

        To simulate host name aliases, an uppercase address reaches the same node as its lowercase
        form.
        """
        ...

    def resolve(self, target: str) -> str:
        """Return the node that a new connection to `target` reaches, as a DNS lookup would."""
        ...

    def reach(self) -> Reach:
        """Return whether this node currently accepts, refuses or ignores connection attempts."""
        ...

    def engine(self) -> LinkListener:
        """Return the consensus engine of the running process."""
        ...

    def post(self, action: Callable[[], object]) -> None:
        """Run `action` on the node's event loop. A paused node runs it after resuming, and a
        stopped node drops it.
        """
        ...

    def note(self, text: str) -> None:
        """Add a line to the simulation's log."""
        ...


class NodeNetwork(Protocol):
    """The interface through which a node uses the network. `Network` implements it."""

    def start(self, name: str) -> None:
        """Connect a node's newly started process to its peers."""
        ...

    def connect(self, source: str, target: str) -> None:
        """Start dialing a newly discovered peer."""
        ...

    def node_up(self, name: str) -> None:
        """Notify the network that a node's machine has started."""
        ...

    def node_down(self, name: str, *, silent: bool, keep: int = 0) -> None:
        """Notify the network that a node's process has exited."""
        ...

    def send(self, source: str, target: str, message: bytes, *, bulk: bool) -> bool:
        """Send a message."""
        ...

    def dial_now(self, source: str, target: str) -> None:
        """Skip the backoff delay before the next connection attempt."""
        ...

    def is_whole(self, one: str, other: str) -> bool:
        """Whether the link between two nodes works in both directions."""
        ...

    def close(self, name: str, peer: str) -> None:
        """Close the inbound and the outbound connection between a node and its peer."""
        ...


# -- Connections: a TCP stream from the node that connected to the one that accepted
#
# Both ends use the real message framing from `kvraft.consensus.transport.framing`. Bytes arrive in
# order, and are delayed while the link is partitioned. When a connection breaks, only a prefix of
# the bytes in flight is delivered.


SOCKET_BYTES = 256 << 10
"""Combined size of the sender's and the receiver's socket buffers, in bytes. When they are full,
further data waits in the sender's queue.
"""

UNLIMITED = float("inf")


@dataclass(slots=True)
class Link:
    """The one-way network path between two machines, which outlives individual connections."""

    source: str
    target: str
    delay: tuple[float, float]
    """Minimum and maximum latency, in seconds."""
    bytes_per_second: float = UNLIMITED
    cut: bool = False
    source_node: str = ""
    """The name of the node on the source machine. By default, it is the machine's name."""
    target_node: str = ""

    def __post_init__(self) -> None:
        self.source_node = self.source_node or self.source
        self.target_node = self.target_node or self.target

    @property
    def outbound(self) -> tuple[str, str]:
        """The key of the connection at its source: (source machine, name of the target node)."""
        return self.source, self.target_node

    @property
    def inbound(self) -> tuple[str, str]:
        """The key of the connection at its target: (name of the source node, target machine)."""
        return self.source_node, self.target


@dataclass(slots=True)
class Connection:
    """One simulated TCP connection, including the state of both of its ends."""

    link: Link
    flow: Flow
    address: str = ""
    """The address that the source node dialed. It is empty if the simulation routes connections by
    node name.
    """
    sender: LinkSender = field(init=False)
    receiver: LinkReceiver = field(init=False)
    source_open: bool = True
    is_up: bool = False
    """Whether the connecting node has completed the handshake and still considers the connection
    open.
    """
    target_open: bool = False
    """Whether the receiving node has accepted the handshake and still considers the connection
    open.
    """
    pipe: deque[bytes] = field(default_factory=deque)
    """Data in flight, in order."""
    pipe_bytes: int = 0
    last_due: float = 0.0
    """Arrival time of the most recently sent chunk. Later chunks must not arrive before this time,
    because TCP preserves order.
    """
    busy_until: float = 0.0
    """Time at which a link with limited bandwidth finishes transmitting the data in flight."""
    stalled: int = 0
    """Number of chunks whose delivery is postponed because the link is partitioned."""
    pumping: bool = False
    up_since: float = 0.0

    def __post_init__(self) -> None:
        self.sender = LinkSender(self.flow)
        self.receiver = LinkReceiver(self.flow)

    @property
    def is_dialling(self) -> bool:
        """Whether the connecting node is still waiting for the response to its handshake."""
        return self.source_open and not self.is_up

    def next_departure(self, now: float, delay: float) -> float | None:
        """Send one queued chunk. Return its arrival time, or None if the socket buffer is full."""
        if self.pipe_bytes >= SOCKET_BYTES:
            return None
        data = self.sender.next_bytes(self.flow.piece_bytes)
        size = len(data)
        self.busy_until = max(self.busy_until, now) + size / self.link.bytes_per_second
        self.last_due = max(self.last_due, self.busy_until + delay)
        self.pipe.append(data)
        self.pipe_bytes += size
        return self.last_due

    def take(self) -> bytes | None:
        """Remove and return the next chunk in flight, or None if there is none."""
        if not self.pipe:
            return None
        data = self.pipe.popleft()
        self.pipe_bytes -= len(data)
        return data

    def clear(self) -> None:
        """Drop the data in flight."""
        self.pipe.clear()
        self.pipe_bytes = 0
        self.stalled = 0

    def messages_in_flight(self) -> list[bytes]:
        """Return the complete messages in flight. The result is valid only if the receiver has not
        already received part of the first message.
        """
        reader = LinkReceiver(self.flow)
        reader.pieces = self.receiver.pieces
        return [message for data in self.pipe for message in reader.feed(data)]


# -- Delivering data from the sender's queue to the receiver's event loop


Tap = Callable[[str, str, bytes], None]


class Streams:
    """Delivers data on all connections, simulating latency, bandwidth and socket buffers."""

    def __init__(
        self, scheduler: Scheduler, rng: RandomStream, on_malformed: Callable[[Connection], None]
    ) -> None:
        self._scheduler = scheduler
        self._random = rng.random
        self._on_malformed = on_malformed
        self.hosts: dict[str, NodeHost] = {}
        self.taps: list[Tap] = []
        """Callbacks that are called for each delivered message."""
        self.delivered = 0
        self.malformed = 0

    def delay(self, link: Link) -> float:
        """Return a random latency for the link, in seconds."""
        low, high = link.delay
        return low if low == high else low + (high - low) * self._random()

    def later(self, connection: Connection, action: Callable[[], None]) -> None:
        """Run `action` after the latency of the connection's link."""
        self._scheduler.after(self.delay(connection.link), action)

    def release(self, connection: Connection) -> None:
        """Deliver the data that a partition delayed, now that the partition has healed."""
        stalled, connection.stalled = connection.stalled, 0
        for _ in range(stalled):
            self.later(connection, partial(self._arrive, connection))

    def hand_over(self, connection: Connection, data: bytes) -> None:
        """Deliver `data` to the receiving node's event loop."""
        host = self.hosts[connection.link.target]
        host.post(lambda: self._on_bytes(connection, host, data))

    def pump(self, connection: Connection) -> None:
        """Send as much queued data as the socket buffer accepts.

        A link with limited bandwidth sends one chunk at a time.
        """
        link, scheduler = connection.link, self._scheduler
        now = scheduler.now
        while not connection.pumping:
            due = connection.next_departure(now, self.delay(link))
            if due is None:
                return
            scheduler.after(due - now, lambda: self._arrive(connection))
            if link.bytes_per_second != UNLIMITED:
                connection.pumping = True
                left = connection.busy_until - now
                scheduler.after(left, partial(self._on_departed, connection))
            elif not connection.sender:
                return

    def _on_departed(self, connection: Connection) -> None:
        connection.pumping = False
        if connection.is_up:
            self._resume_sending(connection)

    def _arrive(self, connection: Connection) -> None:
        if not connection.target_open:
            return
        if connection.link.cut:
            connection.stalled += 1
            return
        data = connection.take()
        if data is None:
            return
        self.hand_over(connection, data)
        if connection.is_up and connection.sender:
            self._resume_sending(connection)

    def _on_bytes(self, connection: Connection, host: NodeHost, data: bytes) -> None:
        if not connection.target_open:
            return
        engine, receiver, link = host.engine(), connection.receiver, connection.link
        source = link.source_node
        before = receiver.pieces
        try:
            messages = receiver.feed(data)
            if receiver.pieces - before > len(messages):
                engine.on_piece(source)
            left = len(messages)
            for message in messages:
                if not connection.target_open:
                    return
                left -= 1
                self.delivered += 1
                for tap in self.taps:
                    tap(link.source, link.target, message)
                engine.on_message(source, message, more=left > 0)
        except ProtocolError as error:
            self.malformed += 1
            host.note(f"closes {source}: {error}")
            self._on_malformed(connection)

    def _resume_sending(self, connection: Connection) -> None:
        """Resume sending after buffer space has become available."""
        if connection.sender:
            self.pump(connection)
        if connection.sender.take_writable():
            link = connection.link
            source = self.hosts[link.source]
            source.post(lambda: source.engine().on_writable(link.target_node))


# -- Links and their connections
#
# Two nodes A and B use two connections: A sends on its connection to B, and B sends on its
# connection to A. Either connection can break independently. A partition delays data, whereas a
# reset drops all but a prefix of it. A powered-off machine does not respond, whereas the machine of
# a killed process refuses connections.
#
# A machine normally has the name of its node. Further machines can run a node of the same name at
# another address. A node has one connection to and one from each peer name, as in the real
# transport, and the address that it dials decides which of these machines it reaches.


class Network:
    """All links of a cluster."""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: RandomStream,
        names: list[str],
        *,
        delay: tuple[float, float],
        timing: Timing,
        flow: Flow,
    ) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._timing = timing
        self._flow = flow
        self.links = {(a, b): Link(a, b, delay) for a in names for b in names if a != b}
        self._delay = delay
        self._nodes = {name: name for name in names}
        """The name of the node that each machine runs."""
        self._namesakes: dict[str, list[str]] = {}
        """For each node name, the further machines that run a node of that name."""
        self._open: dict[tuple[str, str], Connection] = {}
        """The connections that nodes are using or opening, by `Link.outbound`."""
        self._accepted: dict[tuple[str, str], Connection] = {}
        """The connections that nodes have accepted, by `Link.inbound`."""
        self._waiting: dict[tuple[str, str], int] = {}
        """The links that are waiting to reconnect. Each maps to the serial number of its backoff
        timer, so that outdated timers can be ignored.
        """
        self._urgent: set[tuple[str, str]] = set()
        """The links that will skip their next reconnect backoff."""
        self._boots: dict[tuple[str, str], int] = {}
        """The ID of the latest process that each node has seen for each peer, by (node, peer). The
        ID changes at every restart.
        """
        self._cuts: dict[tuple[str, str], int] = {}
        self._serial = 0
        self.streams = Streams(
            scheduler, rng, lambda connection: self._end(connection, connection.link.target)
        )

    @property
    def hosts(self) -> dict[str, NodeHost]:
        """The nodes by name."""
        return self.streams.hosts

    @property
    def now(self) -> float:
        """Simulated seconds since the start of the run."""
        return self._scheduler.now

    def add_namesake(self, machine: str, host: NodeHost) -> None:
        """Add a machine whose node has the same name as the node of an existing machine."""
        for other, node in self._nodes.items():
            for link in (
                Link(machine, other, self._delay, source_node=host.name, target_node=node),
                Link(other, machine, self._delay, source_node=node, target_node=host.name),
            ):
                self.links[link.source, link.target] = link
        self._nodes[machine], self.hosts[machine] = host.name, host
        self._namesakes.setdefault(host.name, []).append(machine)

    def _machine_at(self, peer: str, address: str) -> str:
        """Return the machine that a connection to `peer` at `address` leads to."""
        others = self._namesakes.get(peer, ())
        return next((it for it in others if self.hosts[it].address_of(it) == address.lower()), peer)

    def start(self, name: str) -> None:
        """Connect a node's new process to every peer."""
        for key in self.links:
            if key[0] == name and self.hosts[name].dials(key[1]):
                self._boots.pop(key, None)
                self._urgent.discard(key)
                self._dial(*key)

    def connect(self, source: str, target: str) -> None:
        """Start dialing a newly discovered peer."""
        if target == ANY_MEMBER:
            self._introduce(source)
        else:
            self._dial(source, target)

    def _introduce(self, source: str) -> None:
        """Send a joining node's handshake to the member at its `--join` address, and repeat the
        handshake for as long as the node keeps dialing that address.
        """
        host = self.hosts[source]
        if not host.dials(ANY_MEMBER):
            return
        engine, wanted = host.engine(), host.address_of(ANY_MEMBER).lower()
        for name, other in self.hosts.items():
            is_there = other.address_of(name) == wanted and other.reach() is Reach.SERVING
            may_greet = is_there and engine.may_greet and other.engine().may_greet
            if may_greet and name != source and self.is_whole(source, name):
                other.post(partial(self._answer_joiner, name, source, engine, engine.hello()))
                break
        else:
            host.post(partial(engine.on_dial_failed, ANY_MEMBER, host.address_of(ANY_MEMBER)))
        pause = self._timing.refused_redial_ms / 1000.0
        self._scheduler.after(pause, lambda: host.post(partial(self._introduce, source)))

    def _answer_joiner(self, name: str, source: str, engine: LinkListener, hello: Hello) -> None:
        member, host = self.hosts[name], self.hosts[source]
        refused, answer = member.engine().check_hello(hello), member.engine().hello()

        def arrive() -> None:
            if host.engine() is not engine or not host.dials(ANY_MEMBER):
                return
            if refused is None:
                engine.on_introduced(answer)
            else:
                notice = _as_received(refused)
                engine.on_dial_failed(ANY_MEMBER, host.address_of(ANY_MEMBER), notice)

        delay = self.streams.delay(self.links[name, source])
        self._scheduler.after(delay, lambda: host.post(arrive))

    def dial_now(self, source: str, target: str) -> None:
        """Reconnect immediately if the link is waiting to reconnect. Otherwise, skip the link's
        next backoff delay.
        """
        key = (source, target)
        if key in self._waiting:
            self._dial(source, target)
        else:
            self._urgent.add(key)

    def _dial(self, source: str, target: str) -> None:
        """Open a connection on a link, unless one already exists."""
        if (source, target) in self._open:
            return
        self._waiting.pop((source, target), None)
        address = self.hosts[source].address_of(target)
        if not address and self.hosts[source].address_of(source):
            return  # The source node no longer has an address for this peer.
        key = (source, self.hosts[source].resolve(target))
        if key in self._open:
            return
        self._waiting.pop(key, None)
        connection = Connection(
            self.links[source, self._machine_at(key[1], address)], self._flow, address
        )
        self._open[key] = connection
        hello = self.hosts[source].engine().hello()
        limit = self._timing.handshake_ms / 1000.0
        self._scheduler.after(limit, partial(self._on_handshake_limit, connection))
        if self.hosts[source].engine().may_greet:
            self.streams.later(connection, partial(self._on_dial_arrives, connection, hello))

    def send(self, source: str, target: str, message: bytes, *, bulk: bool) -> bool:
        """Send a message. Return False if the connection is down or its queue is full."""
        connection = self._open.get((source, target))
        if connection is None or not connection.is_up:
            return False
        if connection.sender.push(message, bulk=bulk):
            self.streams.pump(connection)
            return True
        # The send queue is full because the peer is not reading, so close the connection as the
        # real transport does.
        if not bulk:
            self._scheduler.after(0.0, partial(self._end, connection, by=source))
        return False

    def close(self, name: str, peer: str) -> None:
        """Close both connections between `name` and `peer`, and notify the peer."""
        for machine in (peer, *self._namesakes.get(peer, ())):
            for key in ((name, machine), (machine, name)):
                for connection in self._both(key):
                    self._end(connection, by=name)

    def hang_up(self, source: str, target: str, by: str) -> None:
        """Close the connection from `source` to `target` on behalf of node `by`, and notify the
        other node.
        """
        for connection in self._both((source, target)):
            self._end(connection, by=by)

    def cut(self, source: str, target: str, *, noticed: bool = True) -> None:
        """Partition a link in one direction. The connection is reset if the partition outlasts the
        TCP timeout for unacknowledged data.

        If `noticed` is false, the connection never times out, as if the data were stuck in a proxy
        that still acknowledges it.
        """
        key = (source, target)
        self.links[key].cut = True
        self._serial += 1
        self._cuts[key] = number = self._serial

        def give_up() -> None:
            if self._cuts.get(key) == number:
                self.reset(source, target)

        if noticed:
            self._scheduler.after(self._timing.unacknowledged_ms / 1000.0, give_up)

    def heal(self, source: str, target: str) -> None:
        """Heal a partitioned link, and deliver the delayed data."""
        key = (source, target)
        if self._cuts.pop(key, None) is None:
            return
        self.links[key].cut = False
        for connection in self._both(key):
            self.streams.release(connection)

    def reset(self, source: str, target: str, keep: int = 0) -> None:
        """Reset a link's connection. The first `keep` messages in flight are still delivered."""
        for connection in self._both((source, target)):
            self._break(connection, keep)

    def deliver_old_hello(self, hello: Hello, target: str) -> None:
        """Deliver a delayed handshake message from a process that has already exited. A proxy or a
        paused node can cause such a delay.
        """
        connection = Connection(self.links[hello.name, target], self._flow)

        def arrive() -> None:
            living = self._accepted.get((hello.name, target))
            self._accept(connection, hello)
            connection.source_open = False
            self._notify(connection, target)
            if living is not None and not living.target_open:
                self._news(living, hello.name)

        self.hosts[target].post(arrive)

    def node_down(self, name: str, *, silent: bool, keep: int = 0) -> None:
        """Break the connections of a process that has exited. If `silent` is true, the machine
        sends no reset, so its peers notice only after a timeout.
        """
        for key in self.links:
            if name not in key:
                continue
            if key[0] == name:
                self._waiting.pop(key, None)
            for connection in self._both(key):
                self._drop_end(connection, name)
                if silent:
                    self._give_up_later(connection)
                else:
                    self._break(connection, keep if key[0] == name else 0)

    def _give_up_later(self, connection: Connection) -> None:
        limit = self._timing.unacknowledged_ms / 1000.0
        self._scheduler.after(limit, lambda: self._break(connection, 0))

    def node_up(self, name: str) -> None:
        """Reset all old connections of a machine that has just started."""
        for key in self.links:
            if name in key:
                for connection in self._both(key):
                    self._break(connection, 0)

    def is_whole(self, one: str, other: str) -> bool:
        """Whether the link between two nodes works in both directions."""
        return not (self.links[one, other].cut or self.links[other, one].cut)

    def is_open(self, source: str, target: str) -> bool:
        """Whether the source node has a connection to the target, or is opening one."""
        return (source, target) in self._open

    def dialled(self, source: str, target: str) -> str:
        """Return the address that `source` dialed for its current connection to `target`, or an
        empty string if there is no such connection.
        """
        connection = self._open.get((source, target))
        return "" if connection is None else connection.address

    def is_up(self, source: str, target: str) -> bool:
        """Whether the source node has an established connection to the target."""
        connection = self._open.get((source, target))
        return connection is not None and connection.is_up

    def in_flight(self, source: str, target: str) -> list[bytes]:
        """Return the messages in flight, in order of arrival."""
        connection = self._open.get((source, target))
        return [] if connection is None else connection.messages_in_flight()

    def _both(self, key: tuple[str, str]) -> list[Connection]:
        """Return the connections on a link. There can be two, because one node may still hold an
        old connection while the other node already uses a new one.
        """
        link = self.links.get(key)
        if link is None:
            return []
        ends = self._open.get(link.outbound), self._accepted.get(link.inbound)
        found = [each for each in ends if each and each.link is link]
        return found[:1] if len(found) == 2 and found[0] is found[1] else found

    def _on_dial_arrives(self, connection: Connection, hello: Hello) -> None:
        link = connection.link
        if not connection.is_dialling:
            return
        target = self.hosts[link.target]
        reach = target.reach()
        # If the target node has moved to another address, the dialed address refuses or ignores the
        # connection.
        if connection.address.lower() != target.address_of(link.target):
            reach = Reach.SILENT if self._rng.happens(0.5) else Reach.REFUSING
        if link.cut or reach is Reach.SILENT:  # Retry later, as TCP retransmits its SYN.
            again = partial(self._on_dial_arrives, connection, hello)
            self._scheduler.after(self._timing.redial_ms / 1000.0, again)
        elif reach is Reach.REFUSING:
            self.streams.later(connection, partial(self._fail, connection, "refused"))
        else:
            self.hosts[link.target].post(partial(self._accept, connection, hello))

    def _accept(self, connection: Connection, hello: Hello) -> None:
        link = connection.link
        if not connection.is_dialling:
            return
        target = self.hosts[link.target]
        refused = target.engine().check_hello(hello)
        if refused is not None:
            target.note(f"refuses {link.source}: {refused}")
            notice = _as_received(refused)
            fail = partial(
                self._fail, connection, str(refused), refused=bool(notice), notice=notice
            )
            self.streams.later(connection, fail)
            return
        if not target.engine().may_greet:
            return  # The attempt ends at the handshake's time limit.
        # If the peer has reconnected, its old connection is obsolete.
        self._drop_inbound(link.target, link.source_node)
        self._boot_seen(link.target, link.source_node, hello)
        self._accepted[link.inbound] = connection
        connection.target_open = True
        target.engine().on_inbound_up(link.source_node, hello)
        answer = target.engine().hello()
        self.streams.later(connection, partial(self._on_answer_arrives, connection, answer))

    def _on_answer_arrives(self, connection: Connection, answer: Hello) -> None:
        link = connection.link
        if not connection.is_dialling:
            return
        if link.cut:
            again = partial(self._on_answer_arrives, connection, answer)
            self._scheduler.after(self._timing.redial_ms / 1000.0, again)
            return
        self.hosts[link.source].post(partial(self._acknowledged, connection, answer))

    def _acknowledged(self, connection: Connection, answer: Hello) -> None:
        link = connection.link
        if not connection.is_dialling:
            return
        source = self.hosts[link.source]
        refused = source.engine().check_hello(answer)
        if refused is not None:
            source.note(f"refuses the answer of {link.target}: {refused}")
            self._fail(connection, str(refused), refused=refused.code is not Code.NAME_CONTESTED)
            return
        self._boot_seen(link.source, link.target_node, answer)
        connection.is_up = True
        connection.up_since = self._scheduler.now
        source.engine().on_outbound_up(link.target_node, answer, connection.address)

    def _boot_seen(self, name: str, peer: str, hello: Hello) -> None:
        """Record the ID of a peer's current process. If the ID has changed, the peer has restarted,
        so close the connections to its previous process.
        """
        before = self._boots.get((name, peer))
        self._boots[name, peer] = hello.boot_id
        if before is None or before == hello.boot_id:
            return
        self._drop_inbound(name, peer)
        stale = self._open.get((name, peer))
        if stale is not None and stale.is_up:
            self._notify(stale, name)
            if peer in self._namesakes:  # The previous process may still be running.
                self._news(stale, stale.link.target)

    def _drop_inbound(self, name: str, peer: str) -> None:
        """Close the connection that machine `name` has accepted from `peer`, if there is one."""
        stale = self._accepted.get((peer, name))
        if stale is not None:
            self._drop_end(stale, name)
            self.hosts[name].engine().on_inbound_down(peer)
            if peer in self._namesakes:  # The previous process may still be running.
                self._news(stale, stale.link.source)

    def _on_handshake_limit(self, connection: Connection) -> None:
        if connection.is_dialling:
            self._fail(connection, "no answer")

    def _fail(
        self,
        connection: Connection,
        reason: str,
        *,
        refused: bool = False,
        notice: Problem | None = None,
    ) -> None:
        """Handle a failed connection attempt. `notice` is the peer's rejection, if it sent one."""
        if not connection.is_dialling:
            return
        link = connection.link
        self._drop_end(connection, link.source)
        self._break(connection, 0)
        source = self.hosts[link.source]
        source.note(f"dial of {link.target} failed: {reason}")
        peer, address = link.target_node, connection.address
        source.post(lambda: source.engine().on_dial_failed(peer, address, notice))
        timing = self._timing
        self._redial(link, timing.refused_redial_ms if refused else timing.redial_ms)

    def _redial(self, link: Link, pause_ms: int) -> None:
        """Reconnect after a backoff delay, as the real transport does."""
        key = link.outbound
        if key in self._urgent:
            self._urgent.discard(key)
            pause_ms = 0
        self._serial += 1
        number = self._serial
        self._waiting[key] = number
        source = self.hosts[link.source]
        pause = pause_ms / 1000.0 * (1.0 + self._rng.random() / 2)
        dial = partial(self._dial_if_waiting, key, number)
        self._scheduler.after(pause, lambda: source.post(dial))

    def _dial_if_waiting(self, key: tuple[str, str], number: int) -> None:
        if self._waiting.get(key) == number:
            self._dial(*key)

    def _drop_end(self, connection: Connection, name: str) -> None:
        """Close node `name`'s end of a connection, without notifying either node."""
        link = connection.link
        if name == link.source and connection.source_open:
            connection.source_open = connection.is_up = False
            if self._open.get(link.outbound) is connection:
                del self._open[link.outbound]
        if name == link.target and connection.target_open:
            connection.target_open = False
            connection.clear()
            if self._accepted.get(link.inbound) is connection:
                del self._accepted[link.inbound]

    def _end(self, connection: Connection, by: str) -> None:
        """Close a connection. Notify node `by` now, and the other node after the link latency."""
        link = connection.link
        self._notify(connection, by)
        other = link.target if by == link.source else link.source
        self._news(connection, other)

    def _news(self, connection: Connection, other: str) -> None:
        if connection.link.cut:
            again = partial(self._news, connection, other)
            self._scheduler.after(self._timing.redial_ms / 1000.0, again)
        else:
            self.streams.later(connection, partial(self._notify, connection, other))

    def _break(self, connection: Connection, keep: int) -> None:
        """Reset a connection at both ends, after delivering the first `keep` messages in flight."""
        while keep > 0 and connection.target_open and (data := connection.take()) is not None:
            self.streams.hand_over(connection, data)
            keep -= 1
        self._notify(connection, connection.link.source)
        self._notify(connection, connection.link.target)

    def _notify(self, connection: Connection, name: str) -> None:
        """Close node `name`'s end of a connection, and notify that node."""
        link = connection.link
        host = self.hosts[name]
        if name == link.source and connection.source_open:
            was_up = connection.is_up
            self._drop_end(connection, name)
            notice = partial(self._notify_source, connection, was_up=was_up)
            host.post(notice)
            lived = (self._scheduler.now - connection.up_since) * 1000.0
            held = was_up and lived > self._timing.refused_redial_ms
            self._redial(link, 0 if held else self._timing.redial_ms)
        elif name == link.target and connection.target_open:
            host.post(partial(self._notify_target, connection))

    def _notify_source(self, connection: Connection, *, was_up: bool) -> None:
        link = connection.link
        engine = self.hosts[link.source].engine()
        if was_up:
            engine.on_outbound_down(link.target_node)
        else:
            engine.on_dial_failed(link.target_node, connection.address)

    def _notify_target(self, connection: Connection) -> None:
        if connection.target_open:
            link = connection.link
            self._drop_end(connection, link.target)
            self.hosts[link.target].engine().on_inbound_down(link.source_node)


def _as_received(refusal: Problem) -> Problem | None:
    """Encode and decode a handshake rejection, to return it as the connecting node would receive
    it. Return None for a rejection that closes the connection without a response.
    """
    if refusal.code is Code.NAME_CONTESTED:
        return None
    read = HelloReader(answer=True).feed(encode_refused(refusal))
    assert isinstance(read, Problem)
    return read
