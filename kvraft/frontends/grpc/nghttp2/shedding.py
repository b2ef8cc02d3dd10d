"""Parses overdue input early, if that input holds keepalives or writes that the node rejects.

A node that is short of processor time leaves requests in its sockets. Connections therefore read
ahead of their parsing, and note when each part of their input arrived. The admission policy decides
from that time whether to reject a write.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple, Protocol

from kvraft.api.common.errors import CallError, Status
from kvraft.api.execution.methods import Method
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.nghttp2.engine import Headers
from kvraft.frontends.grpc.nghttp2.stream import refusal
from kvraft.frontends.metadata import status_for
from kvraft.scheduling.scheduler import Job, Priority

Arrival = tuple[float, int]
"""When some input was read, and how many writes the node had parsed by then."""


class Rejection(NamedTuple):
    """The error of a rejected write."""

    cause: str
    status: Status
    response: Headers
    """The encoded status, which is the call's whole response."""


class Backlogged(Protocol):
    """A connection with input that waits to be parsed."""

    def parse_arrived_before(self, time: float) -> bool:
        """Parse one slice of the waiting input. Return False if none arrived before `time`."""

    def answer_promptly(self) -> None:
        """Send the queued output now. If the client sends writes, also build its ready responses at
        the priority of light clients.

        The responses would otherwise wait behind the input of all heavy connections, and the node
        would answer the calls that it has accepted only after their timeouts.
        """


class Shedder:
    """Tracks the waiting input of all connections, and carries out the policy's rejections."""

    def __init__(self, services: Services, now: Callable[[], float]) -> None:
        self._services, self._now, self._scheduler = services, now, services.gateway.scheduler
        self._admission = services.gateway.admission
        self.policy = self._admission.input
        self._most_bytes, self.waiting_bytes = services.limits.read_ahead_bytes(), 0
        self._waiting: OrderedDict[Backlogged, int] = OrderedDict()
        """The size of each connection's waiting input."""
        self.cheap = 0
        """The number of rejected writes, and of keepalives that were parsed in bursts."""
        self._renewing: set[Backlogged] = set()
        """The connections whose waiting input probably has keepalives."""
        self._is_rejecting = False
        self._draining = Job(self._scheduler, Priority.LIGHT, self._drain)
        text = "this node receives more writes than the cluster can serve; send fewer at a time"
        self._error = CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text)
        self._rejections: dict[tuple[Method, str], Rejection] = {}

    @property
    def has_room(self) -> bool:
        """Whether the connections may read further ahead."""
        return self.waiting_bytes < self._most_bytes

    def on_queued(self, connection: Backlogged, size: int) -> None:
        self._waiting[connection] = self._waiting.get(connection, 0) + size
        self.waiting_bytes += size

    def on_parsed(self, connection: Backlogged, size: int) -> None:
        if left := self._waiting.pop(connection, 0):  # parsing can close the connection
            self.waiting_bytes -= size
            if left > size:
                self._waiting[connection] = left - size
            else:
                self._renewing.discard(connection)
        if not self._waiting:
            self.policy.on_empty()

    def on_closed(self, connection: Backlogged) -> None:
        self.waiting_bytes -= self._waiting.pop(connection, 0)
        self._renewing.discard(connection)

    def expedite(self, connection: Backlogged) -> None:
        """Parse a connection's waiting input as soon as it is overdue, because the input may
        contain lease keepalives.
        """
        self._renewing.add(connection)
        self._draining.wake_in(self.policy.wait_s)

    def reject(self, method: Method, cause: str) -> Rejection:
        """Count the rejection of a routed write, and return its error."""
        if (key := (method, cause)) not in self._rejections:
            status = status_for(self._services, method, self._error)
            self._rejections[key] = Rejection(cause, status, refusal(status))
        self._count(cause, 1)
        return self._rejections[key]

    def on_rejected_unrouted(self, causes: list[str]) -> None:
        """Count the writes that a connection has rejected without routing them."""
        self.policy.writes += len(causes)
        for cause in set(causes):
            self._count(cause, causes.count(cause))

    def _count(self, cause: str, count: int) -> None:
        self._services.traffic.refused(self._error, count)
        self._admission.rejected[cause] += count
        self.cheap, self._is_rejecting = self.cheap + count, True
        self._draining.wake()

    def _drain(self) -> bool:
        """Parse each connection's overdue input for one time slice, for as long as that input
        contains keepalives or writes to reject.
        """
        late, began = self._now() - self.policy.wait_s, self.cheap
        should_yield = self._scheduler.should_yield
        is_rejecting, self._is_rejecting = self._is_rejecting, False
        for connection in [it for it in self._waiting if is_rejecting or it in self._renewing]:
            cheap = self.cheap
            has_parsed = connection.parse_arrived_before(late)
            while cheap < self.cheap and not should_yield():
                cheap = self.cheap
                connection.parse_arrived_before(late)
            if is_rejecting:
                connection.answer_promptly()
            if (has_parsed or is_rejecting) and should_yield():
                break
        if self._renewing:
            self._draining.wake_in(self.policy.wait_s)
        return self.cheap > began
