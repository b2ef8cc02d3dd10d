"""A simulated client process, which runs the real client's retry policy on a simulated network."""

from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from kvraft.core.format.commands import Command, Reason, Request
from kvraft.core.format.commands import Outcome as StoreOutcome
from kvraft.core.format.results import Refused, Result
from kvraft.core.machine import StateMachine
from kvraft.replica.interface import StateHash
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_chaos.simulation.cluster.application import Store
from kvraft_chaos.simulation.cluster.node import Process, SimulatedNode
from kvraft_chaos.simulation.runtime.randomness import Chance
from kvraft_chaos.simulation.runtime.scheduler import NodeClock, Promise, Scheduler, Task
from kvraft_client._policy.retry import Attempts, Effect, Endpoints, Failure, Outcome, RetrySettings

# -- The network between clients and nodes
#
# From the client's point of view, this network behaves like gRPC over TCP. A response arrives at
# most once. A broken connection fails all open calls with an unknown outcome. A machine without
# power sends nothing. Messages delayed by a partition arrive when it heals, even if the client has
# already timed out.


T = TypeVar("T")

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
LOOKS = 4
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

Answering = Callable[[T], None]
Serve = Callable[[SimulatedNode, float, Answering[T]], None]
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
    calls: "list[Call[object]]" = field(default_factory=list)
    streams: "dict[Breakable, None]" = field(default_factory=dict)
    """Streaming calls in progress."""


class Call(Promise[T | NoAnswer]):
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
        chance: Chance,
        nodes: Mapping[str, SimulatedNode],
        report: Callable[[str, str], None],
    ) -> None:
        self._scheduler = scheduler
        self._chance = chance
        self._random = chance.random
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

    def ask(self, client: str, node: str, serve: Serve[T], limit: float) -> Promise[T | NoAnswer]:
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
                told = partial(self._reset_by_peer, client, node, link.process)
                if not silent:
                    self._later(link, told)
                elif link.streams:
                    self._scheduler.after(SILENCE, told)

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
        return bool(link.loss) and self._chance.happens(link.loss)

    def _later(self, link: ClientLink, action: Callable[[], object]) -> None:
        self._scheduler.after(self.delay(link), action)

    def _reset_by_peer(self, client: str, node: str, process: Process | None) -> None:
        link = self.links[client, node]
        if process is not None and link.process is process and not link.cut:
            self.reset(client, node)

    def _hold(self, call: Call[T], again: Callable[[], object]) -> None:
        """Schedule a retransmission of a message that a partition has blocked. Drop the message
        instead if the request was sent too long ago.
        """
        if self._scheduler.now - call.sent_at < GIVE_UP:
            self._scheduler.after(RESEND, again)

    def _arrive(self, call: Call[T]) -> None:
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

    def _broken(self, call: Call[T]) -> None:
        if call.link.process is call.process:
            call.link.process = None
        self._end(call, BROKEN)

    def _serve(self, node: SimulatedNode, call: Call[T]) -> None:
        """Run the request on the node's event loop. As in gRPC, the server's timeout starts when
        the request arrives.
        """
        left = call.limit - min(ANSWER_EARLY[0], call.limit * ANSWER_EARLY[1])
        call.deadline = self._scheduler.now + left
        call.serve(node, node.local_time() + left, lambda answer: self._answer(call, answer))

    def _answer(self, call: Call[T], answer: T) -> None:
        call.answers += 1
        link = call.link
        if call.answers > 1:
            self._report("answered-twice", f"{link.node} to {link.client}: {answer}")
        elif self.loses(link):
            self.reset(link.client, link.node)
        else:
            self._later(link, lambda: self._return(call, answer))

    def _return(self, call: Call[T], answer: T) -> None:
        if call.link.cut or call.link.mute:
            self._hold(call, partial(self._return, call, answer))
        else:
            self._end(call, answer)

    def _end(self, call: Call[T], outcome: T | NoAnswer) -> None:
        if call.done:
            return
        call.link.calls.remove(call)  # type: ignore[arg-type]  # see `ask`
        if not call.answers and call.deadline is not None:
            self._expect_answer(call)
        call.keep(outcome)

    def _expect_answer(self, call: Call[T]) -> None:
        """Check that the node eventually responds, even though the client has stopped waiting."""
        assert call.deadline is not None
        node, process = self._nodes[call.link.node], call.process
        awake = 0

        def look() -> None:
            nonlocal awake
            if call.answers or node.process is not process:
                return
            awake = 0 if node.paused else awake + 1
            if awake <= LOOKS:
                self._scheduler.after(LATE / LOOKS, look)
            else:
                detail = f"{node.name} never answered a call that was due {LATE} s ago"
                self._report("never-answered", detail)

        wait = max(0.0, call.deadline - self._scheduler.now)
        self._scheduler.after(wait * SLOWEST, look)


