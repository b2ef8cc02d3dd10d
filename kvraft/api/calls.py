"""How calls run: their deadlines, what they ask of the node, and how its answers are written."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import wraps
from math import ceil, inf
from typing import Any, Generic, NamedTuple, Never, Protocol, TypeAlias, TypeVar

import grpc
import grpc.aio

from kvraft.api.errors import CallError, abort, denied_error, refused_error
from kvraft.api.limits import ServiceLimits
from kvraft.api.requests import LINEARIZABLE, Demands, require_readable
from kvraft.api.traffic import CURRENT, Traffic
from kvraft.core.commands import Acquire, Command, Outcome, Reason
from kvraft.core.limits import RequestLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused, Replayed, Result, Unmet
from kvraft.replica.locks import Waiter
from kvraft.replica.outcomes import Answer, BarrierDone, Denied
from kvraft.replica.port import Node, StateHash
from kvraft.v1 import kv_pb2

# -- Deadlines: the client's, bounded, less the time that the answer travels


def answer_by(
    now: float, remaining: float | None, limits: ServiceLimits, *, longest_ms: int | None = None
) -> float:
    """Return the time, in the clock of `now`, by which the node must have answered.

    `remaining` is the number of seconds that the client left, or None without a deadline;
    `longest_ms` (else `deadline_max_ms`) bounds it. If nothing is left, a CallError says
    NOT_APPLIED, and the call must not begin.
    """
    allowed = limits.deadline_ms / 1000
    if remaining is not None:
        left = remaining * (1 - limits.wire_rounding_part)
        allowed = min(left, (longest_ms or limits.deadline_max_ms) / 1000)
    if allowed <= 0:
        text = "the deadline had passed when the call arrived"
        raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text)
    early = min(limits.answer_early_ms / 1000, allowed * limits.answer_early_part)
    return now + allowed - early


# -- Results of commands, or the errors to raise


R = TypeVar("R", bound=Result)


class Reply(NamedTuple, Generic[R]):
    """The answer to a mutation."""

    result: R | None
    """None if the condition was false; `unmet` says why."""
    unmet: Unmet | None
    revision: int
    """The store's revision after the mutation."""
    replayed: bool = False
    omitted: bool = False
    """Whether part of the stored reply was too large to keep."""


def expect_result(answer: Answer | Denied, kind: type[R]) -> tuple[R, int]:
    """Return the result and the revision after it; CallError if the command was not applied."""
    if isinstance(answer, Denied):
        raise denied_error(answer)
    result = answer.result
    if isinstance(result, Refused):
        raise refused_error(result)
    assert isinstance(result, kind), f"a command is answered by {kind.__name__}, got {result!r}"
    return result, answer.revision


def expect_reply(answer: Answer | Denied, kind: type[R]) -> Reply[R]:
    """Return the answer to a mutation, new or repeated; CallError if it was not applied."""
    if isinstance(answer, Denied):
        raise denied_error(answer)
    result = answer.result
    if isinstance(result, kind):  # the hot path
        return Reply(result, None, answer.revision)
    revision, replayed, omitted = answer.revision, False, False
    if isinstance(result, Replayed):
        revision, replayed, omitted = result.revision, True, result.omitted
        result = result.result
    if isinstance(result, Refused):
        raise refused_error(result, replayed=replayed)
    if isinstance(result, Unmet):
        return Reply(None, result, revision, replayed, omitted)
    assert isinstance(result, kind), f"a command is answered by {kind.__name__}, got {result!r}"
    return Reply(result, None, revision, replayed, omitted)


# -- Calls in two parts: what the node is asked for, and how the answer is written
#
# So a call of its own, which waits, and one in a pipeline, which does not, share the same code.


Into = TypeVar("Into")


class CommandCall(NamedTuple, Generic[Into]):
    """A call that runs a command; `write` raises CallError if that was not applied."""

    command: Command
    write: Callable[[Into, Answer | Denied], None]


