"""A client process: the real client's policy over a simulated network."""

from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from kvraft.core.commands import Command, Reason, Request
from kvraft.core.commands import Outcome as StoreOutcome
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused, Result
from kvraft.replica.interface import StateHash
from kvraft.replica.outcomes import Answer, Denied
from kvraft_chaos.simulation.application import Store
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.node import Process, SimulatedNode
from kvraft_chaos.simulation.scheduler import NodeClock, Promise, Scheduler, Task
from kvraft_client.policy.retry import Attempts, Effect, Endpoints, Failure, Outcome, RetrySettings

# -- The network between clients and nodes
#
# It behaves like gRPC over TCP as far as a client's policy can tell. An answer arrives at most
# once. A connection that breaks ends every open call, with unknown outcomes. A machine without
# power is silent. Messages held by a cut link arrive once it heals, even if the client has given
# up.


T = TypeVar("T")

DELAY = (0.0002, 0.002)
"""Delay of a healthy link, in seconds."""
RESEND = 0.05
"""Seconds between attempts to deliver over a cut link."""
GIVE_UP = 10.0
"""Seconds after which a held message is dropped."""
ANSWER_EARLY = (0.05, 0.1)
"""How long before the deadline the service answers: seconds, and share of the time left."""
SILENCE = 7.0
"""Seconds after which a client's pings detect a machine without power (`kvraft_client.config`)."""
LATE = 1.0
"""Seconds after the deadline by which a running node must have answered."""
LOOKS = 4
"""Number of checks within that time, at each of which the node must be running."""
SLOWEST = 1.02
"""How much slower a node's clock may run than the client's."""


@dataclass(frozen=True, slots=True)
class NoAnswer:
    """No answer will come; `code` is the gRPC status that the client gets."""

    code: str


TOO_LATE, BROKEN = NoAnswer("DEADLINE_EXCEEDED"), NoAnswer("UNAVAILABLE")

Answering = Callable[[T], None]
Serve = Callable[[SimulatedNode, float, Answering[T]], None]
"""Serves a request: (node, deadline by its clock, function to call with the answer)."""


class Breakable(Protocol):
    """Something that ends with its connection."""

    def broken(self) -> None:
        """Called when the connection has ended."""


@dataclass(slots=True)
class ClientLink:
    """The link between one client and one node."""

    client: str
    node: str
    delay: tuple[float, float] = DELAY
    cut: bool = False
    mute: bool = False
    """Whether answers are held, while requests arrive."""
    loss: float = 0.0
    """Share of the answers that are lost because the connection breaks."""
    process: Process | None = None
    """The node process that the client is connected to; None: not connected."""
    calls: "list[Call[object]]" = field(default_factory=list)
    streams: "dict[Breakable, None]" = field(default_factory=dict)
    """Streaming calls in progress."""


