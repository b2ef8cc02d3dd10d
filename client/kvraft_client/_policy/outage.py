"""Decides when a client's calls stop retrying, and which client of a process checks the endpoints.

A failed gRPC connection attempt costs milliseconds of processor time. If every call of every client
kept retrying during an outage, a few hundred clients would saturate the machine, and their attempts
would still time out after the nodes have returned. The calls therefore wait, while the clients of a
process share the work, and check one endpoint at a time.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from math import inf

from kvraft_client._policy.failures import Effect, Failure, Trait
from kvraft_client._policy.retry import Attempts
from kvraft_client._policy.timers import aligned

# -- The outage as one client sees it


OUTAGE_AFTER_S = 1.0
"""Seconds for which all endpoints must keep failing before calls stop retrying and wait for the
outage to end. A normal failover takes less time.
"""


class Outage:
    """The failures of one client since a node last served it."""

    def __init__(self) -> None:
        self.failures: dict[str, Failure] = {}
        """The latest failure of each endpoint."""
        self.first_at = self.last_at = 0.0
        """The times of the first and of the latest failure."""

    def failed(self, failure: Failure, now: float) -> None:
        """Record a failed attempt. A failure that shows an unavailable node counts toward the
        outage, and an inconclusive failure is ignored. Any other failure ends the outage.
        """
        if failure.has(Trait.UNDECIDED):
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

        A node without a quorum still serves stale reads and some administrative requests. If some
        node responds, a call that may be such a request therefore waits only after a node has
        rejected it.
        """
        if not self.is_on(addresses):
            return False
        is_rejected = attempts.last is not None and attempts.last.reason is not None
        needs_quorum = is_rejected or attempts.effect in (Effect.IDENTIFIED, Effect.REPEATABLE)
        return needs_quorum or len(self.unreached(addresses)) == len(addresses)

    def cause(self, addresses: Sequence[str]) -> Failure:
        """Return the most informative of the endpoints' failures, to report to a waiting call. The
        result is marked as not sent, because the waiting call sent no request.
        """
        failures = [self.failures[each] for each in addresses]
        telling = max(failures, key=lambda each: (each.reason is not None, not each.is_refusal))
        return replace(telling, sent=False)


class CleanupDeadline:
    """The deadline that consecutive lock releases and lease revocations share in an outage.

    A program that leaves many `with` blocks would otherwise wait one timeout for each block. In
    both methods, `responses` is the number of responses that the client has received so far.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._deadline = self._failed_at = -inf
        self._responses = 0

    def _is_shared(self, now: float, responses: int) -> bool:
        return responses == self._responses and 0 <= now - self._failed_at < self._timeout_s

    def left_s(self, now: float, responses: int) -> float:
        """Return the timeout of a cleanup call that starts now. It is negative if none is left."""
        return self._deadline - now if self._is_shared(now, responses) else self._timeout_s

    def failed(self, begun: float, now: float, responses: int) -> None:
        """Record that a cleanup call, which started at `begun`, has failed in an outage."""
        if not self._is_shared(begun, responses):
            self._deadline = begun + self._timeout_s
        self._failed_at, self._responses = now, responses


# -- The schedule of checks that the clients of one process share


CHECK_PAUSE_MIN_S = 0.05
"""Time between a process's endpoint checks at the start of an outage."""
CHECK_PAUSE_MAX_S = 0.4
"""Time between a process's endpoint checks in a long outage. Most of these checks are cheap,
because they only probe the port with a plain socket (a port check).
"""
DIAL_PAUSE_MAX_S = 3.0
"""In a long outage, the time between gRPC connection attempts to endpoints whose port responds
although gRPC reaches no node there, for example because a proxy is listening.
"""
SLOWEST_AFTER_S = 5.0
"""Duration of an outage after which the pauses between endpoint checks and between gRPC connection
attempts reach `CHECK_PAUSE_MAX_S` and `DIAL_PAUSE_MAX_S`.
"""
DOWN_MAX_S = 20.0
"""Time after which gRPC tries to connect although all ports seem down. gRPC has its own resolver,
and may reach a node that the port check does not find.
"""
CHECKS_AT_ONCE = 8
"""Maximum number of concurrent endpoint checks by the clients of a process. When the nodes return,
this limit makes the clients reconnect only as fast as the process and the nodes can complete the
connections.
"""
PERMIT_EXPIRY_S = 3.0
"""Time after which an unfinished endpoint check no longer counts toward `CHECKS_AT_ONCE`, because
the event loop of the checking client may be blocked.
"""
POLL_PER_CLIENT_S = 0.008
"""Time that each waiting client adds to the interval at which clients ask for permission to check
an endpoint. A process therefore handles about 100 such requests per second, however many clients it
has.
"""
ELECTION_S = 2.0
"""Time that restarted nodes get to elect a leader. Only after this time do all waiting clients
connect to a node that responds but has no quorum.
"""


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
class CheckPermit:
    """Permission for one client to check the health of one endpoint during an outage."""

    address: str
    checks_port: bool
    """Whether to probe the port with a plain socket first, and to skip the gRPC connection attempt
    if no server responds.
    """
    taken_at: float