class AcquireCall(NamedTuple, Generic[Into]):
    """A call for locks, which gets an answer whenever its place changes.

    `write` writes the newest state, and returns whether it is final; CallError if the acquisition
    has ended in an error.
    """

    command: Acquire
    write: Callable[[Into, Waiter], bool]


class ReadCall(NamedTuple, Generic[Into]):
    """A call that reads a state which meets the demands."""

    write: Callable[[Into, StateMachine], None]
    demands: Demands = LINEARIZABLE


class SlicedRead(NamedTuple, Generic[Into]):
    """A call that reads at a fixed revision, in several turns of the loop.

    `write` continues where it was, with a state that meets the demands, and returns whether the
    answer is complete.
    """

    write: Callable[[Into, StateMachine], bool]
    demands: Demands


UnaryCall = CommandCall[Into] | ReadCall[Into] | SlicedRead[Into]


# -- The node's calls as awaitables
#
# The node answers by callback, exactly once. If the client has cancelled the call, the callback
# finds its future done; `_resolver` takes care of that.


Context = grpc.aio.ServicerContext[Any, Any]
Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"
T = TypeVar("T")


def _resolver(future: "asyncio.Future[T]") -> Callable[[T], None]:
    def done(outcome: T) -> None:
        if not future.done():
            future.set_result(outcome)

    return done


def _future() -> "asyncio.Future[Any]":
    return asyncio.get_running_loop().create_future()


