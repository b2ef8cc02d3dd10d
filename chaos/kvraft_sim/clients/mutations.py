"""Sends a simulated client's mutations, which are deduplicated by session, by idempotency key, or
not at all.

The code follows the same steps as the real client library, and uses that library's logic to choose
request IDs, sessions and retries. If a mutation's outcome is unknown, the client later asks the
server whether the mutation was applied.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from kvraft.core.format.commands import (
    Command,
    Fence,
    KeyRequestId,
    LeaseGrant,
    Mutation,
    Put,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
)
from kvraft.core.format.conditions import Condition
from kvraft.core.format.results import Replayed, Resolved, Result, SessionResult
from kvraft_client._policy.failures import Effect, Outcome
from kvraft_client._policy.request_ids import REOPENINGS, SessionIdentity, Sessions, Ticket
from kvraft_sim.cluster.applied_log import MutationTally, PendingMutation, first_result
from kvraft_sim.cluster.client_process import RESEND_S, Answered, ClientProcess, Failed
from kvraft_sim.cluster.handlers import MutationResult, identified, mutate

NOWHERE = b"nowhere"
"""A key that is used only by invalid requests, which the server must reject."""
EXTRA_COPY = 0.08
"""Probability that a mutation with a request ID is also sent as a duplicate to a random node."""
EXTRA_COPY_DELAY_S = 1.5
"""Delay of a late duplicate request, in seconds."""
LATE_COPY = 0.5
"""Probability that the client sends a duplicate of a mutation after asking the server whether the
mutation was applied. This simulates a request that the network has delayed.
"""
OTHER_REQUEST = 0.03
"""Probability that the client wrongly reuses a completed request's ID for a different mutation."""
OPENING_S = 0.01
"""Interval, in seconds, at which a task checks whether another task has finished opening their
shared session.
"""
CONTROL_S = 2.0
"""Timeout, in seconds, for opening or closing a session, and for asking the server whether a
mutation was applied.
"""


@dataclass(slots=True, eq=False)
class UnresolvedMutation:
    """A mutation that has a request ID and whose outcome is not yet known."""

    request: Request
    asked: PendingMutation
    sent_true: float
    in_flight: bool = True
    doubtful: bool = False
    """Whether some attempt of this mutation may have been applied. If so, the rejection of a later
    attempt does not prove that the mutation had no effect.
    """


@dataclass(slots=True)
class UnresolvedRequests:
    """A client's requests whose outcome is still unknown, by idempotency key. This record survives
    a client crash.
    """

    open: dict[bytes, UnresolvedMutation] = field(default_factory=dict)


@dataclass(slots=True)
class Sent:
    """The result of a mutation, and the time at which the client sent the earliest attempt that may
    have been applied.
    """

    result: Result
    sent_at: float
    sent_true: float
    index: int
    is_replay: bool