# -- The client process, which mirrors `Caller` in `kvraft_client`
#
# The real client's policy decides which endpoint to use, whether to probe it first, which requests
# may be retried, and when a lease counts as lost.


QUIET = 2.0
"""If an endpoint has been idle for this many seconds, the client checks its status before sending a
mutation to it.
"""
RESEND_S = 8.0
"""Seconds for which a client may retry with the same request ID. This is less than half of the
server's retention time for idempotency keys.
"""
RETRY = RetrySettings(resend_s=RESEND_S)


# The following dataclasses are not frozen, because they are created for every call and frozen
# dataclasses are five times slower to create.


@dataclass(slots=True)
class Reply(Generic[T]):
    """A response, with the name, term and log index of the node that sent it."""

    value: T
    node: str
    term: int
    index: int
    """For a write, the log index of the write's entry. For a read, the node's applied index."""


@dataclass(slots=True)
class Status:
    """A node's response to a status probe."""

    leader: str | None
    term: int


@dataclass(slots=True)
class Answered(Generic[T]):
    """A successful response, with the time at which the request was sent."""

    reply: Reply[T]
    sent_at: float
    """Time at which the request was sent, on the client's clock."""
    sent_true: float
    """Time at which the request was sent, on the simulator's global clock, which does not drift."""


@dataclass(frozen=True, slots=True)
class Failed:
    """A failed call. `outcome` says whether any of its attempts may have been applied."""

    failure: Failure
    outcome: Outcome


CallResult = Reply[T] | RequestFailure


@dataclass(slots=True)
class MutationResult:
    """The result of a mutation, with the store's revision after the mutation."""

    result: Result
    revision: int