class Calls:
    """The node, as all servicers use it."""

    def __init__(self, node: Node, requests: RequestLimits, limits: ServiceLimits) -> None:
        self.node = node
        self.requests = requests
        self.limits = limits
        self.traffic = Traffic(node)
        self.unary = 0
        """Number of unary calls under way whose request has arrived."""
        self._confirmed_at = -inf
        """Time when the newest confirmed barrier began: all that was committed then is applied
        here."""

    def deadline(self, context: Context) -> float:
        """Return the time by which the node must answer; CallError NOT_APPLIED if it has passed."""
        return answer_by(self.node.now(), context.time_remaining(), self.limits)

    def fill_header(self, header: kv_pb2.ResponseHeader, revision: int) -> None:
        """Fill the header with the answering node and the store's revision."""
        node = self.node
        header.cluster_id = node.machine.cluster_id
        header.node = node.name
        header.revision = revision
        header.raft_term = node.term

    def fill_read_header(
        self, header: kv_pb2.ResponseHeader, machine: StateMachine, demands: Demands
    ) -> None:
        """Fill the header; for a serializable read also with the age of the state."""
        self.fill_header(header, machine.revision)
        if demands.serializable and demands.revision is None and self._confirmed_at > -inf:
            header.age_ms = ceil(self.age_ms())

    async def refuse(self, _request: object, context: Context) -> Never:
        """End a call that exceeds the limit of calls."""
        error = _crowded(self.limits.calls)
        self.traffic.refused(error)
        await abort(context, error, self.node.endpoints())

    def begin(self, command: Command, deadline: float) -> "asyncio.Future[Answer | Denied]":
        """Submit a command to the node; cancelling the future does not stop the command."""
        future: asyncio.Future[Answer | Denied] = _future()
        self.node.submit(command, deadline, _resolver(future))
        request = CURRENT.get()
        if request is not None:
            request.answer = future
        return future

    def fill_reply_header(self, header: kv_pb2.ResponseHeader, reply: Reply[R]) -> None:
        """Fill the header of a mutation, which may be an earlier answer, repeated."""
        self.fill_header(header, reply.revision)
        if reply.replayed:
            header.replayed = True
            header.reply_omitted = reply.omitted

    def result_of(
        self, header: kv_pb2.ResponseHeader, answer: Answer | Denied, kind: type[R]
    ) -> R | Unmet:
        """Return the result of a mutation and fill its header; CallError if it was not applied."""
        if isinstance(answer, Answer) and isinstance(answer.result, kind):  # the hot path
            self.fill_header(header, answer.revision)
            return answer.result
        reply = expect_reply(answer, kind)
        self.fill_reply_header(header, reply)
        result = reply.result if reply.unmet is None else reply.unmet
        assert result is not None, "an answer is a result, or says what was not met"
        return result

    async def apply(self, command: Command, kind: type[R], context: Context) -> Reply[R]:
        """Run a command and return its answer; CallError if it was not applied."""
        answer = await self.begin(command, self.deadline(context))
        return expect_reply(answer, kind)

    async def answer(self, work: UnaryCall[Into], response: Into, context: Context) -> Into:
        """Run a call, and return its written response; CallError if it has none."""
        deadline = self.deadline(context)
        if isinstance(work, CommandCall):
            work.write(response, await self.begin(work.command, deadline))
            return response
        demands = work.demands
        while True:
            done = await self._meet(
                lambda machine: work.write(response, machine), deadline, demands
            )
            if done is not False:
                return response
            await asyncio.sleep(0)  # let other tasks run between two parts

    async def read(
        self,
        view: Callable[[StateMachine], T],
        context: Context,
        demands: Demands = LINEARIZABLE,
    ) -> T:
        """Return `view(state)`, in the turn of the loop in which the state meets the demands."""
        return await self._meet(view, self.deadline(context), demands)

    async def _meet(
        self, view: Callable[[StateMachine], T], deadline: float, demands: Demands
    ) -> T:
        future: asyncio.Future[T] = _future()

        def confirmed(denied: Denied | None) -> None:
            if future.done():
                return
            try:
                future.set_result(view(self.state_for(demands, denied)))
            except Exception as error:  # noqa: BLE001 - this call's, not the node's
                future.set_exception(error)

        self.begin_read(demands, deadline, confirmed)
        return await future

    def begin_read(
        self, demands: Demands, deadline: float, done: BarrierDone, reads: int = 1
    ) -> None:
        """Call `done(None)` once the state can meet the demands, in this turn or a later one.

        Serializable reads need no quorum, and neither do reads at a revision, which never change:
        this node's own state answers them. CallError if this node has no state.
        """
        if self._is_answered_here(demands):
            self.member_state()
            done(None)
            return
        asked_at = self.node.now()

        def confirmed(denied: Denied | None) -> None:
            if denied is None:
                self._confirmed_at = max(self._confirmed_at, asked_at)
            done(denied)

        self.node.read_barrier(deadline, confirmed, reads)

    async def transfer_leadership(self, to: str | None, context: Context) -> None:
        """Hand leadership over; return once another node leads, or raise a CallError."""
        future: asyncio.Future[Denied | None] = _future()
        self.node.transfer_leadership(to, self.deadline(context), _resolver(future))
        denied = await future
        if denied is not None:
            raise denied_error(denied)

    async def hold_upgrade(self, context: Context, *, hold: bool) -> None:
        """Hold the cluster's upgrade, or let it go on; CallError if this node does not lead."""
        future: asyncio.Future[Denied | None] = _future()
        self.node.hold_upgrade(self.deadline(context), _resolver(future), hold=hold)
        denied = await future
        if denied is not None:
            raise denied_error(denied)

    async def state_hash(self, context: Context) -> list[StateHash]:
        """Return the hashes reported in time; CallError if no marker was applied."""
        future: asyncio.Future[list[StateHash] | Denied] = _future()
        self.node.state_hash(self.deadline(context), _resolver(future))
        outcome = await future
        if isinstance(outcome, Denied):
            raise denied_error(outcome)
        return outcome

    async def is_confirmed(self, deadline: float) -> bool:
        """Return whether a majority confirms by then that this node has all acknowledged writes."""
        future: asyncio.Future[Denied | None] = _future()
        self.node.read_barrier(deadline, _resolver(future))
        return await future is None

    async def take_snapshot(self, deadline: float) -> int:
        """Take a snapshot, and return its index once it is durable; CallError if that fails."""
        future: asyncio.Future[int | Denied] = _future()
        self.node.take_snapshot(deadline, _resolver(future))
        outcome = await future
        if isinstance(outcome, Denied):
            raise denied_error(outcome)
        return outcome

    def age_ms(self) -> float:
        """Return the greatest age that this node's state can have; infinite if it is unknown.

        That is the time since the newest confirmed barrier was requested. Not only a leader, but a
        majority behind it, has then confirmed what is applied here.
        """
        return (self.node.now() - self._confirmed_at) * 1000

    def _is_answered_here(self, demands: Demands) -> bool:
        """Return whether this node's own state meets the demands without a barrier."""
        at = self.node.machine.revision
        if at < max(demands.min_revision, demands.revision or 0):
            return False  # this node may lag; the barrier shows whether the revision exists
        if demands.revision is not None:
            return True
        is_fresh = demands.max_age_ms is None or self.age_ms() <= demands.max_age_ms
        return demands.serializable and is_fresh

    def state_for(self, demands: Demands, denied: Denied | None = None) -> StateMachine:
        """Return the state after a barrier; CallError if it does not meet the demands."""
        if denied is not None:
            raise denied_error(denied)
        machine = self.node.machine
        at = machine.revision
        for field, wanted in (
            ("min_revision", demands.min_revision),
            ("revision", demands.revision or 0),
        ):
            if at < wanted:
                text = f"{field}: the store is at {at}, asked for {wanted}"
                raise CallError(Reason.FUTURE, Outcome.NOT_APPLIED, text, actual=at)
        if demands.revision is not None and demands.revision < machine.compacted_revision:
            oldest = machine.compacted_revision
            text = f"revision: the oldest that is kept is {oldest}, asked for {demands.revision}"
            more = {"oldest_revision": str(oldest)}
            raise CallError(Reason.COMPACTED, Outcome.NOT_APPLIED, text, more=more)
        if demands.serializable and demands.max_age_ms is not None:
            self._require_age(demands.max_age_ms)
        return machine

    def _require_age(self, max_age_ms: int) -> None:
        age_ms = self.age_ms()
        if age_ms > max_age_ms:
            text = f"max_age_ms: the state may be {age_ms:.0f} ms old, asked for {max_age_ms}"
            raise CallError(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, limit=max_age_ms, actual=int(age_ms)
            )

    def member_state(self) -> StateMachine:
        """Return this node's own state; CallError if it belongs to no cluster yet.

        The empty state of a new disk is no earlier state of the cluster, so no read may see it.
        """
        machine = self.node.machine
        if not machine.cluster_id:
            text = f"{self.node.name} has not joined its cluster yet"
            raise CallError(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text)
        return machine