class MutationSender:
    """Sends the mutations of one client process."""

    def __init__(
        self,
        process: ClientProcess,
        tally: MutationTally,
        notebook: UnresolvedRequests,
        *,
        now: Callable[[], float],
        window: int,
        task: str = "",
    ) -> None:
        """Create a sender. `now` returns simulated seconds, and `window` is the maximum number of
        unacknowledged requests per session. `task` is added to idempotency keys, to keep them
        unique across a client's processes.
        """
        self._process = process
        self._tally = tally
        self._now = now
        self._window = window
        self._task = task
        self._sessions = Sessions()
        self._is_opening = False
        self._keys = 0
        self.notebook = notebook
        self.doubts: list[UnresolvedMutation] = []
        """Mutations that were sent in a session and whose outcome is unknown. This list is lost
        when the client process crashes.
        """
        self._asked: list[PendingMutation] = []
        for unresolved in notebook.open.values():
            unresolved.in_flight, unresolved.doubtful = False, True

    def crash(self) -> list[PendingMutation]:
        """Return the pending mutations whose outcome will never be known because the client has
        crashed. Mutations with a saved idempotency key are excluded, because the restarted client
        can query their outcome.
        """
        kept = {id(unresolved.asked) for unresolved in self.notebook.open.values()}
        return [each for each in self._asked if not each.settled and id(each) not in kept]

    def _ask(self, command: Command, moment: int | None = None) -> PendingMutation:
        asked = self._tally.begin(command, moment)
        self._asked.append(asked)
        return asked

    async def without_identity(
        self, command: Command, effect: Effect, seconds: float, attempt: float | None = None
    ) -> Sent | None:
        """Send a command without a request ID, using the real client's retry policy."""
        asked = self._ask(command)
        return self._settle(
            asked, await self._process.call(effect, mutate(command), seconds, attempt)
        )

    async def once(self, command: Command, seconds: float) -> Sent | None:
        """Send a command to a random node, without retries."""
        asked = self._ask(command)
        return self._settle(asked, await self._process.once(mutate(command), seconds))

    def _settle(
        self, asked: PendingMutation, outcome: Answered[MutationResult] | Failed
    ) -> Sent | None:
        if isinstance(outcome, Failed):
            self._tally.fail(asked, unknown=outcome.outcome is Outcome.UNKNOWN)
            return None
        return self._record(asked, outcome)

    def _record(self, asked: PendingMutation, outcome: Answered[MutationResult]) -> Sent | None:
        response = outcome.reply.value
        self._tally.finish(asked, response.result, outcome.reply.index)
        return _sent(outcome)

    async def in_session(
        self,
        mutation: Mutation,
        condition: Condition | None,
        seconds: float,
        fences: tuple[Fence, ...] = (),
    ) -> Sent | None:
        """Send a mutation in the current session. If its outcome is unknown, remember the mutation
        so that the client can query the outcome later.
        """
        outcome = await self.next_in_session(mutation, condition, seconds, fences)
        if isinstance(outcome, UnresolvedMutation):
            self.doubts.append(outcome)
        return _sent(outcome) if isinstance(outcome, Answered) else None

    async def next_in_session(
        self,
        mutation: Mutation,
        condition: Condition | None,
        seconds: float,
        fences: tuple[Fence, ...] = (),
    ) -> Answered[MutationResult] | Failed | UnresolvedMutation | None:
        """Send a mutation in the current session, or in a new session if the current one has
        expired.

        A `Failed` result means that the mutation had no effect. None means that no session could be
        opened in time.
        """
        deadline = self._process.now() + seconds
        moment: int | None = None
        outcome: Answered[MutationResult] | Failed | None = None
        for _ in range(REOPENINGS + 1):
            ticket = await self._ticket(deadline)
            if ticket is None:
                return None
            name = ticket.identity
            identity = SessionRequestId(name.session_id, name.sequence, ticket.first_unacked)
            request = Request(mutation, condition, identity, fences)
            unresolved = UnresolvedMutation(request, self._ask(request, moment), self._now())
            moment = unresolved.asked.moment
            outcome = await self._identified(unresolved, deadline - self._process.now())
            if isinstance(outcome, Answered):
                self._sessions.settled(name)
                self._record(unresolved.asked, outcome)
                return outcome
            if unresolved.doubtful:
                self._sessions.unresolved(name)
                unresolved.in_flight = False
                return unresolved
            self._tally.fail(unresolved.asked, unknown=False)
            if outcome.failure.reason != "SESSION_EXPIRED":
                self._sessions.settled(name)
                return outcome
            self._sessions.expired(name.session_id)
        return outcome

    async def _identified(
        self, unresolved: UnresolvedMutation, seconds: float
    ) -> Answered[MutationResult] | Failed:
        process = self._process
        serve = identified(unresolved.request)
        copy_sent_true = inf
        if process.rng.happens(EXTRA_COPY):
            unresolved.doubtful = True
            late = process.rng.pick((0.0, 0.0, EXTRA_COPY_DELAY_S))
            copy_sent_true = self._now() + late
            process.begin(self._send_extra_copy(unresolved.request, late, max(0.1, seconds)))
        outcome = await process.call(Effect.IDENTIFIED, serve, seconds)
        if isinstance(outcome, Answered) and isinstance(outcome.reply.value.result, Replayed):
            # The injected duplicate can leave before the original, which may wait for a status
            # probe. If the duplicate granted a lease, the TTL runs from the duplicate's send time.
            earlier = max(0.0, outcome.sent_true - copy_sent_true)
            outcome.sent_true -= earlier
            outcome.sent_at -= earlier * process.clock.rate
        unresolved.doubtful |= isinstance(outcome, Failed) and outcome.outcome is Outcome.UNKNOWN
        if isinstance(outcome, Answered) and process.rng.happens(OTHER_REQUEST):
            other = Request(Put(NOWHERE, b"-1"), None, unresolved.request.identity)
            process.begin(self._send_extra_copy(other, 0.0, CONTROL_S))
        return outcome

    async def _send_extra_copy(self, request: Request, late: float, seconds: float) -> None:
        if late:
            await self._process.sleep(late)
        self._process.send_copy(identified(request), seconds)

    async def _ticket(self, deadline: float) -> Ticket | None:
        """Return the next request ID of the session. If there is no session, one task opens it
        while the other tasks wait.
        """
        while True:
            ticket = self._sessions.take()
            left = deadline - self._process.now()
            if ticket is not None or left <= 0.0:
                return ticket
            if not self._is_opening:
                await self._open(left)
            else:
                await self._process.sleep(OPENING_S)

    async def _open(self, seconds: float) -> None:
        self._is_opening = True
        sent = await self.without_identity(SessionOpen(), Effect.MUTATION, min(seconds, CONTROL_S))
        self._is_opening = False
        if sent is not None and isinstance(sent.result, SessionResult):
            self._sessions.opened(sent.result.session_id, self._window)

    async def close_sessions(self) -> None:
        """Close the sessions that have no pending requests."""
        for session_id in self._sessions.finished():
            self._sessions.expired(session_id)
            await self.without_identity(SessionClose(session_id), Effect.MUTATION, CONTROL_S)

    async def open_and_close(self) -> None:
        """Open and close a session without using it, to test that session IDs are never reused."""
        sent = await self.without_identity(SessionOpen(), Effect.MUTATION, CONTROL_S)
        if sent is not None and isinstance(sent.result, SessionResult):
            await self.without_identity(
                SessionClose(sent.result.session_id), Effect.MUTATION, CONTROL_S
            )

    async def under_key(
        self,
        mutation: Mutation,
        condition: Condition | None,
        seconds: float,
        fences: tuple[Fence, ...] = (),
    ) -> Sent | None:
        """Send a mutation with a new idempotency key. The key is saved first, so that the client
        can retry the mutation after a crash.
        """
        assert not isinstance(mutation, LeaseGrant), "whoever holds a lease dies with its client"
        self._keys += 1
        key = f"{self._process.name}{self._task}/{self._now():.6f}/{self._keys}".encode()
        request = Request(mutation, condition, KeyRequestId(key), fences)
        unresolved = UnresolvedMutation(request, self._ask(request), self._now())
        self.notebook.open[key] = unresolved
        return await self._send_again(key, unresolved, seconds)

    async def _send_again(
        self, key: bytes, unresolved: UnresolvedMutation, seconds: float
    ) -> Sent | None:
        unresolved.in_flight = True
        outcome = await self._identified(unresolved, seconds)
        unresolved.in_flight = False
        if isinstance(outcome, Failed):
            if not unresolved.doubtful:
                del self.notebook.open[key]
                self._tally.fail(unresolved.asked, unknown=False)
            return None
        del self.notebook.open[key]
        return self._record(unresolved.asked, outcome)

    async def clear_up(self, seconds: float) -> None:
        """Pick one mutation whose outcome is unknown, and either retry it or ask the server whether
        it was applied.
        """
        for key, unresolved in self.notebook.open.items():
            if not unresolved.in_flight:
                in_time = self._now() - unresolved.sent_true + seconds < RESEND_S
                if in_time and self._process.rng.happens(0.5):
                    await self._send_again(key, unresolved, seconds)
                    return
                await self._resolve(unresolved, KeyRequestId(key))
                if unresolved.asked.settled:
                    self.notebook.open.pop(key, None)
                return
        if self.doubts:
            await self.resolve(self.doubts.pop(0))

    async def resolve(self, unresolved: UnresolvedMutation) -> Resolved | None:
        """Ask the server whether a mutation that was sent in a session has been applied. Return
        None if the outcome remains unknown.
        """
        identity = unresolved.request.identity
        assert isinstance(identity, SessionRequestId)
        resolved = await self._resolve(unresolved, identity)
        if unresolved.asked.settled:
            self._sessions.settled(SessionIdentity(identity.session_id, identity.sequence))
        return resolved

    async def _resolve(
        self, unresolved: UnresolvedMutation, identity: SessionRequestId | KeyRequestId
    ) -> Resolved | None:
        unresolved.in_flight = True
        sent = await self.without_identity(Resolve(identity), Effect.REPEATABLE, CONTROL_S)
        unresolved.in_flight = False
        if sent is None or not isinstance(sent.result, Resolved):
            return None
        applied = sent.result.result is not None or sent.result.omitted
        if self._process.rng.happens(LATE_COPY):
            self._process.begin(self._send_extra_copy(unresolved.request, 0.0, CONTROL_S))
        # The server forgets idempotency keys after some time. If the request is old, it may
        # therefore have been applied even though the server now responds "not applied".
        is_late = self._now() - unresolved.sent_true > RESEND_S
        self._tally.fail(unresolved.asked, unknown=applied or is_late)
        return None if is_late else sent.result


def _sent(outcome: Answered[MutationResult]) -> Sent | None:
    """Return the mutation's result. Return None if the response is a deduplicated retry whose
    original result was too large for the server to store.
    """
    response = outcome.reply.value
    result = first_result(response.result)
    if result is None:
        return None
    is_replay = isinstance(response.result, Replayed)
    return Sent(result, outcome.sent_at, outcome.sent_true, outcome.reply.index, is_replay)
