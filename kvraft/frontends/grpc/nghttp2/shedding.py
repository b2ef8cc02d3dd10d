"""Rejects writes and expedites keepalives while the node cannot keep up with its input.

A node that is short of processor time leaves requests in its sockets, where the leader's queue does
not see them. It would serve each of them just after its client had given up. Connections therefore
read ahead of their parsing, and note when each part of their input arrived.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Final, NamedTuple, Protocol

from kvraft.api.common.errors import CallError, Status
from kvraft.api.execution.methods import Method
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.nghttp2.engine import Headers
from kvraft.frontends.grpc.nghttp2.stream import refusal
from kvraft.frontends.metadata import status_for
from kvraft.scheduling.scheduler import Job, Priority

REQUESTS_AT_ONCE, KEEPALIVES_AT_ONCE, SLICES_AT_ONCE = 512, 1_024, 32
"""Limits on the overdue input that one loop iteration parses beyond the time that the scheduler
gives to clients. An iteration can apply a full log entry however long that takes, so this work is
also limited by count instead of by time.
"""
DENSITY_BYTES: Final = 1 << 20
"""The number of waiting writes is estimated from about this much of the most recent input."""


Arrival = tuple[float, int]
"""When some input was read, and how many writes the node had parsed by then."""


class Rejection(NamedTuple):
    """The error of a rejected write."""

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
    """Treats the unparsed input of all connections as one queue, and rejects the writes that have
    waited in it for too long.
    """

    def __init__(self, services: Services, now: Callable[[], float]) -> None:
        self._services, self._now, limits = services, now, services.limits
        self._wait_s, self._burst_s = limits.input_wait_ms / 1000, limits.input_burst_ms / 1000
        self._least_writes, self._most_bytes = limits.input_writes, limits.read_ahead_bytes()
        self.waiting_bytes = 0
        self._waiting: OrderedDict[Backlogged, int] = OrderedDict()
        """The size of each connection's waiting input."""
        self.requests = self.writes = 0
        """The number of requests that the connections have parsed, and of writes among them."""
        self.keepalives = 0
        """The number of keepalives that the connections have parsed in bursts."""
        self._renewing: set[Backlogged] = set()
        """The connections whose waiting input probably has keepalives."""
        self._sample_writes = self._sample_bytes = 0.0
        self._first_late = self._last_late = -inf
        """The times at which the first and the last late write of the present overload arrived."""
        self._rejected, self._is_rejecting = 0, False
        self._draining = Job(services.gateway.scheduler, Priority.CONSENSUS, self._drain)
        text = "this node receives more writes than the cluster can serve; send fewer at a time"
        self._error = CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text)
        self._rejections: dict[Method, Rejection] = {}

    @property
    def has_room(self) -> bool:
        """Whether the connections may read further ahead."""
        return self.waiting_bytes < self._most_bytes

    def on_queued(self, connection: Backlogged, size: int) -> None:
        self._waiting[connection] = self._waiting.get(connection, 0) + size
        self.waiting_bytes += size

    def on_parsed(self, connection: Backlogged, size: int, writes: int) -> None:
        """Note that a slice of waiting input has been parsed, and how many writes it began."""
        kept = 1 - size / DENSITY_BYTES
        self._sample_bytes = self._sample_bytes * kept + size
        self._sample_writes = self._sample_writes * kept + writes
        if left := self._waiting.pop(connection, 0):  # parsing can close the connection
            self.waiting_bytes -= size
            if left > size:
                self._waiting[connection] = left - size
            else:
                self._renewing.discard(connection)
        if not self._waiting:  # the node has caught up, so the next late write begins a new burst
            self._last_late = -inf

    def on_closed(self, connection: Backlogged) -> None:
        self.waiting_bytes -= self._waiting.pop(connection, 0)
        self._renewing.discard(connection)

    def expedite(self, connection: Backlogged) -> None:
        """Parse a connection's waiting input as soon as it is overdue, because the input may
        contain lease keepalives.
        """
        self._renewing.add(connection)
        self._draining.wake_in(self._wait_s)

    def is_late(self, arrival: Arrival, deadline: float | None) -> bool:
        """Count a write, and return whether it has waited so long that it must be rejected.

        During a short burst of load, late writes are still served, unless they have already used up
        half of their timeout.
        """
        arrived_at, earlier_writes = arrival
        self.writes += 1
        if self.writes - earlier_writes <= self._least_writes:
            return False
        if self.waiting_bytes * self._sample_writes <= self._least_writes * self._sample_bytes:
            return False
        if (now := self._now()) - arrived_at < self._wait_s:
            return False
        if arrived_at - self._last_late > self._burst_s:
            self._first_late = arrived_at
        self._last_late = max(self._last_late, arrived_at)
        if arrived_at - self._first_late >= self._burst_s:
            return True
        return deadline is not None and deadline - now < now - arrived_at

    def reject(self, method: Method) -> Rejection:
        """Count the rejection of a routed write, and return its error."""
        if method not in self._rejections:
            status = status_for(self._services, method, self._error)
            self._rejections[method] = Rejection(status, refusal(status))
        self._count_rejected(1)
        return self._rejections[method]

    def on_rejected_unrouted(self, count: int) -> None:
        """Count the writes that a connection has rejected without routing them."""
        self.writes += count
        self._count_rejected(count)

    def _count_rejected(self, count: int) -> None:
        self._services.traffic.refused(self._error, count)
        self._rejected, self._is_rejecting = self._rejected + count, True
        self._draining.wake()

    def _drain(self) -> bool:
        """Parse each connection's overdue input, for as long as that input contains keepalives or
        writes to reject.
        """
        late, slices, began = self._now() - self._wait_s, 0, self._cheap()
        requests = self.requests + REQUESTS_AT_ONCE
        keepalives = self.keepalives + KEEPALIVES_AT_ONCE
        is_rejecting, self._is_rejecting = self._is_rejecting, False
        chosen = (each for each in self._waiting if is_rejecting or each in self._renewing)
        for connection in list(islice(chosen, SLICES_AT_ONCE)):
            cheap = -1
            while cheap < self._cheap() and slices < SLICES_AT_ONCE:
                if self.requests >= requests or self.keepalives >= keepalives:
                    break
                cheap = self._cheap()
                slices += connection.parse_arrived_before(late)
            if is_rejecting:
                connection.answer_promptly()
        if self._renewing:
            self._draining.wake_in(self._wait_s)
        return self._cheap() > began

    def _cheap(self) -> int:
        return self._rejected + self.keepalives
