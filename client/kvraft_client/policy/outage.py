"""Decides when a client's calls stop retrying, and which client of a process checks the endpoints.

A failed gRPC connection attempt costs milliseconds of processor time. If every call of every client
kept retrying during an outage, a few hundred clients would saturate the machine, and their attempts
would still time out after the nodes have returned. The calls therefore wait, while the clients of a
process take turns to check one endpoint at a time.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from math import inf

from kvraft_client.policy.retry import Attempts, Effect, Failure
from kvraft_client.policy.timers import aligned

# -- The outage as one client sees it


OUTAGE_AFTER_S = 1.0
"""Duration of failures at all endpoints after which calls stop retrying. A failover is shorter."""

_UNDECIDED = frozenset({"DEADLINE", "UNKNOWN_RESULT"})
"""The failure reasons that do not show whether the node can serve other calls."""


class Outage:
    """The failures of one client since a node last served it."""

    def __init__(self) -> None:
        self.failures: dict[str, Failure] = {}
        """The latest failure of each endpoint."""
        self.first_at = self.last_at = 0.0
        """The times of the first and of the latest failure."""

    def failed(self, failure: Failure, now: float) -> None:
        """Record a failed attempt. Any other cause than an unavailable node ends the outage."""
        if failure.reason in _UNDECIDED:
            return
        if not failure.is_node_unavailable or failure.is_misconfigured:
            self.failures.clear()
            return
        if not self.failures:
            self.first_at = now
        self.failures[failure.endpoint], self.last_at = failure, now

    def is_on(self, addresses: Sequence[str]) -> bool:
        """Return whether all endpoints have failed, for longer than a failover takes."""
        is_long = self.last_at - self.first_at >= OUTAGE_AFTER_S
        return is_long and all(each in self.failures for each in addresses)

    def unreached(self, addresses: Sequence[str]) -> list[str]:
        """Return the endpoints at which no node responds, or nothing if there is no outage."""
        if not self.is_on(addresses):
            return []
        return [each for each in addresses if self.failures[each].reason is None]

    def holds(self, attempts: Attempts, addresses: Sequence[str]) -> bool:
        """Return whether a call must wait instead of making its next attempt.

        A node without a quorum still serves stale reads and some administrative requests. A call
        that may be one of these therefore continues until a node has rejected it.
        """
        if not self.is_on(addresses):
            return False
        is_rejected = attempts.last is not None and attempts.last.reason is not None
        needs_quorum = is_rejected or attempts.effect in (Effect.IDENTIFIED, Effect.REPEATABLE)
        return needs_quorum or len(self.unreached(addresses)) == len(addresses)

    def cause(self, addresses: Sequence[str]) -> Failure:
        """Return the most informative failure, as the failure of a call that was not sent."""
        failures = [self.failures[each] for each in addresses]
        telling = max(failures, key=lambda each: (each.reason is not None, not each.is_refusal))
        return replace(telling, sent=False)


# -- The turns that the clients of one process share


TURN_MIN_S = 0.05
"""Time between turns at the start of an outage."""
TURN_MAX_S = 0.4
"""Time between turns in a long outage. Most turns end after a port check, which is cheap."""
DIAL_PAUSE_MAX_S = 3.0
"""In a long outage, the time between gRPC connection attempts to endpoints that a port check cannot
rule out, for example because a proxy responds.
"""
SLOWEST_AFTER_S = 5.0
"""Age of an outage at which both pauses have grown to their maximum."""
DOWN_MAX_S = 20.0
"""Time after which gRPC tries to connect although all ports seem down. gRPC has its own resolver,
and may reach a node that the port check does not find.
"""
TURNS_AT_ONCE = 8
"""Maximum number of turns in progress. When the nodes return, the clients therefore reconnect only
as fast as the process and the nodes can complete the connections.
"""
TURN_EXPIRY_S = 3.0
"""Time after which an unfinished turn no longer counts, because its event loop may be blocked."""
POLL_PER_CLIENT_S = 0.008
"""Time that each waiting client adds to the interval at which the clients ask for a turn. A process
therefore handles about 100 such requests per second, however many clients it has.
"""
ELECTION_S = 2.0
"""Time for which restarted nodes may elect a leader before the clients connect without a quorum."""


class Finding(Enum):
    """The result of checking an endpoint."""

    DOWN = "down"
    """No server responded to the port check."""
    FAILED = "failed"
    """gRPC tried to connect, and no node responded."""
    NO_QUORUM = "no quorum"
    SERVING = "serving"


_RESPONDING = (Finding.NO_QUORUM, Finding.SERVING)


@dataclass(frozen=True, slots=True, eq=False)
class Turn:
    """The permission to check one endpoint."""

    address: str
    checks_port: bool
    """Whether to start with a port check, and to stop there if no server responds."""
    taken_at: float


class Turns:
    """Limits the health checks of the clients that have the same endpoints. Not thread-safe."""

    def __init__(self, outage: Outage) -> None:
        """Start with the outage of the first client that needs turns."""
        self.clients = 0
        """The number of clients that are asking for turns."""
        self._findings: dict[str, Finding] = {}
        """The latest finding for each endpoint, with the most recent one last."""
        self._taken_at: dict[str, float] = {}
        self._running: set[Turn] = set()
        self._changed_at = outage.first_at
        """The start of the outage, or the last time at which a node returned or lost its quorum."""
        self._due_at = -inf
        self._dial_due_at = self._dialed_at = outage.last_at

    def take(self, now: float, addresses: Sequence[str], unreached: Collection[str]) -> Turn | None:
        """Return a turn for a client, or None if the client must ask again after `pause_s`.

        `unreached` are the client's endpoints at which it has not reached a node.
        """
        self._running = {each for each in self._running if now - each.taken_at < TURN_EXPIRY_S}
        if len(self._running) >= TURNS_AT_ONCE:
            return None
        address = self._promising(now, addresses, unreached) or self._next(now, addresses)
        if address is None:
            return None
        is_down = self._findings.get(address) not in _RESPONDING
        turn = Turn(address, is_down and now - self._dialed_at < DOWN_MAX_S, now)
        self._running.add(turn)
        return turn

    def _promising(
        self, now: float, addresses: Sequence[str], unreached: Collection[str]
    ) -> str | None:
        """Return an endpoint at which another client has got further than this client."""
        is_settled = now - self._changed_at >= ELECTION_S
        for wanted, among in (
            (Finding.SERVING, addresses),
            (Finding.NO_QUORUM, unreached if is_settled else ()),
        ):
            for address, finding in reversed(self._findings.items()):
                if finding is wanted and address in among:
                    return address
        return None

    def _next(self, now: float, addresses: Sequence[str]) -> str | None:
        """Return the endpoint that was checked least recently, if a check is due."""
        if now < self._due_at:
            return None
        may_dial = now >= self._dial_due_at
        due = [it for it in addresses if may_dial or self._findings.get(it) is not Finding.FAILED]
        if not due:
            return None
        address = min(due, key=lambda each: self._taken_at.get(each, -inf))
        self._taken_at[address], self._due_at = now, now + self._grown(now, TURN_MAX_S)
        if self._findings.get(address) is Finding.FAILED:
            # Unused time is saved up, so that a call after a long pause tries every endpoint.
            pause_s = self._grown(now, DIAL_PAUSE_MAX_S)
            saved_from = now - pause_s * (len(addresses) - 1)
            self._dial_due_at = max(self._dial_due_at, saved_from) + pause_s
        return address

    def found(self, address: str, finding: Finding, now: float) -> None:
        """Record the result of checking an endpoint."""
        before = self._findings.pop(address, None)
        if finding is not Finding.DOWN:
            self._dialed_at = now
        has_returned = finding in _RESPONDING and before not in _RESPONDING
        if has_returned or before is Finding.SERVING:
            self._changed_at = now
        self._findings[address] = finding

    def finish(self, turn: Turn) -> None:
        """Record that a turn is over."""
        self._running.discard(turn)

    def pause_s(self, now: float, uniform: float) -> float:
        """Return the seconds after which a client should ask for a turn again, with jitter."""
        jitter = 1 + uniform / 2
        shared_s = aligned(self.clients * POLL_PER_CLIENT_S * jitter, now)
        return max(self._grown(now, TURN_MAX_S) * jitter, shared_s)

    def _grown(self, now: float, longest_s: float) -> float:
        """Return a pause that grows with the outage, so that a short outage ends promptly."""
        share = min(1.0, (now - self._changed_at) / SLOWEST_AFTER_S)
        return max(TURN_MIN_S, longest_s * share**2)