class Call(Promise[T | NoAnswer]):
    """A request in progress, and the promise of its result."""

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
        """Simulated time by which the node must answer; None: the request has not arrived yet."""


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
        """Kills a client, which returns after some seconds."""

    def add_client(self, name: str) -> None:
        """Give a client a link to every node."""
        for node in self._nodes:
            self.links[name, node] = ClientLink(name, node)

    def connected(self, client: str, node: str) -> bool:
        """Whether the client considers itself connected."""
        return self.links[client, node].process is not None

    def ask(self, client: str, node: str, serve: Serve[T], limit: float) -> Promise[T | NoAnswer]:
        """Send a request; the promise gets a result within `limit` seconds."""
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
        """Handle the end of a node's process: its kernel resets connections, except after a power
        loss.
        """
        for (client, target), link in self.links.items():
            if target == node:
                told = partial(self._reset_by_peer, client, node, link.process)
                if not silent:
                    self._later(link, told)
                elif link.streams:
                    self._scheduler.after(SILENCE, told)

    def heal(self) -> None:
        """End all faults."""
        for link in self.links.values():
            link.cut, link.mute, link.loss, link.delay = False, False, 0.0, DELAY

    def delay(self, link: ClientLink) -> float:
        """Return a random delay of a message, in seconds."""
        low, high = link.delay
        return low + (high - low) * self._random()

    def loses(self, link: ClientLink) -> bool:
        """Whether the connection breaks instead of carrying an answer."""
        return bool(link.loss) and self._chance.happens(link.loss)

    def _later(self, link: ClientLink, action: Callable[[], object]) -> None:
        self._scheduler.after(self.delay(link), action)

    def _reset_by_peer(self, client: str, node: str, process: Process | None) -> None:
        link = self.links[client, node]
        if process is not None and link.process is process and not link.cut:
            self.reset(client, node)

    def _hold(self, call: Call[T], again: Callable[[], object]) -> None:
        """Hold a message on a cut link."""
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
        """Run the request on the node's loop. Like in gRPC, the time left counts from its
        arrival.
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
        """Check that the node answers, even if the client is gone."""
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


# -- The client process: the steps of `kvraft_client`'s `Caller` and `Lease`, with the real policy
#
# The policy decides whom to ask, whether to probe first, what may be repeated, and when a lease is
# lost.


QUIET = 2.0
"""As in the real client: an endpoint silent for longer is probed before a mutation."""
RESEND_S = 8.0
"""Seconds for which an identity may be sent again: half the time for which the store keeps a
key.
"""
RETRY = RetrySettings(resend_s=RESEND_S)


# (Not frozen, because objects created for every call would take five times as long.)


@dataclass(slots=True)
class Reply(Generic[T]):
    """An answer, with the header that every answer has."""

    value: T
    node: str
    term: int
    index: int
    """Index of the entry with the command, or of the state that was read."""


@dataclass(slots=True)
class Status:
    """The answer to a probe."""

    leader: str | None
    term: int


@dataclass(slots=True)
class Answered(Generic[T]):
    """A reply, and when its attempt was sent."""

    reply: Reply[T]
    sent_at: float
    """By the client's clock."""
    sent_true: float
    """In simulated seconds."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The call failed; `outcome` covers all its attempts."""

    failure: Failure
    outcome: Outcome


CallResult = Reply[T] | Denied


@dataclass(slots=True)
class MutationResult:
    """The result of a mutation, and the store's revision after it."""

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
        """Monotonic seconds of this process."""
        self._scheduler = scheduler
        self._network = network
        addresses = sorted({node for client, node in network.links if client == name})
        self._endpoints = Endpoints(chance.sample(addresses, len(addresses)), QUIET)
        self._tasks: list[Task] = []
        self.attempts = 0

    def begin(self, work: Coroutine[Promise[Any], None, None]) -> None:
        """Run a coroutine until it or the process ends."""
        begun = Task(work)  # it may start further tasks at once
        self._tasks = [task for task in self._tasks if not task.over]
        self._tasks.append(begun)

    def kill(self) -> None:
        """Kill the process like kill -9: all tasks end where they are, and connections break."""
        for task in self._tasks:
            task.kill()
        for client, node in self._network.links:
            if client == self.name:
                self._network.reset(client, node)

    def sleep(self, seconds: float) -> Promise[None]:
        """Wait, by this process's clock."""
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
        """Send a request until it is answered, may not be repeated, or time is up."""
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
        """Ask any node once and without the policy, like a client in another language."""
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
                # The answer may belong to that earlier copy.
                sent_true -= (sent_at - first) / self.clock.rate
                sent_at = first
            return Answered(told, sent_at, sent_true)
        return failure_of(told, address)

    def send_copy(self, serve: Serve[CallResult[T]], seconds: float) -> None:
        """Let a copy of a request reach some node, without waiting for an answer."""
        self._network.ask(self.name, self.chance.pick(self._endpoints.addresses), serve, seconds)

    async def ask(
        self, address: str, serve: Serve[CallResult[T]], seconds: float
    ) -> Reply[T] | Failure:
        """Ask one endpoint, once."""
        told = await self._network.ask(self.name, address, serve, seconds)
        if isinstance(told, Reply):
            self._endpoints.answered(address, told.node, told.term, self.now())
            return told
        return failure_of(told, address)

    def give_up(self, attempts: Attempts, failure: Failure) -> float | None:
        """Handle a failed attempt; return the seconds until the next, None: give up."""
        return attempts.failed(failure, self._endpoints, self.now(), self.chance.random)

    async def reach(self, attempts: Attempts) -> str | Failure:
        """Choose an endpoint; probe it first unless it is known to be up and to lead."""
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