class _Servicer(Protocol):
    calls: Calls


S = TypeVar("S", bound=_Servicer)
Given = TypeVar("Given")
Response = TypeVar("Response")
Unary = Callable[[S, Given, Context], Awaitable[Response]]


def unary(handle: Unary[S, Given, Response]) -> Unary[S, Given, Response]:
    """Limit the number of calls of a unary handler, and turn a CallError into a status."""

    @wraps(handle)
    async def call(self: S, request: Given, context: Context) -> Response:
        calls = self.calls
        calls.unary += 1
        try:
            with calls.traffic.unary(request):
                if calls.unary > calls.limits.calls:
                    raise _crowded(calls.limits.calls)
                require_readable(request)
                return await handle(self, request, context)
        except CallError as error:
            # gRPC's context keeps the exception that ends a call, and with it all that its frames
            # refer to: hundreds of requests of 4 MiB and more stayed in memory until the garbage
            # collector ran.
            del request
            await abort(context, error.with_traceback(None), calls.node.endpoints())
        finally:
            calls.unary -= 1

    return call


def answering(
    begin: Callable[[Any, Given], UnaryCall[Response]], response: type[Response]
) -> Unary[Any, Given, Response]:
    """Return a unary handler, from the service's method that begins it and its response."""

    @unary
    async def answer(self: Any, request: Given, context: Context) -> Response:
        into = response()
        await self.calls.answer(begin(self, request), into, context)
        return into

    return answer


def _crowded(limit: int) -> CallError:
    text = f"more than {limit} calls are under way on this node"
    return CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
