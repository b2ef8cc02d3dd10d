"""The simulated network between clients and nodes.

From the client's point of view, this network behaves like gRPC over TCP. A response arrives at
most once. A broken connection fails all open calls with an unknown outcome. A machine without
power sends nothing. Messages delayed by a partition arrive when it heals, even if the client has
already timed out.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from kvraft_sim.cluster.node import Process, SimulatedNode
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import Promise, Scheduler

DELAY = (0.0002, 0.002)
"""Minimum and maximum latency of a healthy link, in seconds."""
RESEND = 0.05
"""Retransmission interval on a partitioned link, in seconds."""
GIVE_UP = 10.0
"""Seconds after which a partitioned link drops an undelivered message."""
ANSWER_EARLY = (0.05, 0.1)
"""How long before the client's deadline the server times out a request.

The pair is (seconds, fraction of the request's timeout). The server uses the shorter of the two.
"""
SILENCE = 7.0
"""Seconds that a client needs to detect, through unanswered keepalive pings, that a server has lost
power.
"""
LATE = 1.0
"""Grace period, in seconds, within which a running node must respond after a request's deadline."""
POLLS = 4
"""Number of times to poll for an overdue response before reporting that the node never responded.
The count restarts whenever a poll finds the node paused.
"""
SLOWEST = 1.02
"""Maximum factor by which a node's clock can be slower than a client's clock."""


@dataclass(frozen=True, slots=True)
class NoAnswer:
    """A call that got no response. `code` is the gRPC status that the client sees."""

    code: str


TOO_LATE, BROKEN = NoAnswer("DEADLINE_EXCEEDED"), NoAnswer("UNAVAILABLE")

type Answering[T] = Callable[[T], None]
type Serve[T] = Callable[[SimulatedNode, float, Answering[T]], None]
"""A request handler. Its arguments are the node, the deadline on the node's clock, and a callback
for the response.
"""


class Breakable(Protocol):
    """A stream that must be notified when its connection breaks."""

    def broken(self) -> None:
        """Handle the loss of the connection."""


@dataclass(slots=True)
class ClientLink:
    """The link between one client and one node."""

    client: str
    node: str
    delay: tuple[float, float] = DELAY
    cut: bool = False
    mute: bool = False
    """Whether the link is partitioned in one direction: requests arrive, but responses do not."""
    loss: float = 0.0
    """Probability that the connection breaks just before a response would be delivered."""
    process: Process | None = None
    """The node process that the client is connected to, or None if there is no connection."""
    calls: list[Call[object]] = field(default_factory=list)
    streams: dict[Breakable, None] = field(default_factory=dict)
    """Streaming calls in progress."""


class Call[T](Promise[T | NoAnswer]):
    """A pending request, which the client awaits to get the result."""

    __slots__ = ("answers", "deadline", "limit", "link", "process", "sent_at", "serve")

    def __init__(self, link: ClientLink, serve: Serve[T], sent_at: float, limit: float) -> None:
        super().__init__()
        self.link = link
        self.serve = serve
        self.process = link.process
        self.sent_at = sent_at
        self.limit = limit
        self.answers = 0
        self.deadline: float | None = None
        """Simulated time by which the node must respond, or None until the request arrives."""


class ClientNetwork:
    """All links between clients and nodes."""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: RandomStream,
        nodes: Mapping[str, SimulatedNode],
        report: Callable[[str, str], None],
    ) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._random = rng.random
        self._nodes = dict(nodes)
        self._report = report
        self.links: dict[tuple[str, str], ClientLink] = {}
        self.crash_client: Callable[[str, float], None] = lambda _client, _seconds: None
        """Callback that kills a client and restarts it after the given number of seconds."""
        self.stop_services: Callable[[SimulatedNode], None] | None = None
        """Callback that ends the calls of a node that shuts down, if the run has real services."""

    def add_client(self, name: str) -> None:
        """Give a client a link to every node."""
        for node in self._nodes:
            self.links[name, node] = ClientLink(name, node)

    def connected(self, client: str, node: str) -> bool:
        """Whether the client believes that it has an open connection to the node."""
        return self.links[client, node].process is not None

    def ask[T](
        self, client: str, node: str, serve: Serve[T], limit: float
    ) -> Promise[T | NoAnswer]:
        """Send a request, and return a future that receives the response, or a failure after at
        most `limit` seconds.
        """
        link = self.links[client, node]
        call = Call(link, serve, self._scheduler.now, limit)
        link.calls.append(call)  # type: ignore[arg-type]  # a link carries calls of every kind
        self._later(link, lambda: self._arrive(call))
        self._scheduler.after(limit, lambda: self._end(call, TOO_LATE))
        return call

    def reset(self, client: str, node: str) -> None:
        """Break the connection."""
        link = self.links[client, node]
        link.process = None
        for call in list(link.calls):
            self._end(call, BROKEN)
        for stream in list(link.streams):
            stream.broken()

    def on_process_end(self, node: str, silent: bool) -> None:  # noqa: FBT001 - a callback
        """Reset the client connections of a node whose process has exited.

        After a power loss, the node sends no TCP reset. In that case, only connections with an open
        stream detect the failure, when their keepalive pings time out.
        """
        for (client, target), link in self.links.items():
            if target == node:
                notify = partial(self._reset_by_peer, client, node, link.process)
                if not silent:
                    self._later(link, notify)
                elif link.streams:
                    self._scheduler.after(SILENCE, notify)

    def heal(self) -> None:
        """Remove all faults from the client links."""
        for link in self.links.values():
            link.cut, link.mute, link.loss, link.delay = False, False, 0.0, DELAY

    def delay(self, link: ClientLink) -> float:
        """Return a random message latency, in seconds."""
        low, high = link.delay
        return low + (high - low) * self._random()

    def loses(self, link: ClientLink) -> bool:
        """Decide randomly whether the connection breaks before the next response is delivered."""
        return bool(link.loss) and self._rng.happens(link.loss)

    def _later(self, link: ClientLink, action: Callable[[], object]) -> None:
        self._scheduler.after(self.delay(link), action)

    def _reset_by_peer(self, client: str, node: str, process: Process | None) -> None:
        link = self.links[client, node]
        if process is not None and link.process is process and not link.cut:
            self.reset(client, node)

    def _hold[T](self, call: Call[T], again: Callable[[], object]) -> None:
        """Schedule a retransmission of a message that a partition has blocked. Drop the message
        instead if the request was sent too long ago.
        """
        if self._scheduler.now - call.sent_at < GIVE_UP:
            self._scheduler.after(RESEND, again)

    def _arrive[T](self, call: Call[T]) -> None:
        link = call.link
        if link.cut:
            self._hold(call, partial(self._arrive, call))
            return
        node = self._nodes[link.node]
        if not node.powered:
            return
        process, known = node.process, call.process
        if process is None or (known is not None and known is not process):
            self._later(link, lambda: self._broken(call))
            return
        link.process = call.process = process
        node.post(lambda: self._serve(node, call))

    def _broken[T](self, call: Call[T]) -> None:
        if call.link.process is call.process:
            call.link.process = None
        self._end(call, BROKEN)

    def _serve[T](self, node: SimulatedNode, call: Call[T]) -> None:
        """Run the request on the node's event loop. As in gRPC, the server's timeout starts when
        the request arrives.
        """
        left = call.limit - min(ANSWER_EARLY[0], call.limit * ANSWER_EARLY[1])
        call.deadline = self._scheduler.now + left
        call.serve(node, node.local_time() + left, lambda answer: self._answer(call, answer))

    def _answer[T](self, call: Call[T], answer: T) -> None:
        call.answers += 1
        link = call.link
        if call.answers > 1:
            self._report("answered-twice", f"{link.node} to {link.client}: {answer}")
        elif self.loses(link):
            self.reset(link.client, link.node)
        else:
            self._later(link, lambda: self._return(call, answer))

    def _return[T](self, call: Call[T], answer: T) -> None:
        if call.link.cut or call.link.mute:
            self._hold(call, partial(self._return, call, answer))
        else:
            self._end(call, answer)

    def _end[T](self, call: Call[T], outcome: T | NoAnswer) -> None:
        if call.done:
            return
        call.link.calls.remove(call)  # type: ignore[arg-type]  # see `ask`
        if not call.answers and call.deadline is not None:
            self._expect_answer(call)
        call.keep(outcome)

    def _expect_answer[T](self, call: Call[T]) -> None:
        """Check that the node eventually responds, even though the client has stopped waiting."""
        assert call.deadline is not None
        node, process = self._nodes[call.link.node], call.process
        awake = 0

        def poll() -> None:
            nonlocal awake
            if call.answers or node.process is not process:
                return
            awake = 0 if node.paused else awake + 1
            if awake <= POLLS:
                self._scheduler.after(LATE / POLLS, poll)
            else:
                detail = f"{node.name} never answered a call that was due {LATE} s ago"
                self._report("never-answered", detail)

        wait = max(0.0, call.deadline - self._scheduler.now)
        self._scheduler.after(wait * SLOWEST, poll)