class ClientProcess:
    """The endpoints, clock and tasks of one client process."""

    def __init__(
        self, name: str, scheduler: Scheduler, network: ClientNetwork, chance: Chance
    ) -> None:
        self.name = name
        self.chance = chance
        self.clock = NodeClock(scheduler, chance.between(0.0, 50.0), chance.between(0.99, 1.01))
        self.now = self.clock.read
        """The monotonic clock of this process, in seconds."""
        self._scheduler = scheduler
        self._network = network
        addresses = sorted({node for client, node in network.links if client == name})
        self._endpoints = Endpoints(chance.sample(addresses, len(addresses)), QUIET)
        self._tasks: list[Task] = []
        self.attempts = 0

    def begin(self, work: Coroutine[Promise[Any], None, None]) -> None:
        """Start a coroutine as a task of this process."""
        # The new task runs immediately and may start other tasks, so create it before rebuilding
        # the task list.
        begun = Task(work)
        self._tasks = [task for task in self._tasks if not task.over]
        self._tasks.append(begun)

    def kill(self) -> None:
        """Simulate `kill -9`: stop all tasks immediately, and break all connections."""
        for task in self._tasks:
            task.kill()
        for client, node in self._network.links:
            if client == self.name:
                self._network.reset(client, node)

    def sleep(self, seconds: float) -> Promise[None]:
        """Sleep for `seconds`, measured on this process's clock."""
        promise: Promise[None] = Promise()
        self._scheduler.after(seconds / self.clock.rate, lambda: promise.keep(None))
        return promise

    async def call(
        self,
        effect: Effect,
        serve: Serve[CallResult[T]],
        seconds: float,
        attempt: float | None = None,
    ) -> Answered[T] | Failed:
        """Send a request with retries, until it succeeds, fails permanently, or times out."""
        settings = RETRY if attempt is None else replace(RETRY, attempt_s=attempt)
        attempts = Attempts(effect, self.now(), seconds, settings)
        while True:
            came = await self._try(attempts, serve)
            if isinstance(came, Answered):
                return came
            wait = self.give_up(attempts, came)
            if wait is None:
                return Failed(attempts.last or came, attempts.outcome)
            if wait > 0:
                await self.sleep(wait)

    async def once(self, serve: Serve[CallResult[T]], seconds: float) -> Answered[T] | Failed:
        """Send a request to a random node without retries, as a plain gRPC client would."""
        address = self.chance.pick(self._endpoints.addresses)
        sent_at, sent_true = self.now(), self._scheduler.now
        told = await self._network.ask(self.name, address, serve, seconds)
        if isinstance(told, Reply):
            return Answered(told, sent_at, sent_true)
        failure = failure_of(told, address)
        return Failed(failure, failure.outcome_of(Effect.MUTATION))

    async def _try(self, attempts: Attempts, serve: Serve[CallResult[T]]) -> Answered[T] | Failure:
        address = await self.reach(attempts)
        if isinstance(address, Failure):
            return address
        sent_at, sent_true = self.now(), self._scheduler.now
        limit = attempts.limit(sent_at)
        if limit <= 0:
            late = Failure("DEADLINE_EXCEEDED", "late", address, sent=False, reason="DEADLINE")
            return attempts.last or late
        self.attempts += 1
        told = await self._network.ask(self.name, address, serve, limit)
        if isinstance(told, Reply):
            self._endpoints.answered(address, told.node, told.term, self.now())
            first = attempts.maybe_applied_at
            if attempts.effect is Effect.IDENTIFIED and first is not None:
                # The server may have deduplicated this retry and returned the result of an earlier
                # attempt, so report the time at which that earlier attempt was sent.
                sent_true -= (sent_at - first) / self.clock.rate
                sent_at = first
            return Answered(told, sent_at, sent_true)
        return failure_of(told, address)

    def send_copy(self, serve: Serve[CallResult[T]], seconds: float) -> None:
        """Send a duplicate of a request to a random node, and ignore the response."""
        self._network.ask(self.name, self.chance.pick(self._endpoints.addresses), serve, seconds)

    async def ask(
        self, address: str, serve: Serve[CallResult[T]], seconds: float
    ) -> Reply[T] | Failure:
        """Send a request to one endpoint, without retries."""
        told = await self._network.ask(self.name, address, serve, seconds)
        if isinstance(told, Reply):
            self._endpoints.answered(address, told.node, told.term, self.now())
            return told
        return failure_of(told, address)

    def give_up(self, attempts: Attempts, failure: Failure) -> float | None:
        """Handle a failed attempt. Return the retry delay in seconds, or None to give up."""
        return attempts.failed(failure, self._endpoints, self.now(), self.chance.random)

    async def reach(self, attempts: Attempts) -> str | Failure:
        """Choose the endpoint for the next attempt. If the client is unsure whether the endpoint is
        healthy or is the leader, request the endpoint's status first.
        """
        asked: set[str] = set()
        mutation = attempts.effect is not Effect.READ
        while True:
            now = self.now()
            address = attempts.endpoint(self._endpoints, now)
            ready = self._network.connected(self.name, address)
            if address in asked or not self._endpoints.wants_probe(
                address, now, ready=ready, mutation=mutation
            ):
                return address
            self._endpoints.probing(address, now)
            asked.add(address)
            limit = attempts.probe_limit(now)
            told = await self._network.ask(self.name, address, _tell_status, limit)
            if isinstance(told, NoAnswer):
                return Failure(told.code, "not heard", address, sent=False)
            self._endpoints.answered(address, told.node, told.term, self.now())
            self._endpoints.leader_is(told.value.leader, told.value.term)


# -- Request handlers that mirror the node's gRPC service


def application(node: SimulatedNode) -> Store:
    """Return the kvraft replica that a simulated node is running."""
    store = node.ledger
    assert isinstance(store, Store)
    return store


def _tell_status(node: SimulatedNode, deadline: float, done: Answering[Reply[Status]]) -> None:
    del deadline
    store = application(node)
    status = Status(store.leader, store.term)
    done(Reply(status, node.name, status.term, store.machine.index))


