"""A simulated client process, which mirrors `Caller` in `kvraft_client`.

The real client's policy decides which endpoint to use, whether to probe it first, which requests
may be retried, and when a lease counts as lost.
"""

from collections.abc import Coroutine, Mapping
from dataclasses import dataclass, replace
from typing import Any

from kvraft.core.format.commands import Outcome as StoreOutcome
from kvraft.core.format.commands import Reason
from kvraft.replica.outcomes import RequestFailure
from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Effect, Failure, Outcome
from kvraft_client._policy.retry import Attempts, RetrySettings
from kvraft_sim.cluster.client_network import ClientNetwork, NoAnswer, Serve
from kvraft_sim.cluster.handlers import CallResult, Reply, serve_status
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import NodeClock, Promise, Scheduler, Task

QUIET = 2.0
"""If an endpoint has been idle for this many seconds, the client checks its status before sending a
mutation to it.
"""
RESEND_S = 8.0
"""Seconds for which a client may retry with the same request ID. This is less than half of the
server's retention time for idempotency keys.
"""
RETRY = RetrySettings(resend_s=RESEND_S)


@dataclass(slots=True)
class Answered[T]:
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


class ClientProcess:
    """The endpoints, clock and tasks of one client process."""

    def __init__(
        self, name: str, scheduler: Scheduler, network: ClientNetwork, rng: RandomStream
    ) -> None:
        self.name = name
        self.rng = rng
        self.clock = NodeClock(scheduler, rng.between(0.0, 50.0), rng.between(0.99, 1.01))
        self.now = self.clock.read
        """The monotonic clock of this process, in seconds."""
        self._scheduler = scheduler
        self._network = network
        addresses = sorted({node for client, node in network.links if client == name})
        self._endpoints = Endpoints(rng.sample(addresses, len(addresses)), QUIET)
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

    async def call[T](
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
            outcome = await self._try(attempts, serve)
            if isinstance(outcome, Answered):
                return outcome
            wait = self.give_up(attempts, outcome)
            if wait is None:
                return Failed(attempts.last or outcome, attempts.outcome)
            if wait > 0:
                await self.sleep(wait)

    async def once[T](self, serve: Serve[CallResult[T]], seconds: float) -> Answered[T] | Failed:
        """Send a request to a random node without retries, as a plain gRPC client would."""
        address = self.rng.pick(self._endpoints.addresses)
        sent_at, sent_true = self.now(), self._scheduler.now
        response = await self._network.ask(self.name, address, serve, seconds)
        if isinstance(response, Reply):
            return Answered(response, sent_at, sent_true)
        failure = failure_of(response, address)
        return Failed(failure, failure.outcome_of(Effect.MUTATION))

    async def _try[T](
        self, attempts: Attempts, serve: Serve[CallResult[T]]
    ) -> Answered[T] | Failure:
        address = await self.reach(attempts)
        if isinstance(address, Failure):
            return address
        sent_at, sent_true = self.now(), self._scheduler.now
        limit = attempts.limit(sent_at)
        if limit <= 0:
            late = Failure("DEADLINE_EXCEEDED", "late", address, sent=False, reason="DEADLINE")
            return attempts.last or late
        self.attempts += 1
        response = await self._network.ask(self.name, address, serve, limit)
        if isinstance(response, Reply):
            self._endpoints.answered(address, response.node, response.term, self.now())
            first = attempts.maybe_applied_at
            if attempts.effect is Effect.IDENTIFIED and first is not None:
                # The server may have deduplicated this retry and returned the result of an earlier
                # attempt, so report the time at which that earlier attempt was sent.
                sent_true -= (sent_at - first) / self.clock.rate
                sent_at = first
            return Answered(response, sent_at, sent_true)
        return failure_of(response, address)

    def send_copy[T](self, serve: Serve[CallResult[T]], seconds: float) -> None:
        """Send a duplicate of a request to a random node, and ignore the response."""
        self._network.ask(self.name, self.rng.pick(self._endpoints.addresses), serve, seconds)

    async def ask[T](
        self, address: str, serve: Serve[CallResult[T]], seconds: float
    ) -> Reply[T] | Failure:
        """Send a request to one endpoint, without retries."""
        response = await self._network.ask(self.name, address, serve, seconds)
        if isinstance(response, Reply):
            self._endpoints.answered(address, response.node, response.term, self.now())
            return response
        return failure_of(response, address)

    def give_up(self, attempts: Attempts, failure: Failure) -> float | None:
        """Handle a failed attempt. Return the retry delay in seconds, or None to give up."""
        self._endpoints.attempt_failed(failure, self.now(), self.rng.random)
        return attempts.failed(failure, self._endpoints, self.now(), self.rng.random)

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
            response = await self._network.ask(self.name, address, serve_status, limit)
            if isinstance(response, NoAnswer):
                return Failure(response.code, "not heard", address, sent=False)
            self._endpoints.answered(address, response.node, response.term, self.now())
            self._endpoints.leader_is(response.value.leader, response.value.term)


_LOST_IN_TIME: Mapping[tuple[Reason, StoreOutcome], str] = {
    (Reason.DEADLINE, StoreOutcome.UNKNOWN): "UNKNOWN_RESULT",
}
"""The error reason that the real server returns if a request times out after being proposed to
Raft.
"""


def failure_of(response: RequestFailure | NoAnswer, address: str) -> Failure:
    if isinstance(response, NoAnswer):
        return Failure(response.code, "no answer", address, sent=True)
    reason = _LOST_IN_TIME.get((response.reason, response.outcome), response.reason.value)
    return Failure(
        "UNAVAILABLE",
        response.message,
        address,
        sent=True,
        reason=reason,
        outcome=Outcome(response.outcome.value),
        leader=response.leader,
        retry_after_ms=response.retry_after_ms,
    )