# -- Requests as the node's service runs them


def application(node: SimulatedNode) -> Store:
    """Return the real replica of a node."""
    store = node.ledger
    assert isinstance(store, Store)
    return store


def _tell_status(node: SimulatedNode, deadline: float, done: Answering[Reply[Status]]) -> None:
    del deadline
    store = application(node)
    status = Status(store.leader, store.term)
    done(Reply(status, node.name, status.term, store.machine.index))


# (Module functions behind lambdas, because inner functions evaluate their annotations each time.)

_Answer = Callable[
    [SimulatedNode, Store, Answering[CallResult[MutationResult]], Answer | Denied], None
]


def mutate(command: Command) -> Serve[CallResult[MutationResult]]:
    """Return a request that proposes a command."""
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
    outcome: Answer | Denied,
) -> None:
    if isinstance(outcome, Denied):
        done(outcome)
    else:
        told = MutationResult(outcome.result, outcome.revision)
        done(Reply(told, node.name, store.term, outcome.index))


def identified(command: Request) -> Serve[CallResult[MutationResult]]:
    """Return a request with an identity; as in the service, refusals of the identity are
    failures.
    """
    return lambda node, deadline, done: _mutate(command, node, deadline, done, _identified)


def _identified(
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[MutationResult]],
    outcome: Answer | Denied,
) -> None:
    refused = outcome.result if isinstance(outcome, Answer) else None
    if isinstance(refused, Refused) and refused.reason in _OF_THE_COPY:
        done(Denied(refused.reason, _OF_THE_COPY[refused.reason], refused.message))
    else:
        _mutated(node, store, done, outcome)


def view(look: Callable[[StateMachine], T]) -> Serve[CallResult[T]]:
    """Return a linearizable read; `look` runs in the tick in which the read barrier completes."""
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
    denied: Denied | None,
) -> None:
    if denied is not None:
        done(denied)
        return
    machine = store.machine
    done(Reply(look(machine), node.name, store.term, machine.index))


def hash_state(
    node: SimulatedNode, deadline: float, done: Answering[CallResult[list[StateHash]]]
) -> None:
    """Ask a node for the state hashes of all nodes at one index."""
    store = application(node)

    def settled(told: list[StateHash] | Denied) -> None:
        if isinstance(told, Denied):
            done(told)
        else:
            done(Reply(told, node.name, store.term, store.machine.index))

    store.state_hash(deadline, settled)


_OF_THE_COPY: Mapping[Reason, StoreOutcome] = {
    Reason.SESSION_EXPIRED: StoreOutcome.UNKNOWN,
    Reason.OVERLOAD: StoreOutcome.NOT_APPLIED,
}
"""Refusals that say nothing about earlier copies (`service.errors.refused_error`)."""

_LOST_IN_TIME: Mapping[tuple[Reason, StoreOutcome], str] = {
    (Reason.DEADLINE, StoreOutcome.UNKNOWN): "UNKNOWN_RESULT",
}
"""Reasons on the wire for time that ran out after proposing (`service.errors`)."""


def failure_of(told: Denied | NoAnswer, address: str) -> Failure:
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
