"""Request handlers for simulated clients, which mirror the node's gRPC service."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from kvraft.core.format.commands import Command, Reason, Request
from kvraft.core.format.commands import Outcome as StoreOutcome
from kvraft.core.format.results import Refused, Result
from kvraft.core.view import StoreView
from kvraft.replica.interface import StateHash
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_sim.cluster.application import Store
from kvraft_sim.cluster.client_network import Answering, Serve
from kvraft_sim.cluster.node import SimulatedNode

# The following dataclasses are not frozen, because they are created for every call and frozen
# dataclasses are five times slower to create.


@dataclass(slots=True)
class Reply[T]:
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


type CallResult[T] = Reply[T] | RequestFailure


@dataclass(slots=True)
class MutationResult:
    """The result of a mutation, with the store's revision after the mutation."""

    result: Result
    revision: int


def application(node: SimulatedNode) -> Store:
    """Return the kvraft replica that a simulated node is running."""
    store = node.ledger
    assert isinstance(store, Store)
    return store


def serve_status(node: SimulatedNode, deadline: float, done: Answering[Reply[Status]]) -> None:
    """Respond to a client's status probe."""
    del deadline
    store = application(node)
    status = Status(store.leader, store.term)
    done(Reply(status, node.name, status.term, store.store.index))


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
        response = MutationResult(outcome.result, outcome.revision)
        done(Reply(response, node.name, store.term, outcome.index))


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


def view[T](query: Callable[[StoreView], T]) -> Serve[CallResult[T]]:
    """Return a request handler for a linearizable read. The handler waits for a read barrier, and
    then calls `query` to read from the state machine.
    """
    return lambda node, deadline, done: _view(query, node, deadline, done)


def _view[T](
    query: Callable[[StoreView], T],
    node: SimulatedNode,
    deadline: float,
    done: Answering[CallResult[T]],
) -> None:
    store = application(node)
    store.read_barrier(deadline, lambda denied: _viewed(query, node, store, done, denied))


def _viewed[T](
    query: Callable[[StoreView], T],
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[T]],
    denied: RequestFailure | None,
) -> None:
    if denied is not None:
        done(denied)
        return
    state = store.store
    done(Reply(query(state), node.name, store.term, state.index))


def hash_state(
    node: SimulatedNode, deadline: float, done: Answering[CallResult[list[StateHash]]]
) -> None:
    """Ask one node to collect every node's state hash, all computed at the same log index."""
    store = application(node)

    def settled(response: list[StateHash] | RequestFailure) -> None:
        if isinstance(response, RequestFailure):
            done(response)
        else:
            done(Reply(response, node.name, store.term, store.store.index))

    store.state_hash(deadline, settled)


_OF_THE_COPY: Mapping[Reason, StoreOutcome] = {
    Reason.SESSION_EXPIRED: StoreOutcome.UNKNOWN,
    Reason.OVERLOAD: StoreOutcome.NOT_APPLIED,
}
"""Rejection reasons that describe only the current attempt of a request. An earlier attempt of the
same request may still have been applied.
"""