# The request handlers below are module-level functions wrapped in lambdas. Nested functions would
# be slower, because Python evaluates their annotations on every call of the outer function.

_Answer = Callable[
    [SimulatedNode, Store, Answering[CallResult[MutationResult]], Answer | RequestFailure], None
]


def mutate(command: Command) -> Serve[CallResult[MutationResult]]:
    """Return a request handler that proposes a command."""
    return lambda node, deadline, done: _mutate(command, node, deadline, done, _mutated)


def _mutate(
    command: Command,
    node: SimulatedNode,
    deadline: float,
    done: Answering[CallResult[MutationResult]],
    answer: _Answer,
) -> None:
    store = application(node)
    store.submit(command, deadline, lambda outcome: answer(node, store, done, outcome))


def _mutated(
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[MutationResult]],
    outcome: Answer | RequestFailure,
) -> None:
    if isinstance(outcome, RequestFailure):
        done(outcome)
    else:
        told = MutationResult(outcome.result, outcome.revision)
        done(Reply(told, node.name, store.term, outcome.index))


def identified(command: Request) -> Serve[CallResult[MutationResult]]:
    """Return a request handler for a mutation that has a request ID. Like the real gRPC service,
    the handler fails the call if the session has expired or the server is overloaded.
    """
    return lambda node, deadline, done: _mutate(command, node, deadline, done, _identified)


def _identified(
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[MutationResult]],
    outcome: Answer | RequestFailure,
) -> None:
    refused = outcome.result if isinstance(outcome, Answer) else None
    if isinstance(refused, Refused) and refused.reason in _OF_THE_COPY:
        done(RequestFailure(refused.reason, _OF_THE_COPY[refused.reason], refused.message))
    else:
        _mutated(node, store, done, outcome)


def view(look: Callable[[StateMachine], T]) -> Serve[CallResult[T]]:
    """Return a request handler for a linearizable read. The handler waits for a read barrier, and
    then calls `look` to read from the state machine.
    """
    return lambda node, deadline, done: _view(look, node, deadline, done)


def _view(
    look: Callable[[StateMachine], T],
    node: SimulatedNode,
    deadline: float,
    done: Answering[CallResult[T]],
) -> None:
    store = application(node)
    store.read_barrier(deadline, lambda denied: _viewed(look, node, store, done, denied))


def _viewed(
    look: Callable[[StateMachine], T],
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[T]],
    denied: RequestFailure | None,
) -> None:
    if denied is not None:
        done(denied)
        return
    machine = store.machine
    done(Reply(look(machine), node.name, store.term, machine.index))


def hash_state(
    node: SimulatedNode, deadline: float, done: Answering[CallResult[list[StateHash]]]
) -> None:
    """Ask one node to collect every node's state hash, all computed at the same log index."""
    store = application(node)

    def settled(told: list[StateHash] | RequestFailure) -> None:
        if isinstance(told, RequestFailure):
            done(told)
        else:
            done(Reply(told, node.name, store.term, store.machine.index))

    store.state_hash(deadline, settled)


_OF_THE_COPY: Mapping[Reason, StoreOutcome] = {
    Reason.SESSION_EXPIRED: StoreOutcome.UNKNOWN,
    Reason.OVERLOAD: StoreOutcome.NOT_APPLIED,
}
"""Rejection reasons that describe only the current attempt of a request. An earlier attempt of the
same request may still have been applied.
"""

_LOST_IN_TIME: Mapping[tuple[Reason, StoreOutcome], str] = {
    (Reason.DEADLINE, StoreOutcome.UNKNOWN): "UNKNOWN_RESULT",
}
"""The error reason that the real server returns if a request times out after being proposed to
Raft.
"""


def failure_of(told: RequestFailure | NoAnswer, address: str) -> Failure:
    if isinstance(told, NoAnswer):
        return Failure(told.code, "no answer", address, sent=True)
    reason = _LOST_IN_TIME.get((told.reason, told.outcome), told.reason.value)
    return Failure(
        "UNAVAILABLE",
        told.message,
        address,
        sent=True,
        reason=reason,
        outcome=Outcome(told.outcome.value),
        leader=told.leader,
        retry_after_ms=told.retry_after_ms,
    )