class CheckSchedule:
    """Limits the health checks of the clients that have the same endpoints. Not thread-safe."""

    def __init__(self, outage: Outage) -> None:
        """Initialize the schedule of checks from the failure times of the first client that has
        detected the outage.
        """
        self.clients = 0
        """The number of clients that are polling for permission to check an endpoint."""
        self._findings: dict[str, Finding] = {}
        """The result of each endpoint's latest check, ordered from the oldest check to the newest.
        """
        self._taken_at: dict[str, float] = {}
        self._running: set[CheckPermit] = set()
        self._changed_at = outage.first_at
        """The start of the outage, or the last time at which a node returned or lost its quorum."""
        self._due_at = -inf
        self._dial_due_at = self._dialed_at = outage.last_at

    def take(
        self, now: float, addresses: Sequence[str], unreached: Collection[str]
    ) -> CheckPermit | None:
        """Give a client permission to check one endpoint, or return None if the client must ask
        again after `pause_s`.

        `unreached` are the client's endpoints at which it has not reached a node.
        """
        self._running = {each for each in self._running if now - each.taken_at < PERMIT_EXPIRY_S}
        if len(self._running) >= CHECKS_AT_ONCE:
            return None
        address = self._promising(now, addresses, unreached) or self._next(now, addresses)
        if address is None:
            return None
        is_down = self._findings.get(address) not in _RESPONDING
        permit = CheckPermit(address, is_down and now - self._dialed_at < DOWN_MAX_S, now)
        self._running.add(permit)
        return permit

    def _promising(
        self, now: float, addresses: Sequence[str], unreached: Collection[str]
    ) -> str | None:
        """Return an endpoint at which another client has found a node with a quorum. Failing that,
        and once the nodes have had time for an election, return an endpoint in `unreached` at which
        a node without a quorum has responded. Otherwise return None.
        """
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
        self._taken_at[address], self._due_at = now, now + self._grown(now, CHECK_PAUSE_MAX_S)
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

    def finish(self, permit: CheckPermit) -> None:
        """Record that a client has finished its endpoint check."""
        self._running.discard(permit)

    def pause_s(self, now: float, uniform: float) -> float:
        """Return the seconds after which a client should ask again for permission to check an
        endpoint, with jitter.
        """
        jitter = 1 + uniform / 2
        shared_s = aligned(self.clients * POLL_PER_CLIENT_S * jitter, now)
        return max(self._grown(now, CHECK_PAUSE_MAX_S) * jitter, shared_s)

    def _grown(self, now: float, longest_s: float) -> float:
        """Return a pause that grows with the outage's duration, up to `longest_s`, so that clients
        notice the end of a short outage promptly.
        """
        share = min(1.0, (now - self._changed_at) / SLOWEST_AFTER_S)
        return max(CHECK_PAUSE_MIN_S, longest_s * share**2)
