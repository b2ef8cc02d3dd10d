"""Request statistics: counts and latencies by method, and a log of slow requests."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from google.protobuf.message_factory import GetMessageClass

from kvraft.api.errors import CallError
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.contention import Histogram
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import Answer, Denied
from kvraft.replica.timings import BOUNDS_S, PARTS
from kvraft.v1 import cluster_pb2, kv_pb2, lease_pb2, lock_pb2, session_pb2

logger = logging.getLogger("kvraft")

# -- Statistics by method, shared by all frontends
#
# Each method has its own request type, which also identifies the method inside a pipeline.


OK: Final = "OK"
UNANSWERED: Final = "UNANSWERED"
"""Outcome label for a request that the client cancelled, or that hit an internal error."""
REASONS: Final = (OK, UNANSWERED, *(reason.value for reason in Reason))
"""All values of the `reason` label in the request counters."""
UNREAD: Final = "unread"
"""Method label for requests that were rejected before they were decoded."""
PIPELINE_KINDS: Final[Mapping[str, type]] = {
    field.name: getattr(kv_pb2.PipelineCall(), field.name).__class__
    for field in kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
}
"""The request types that a pipeline accepts, by field name."""


def _counted_methods() -> Iterator[tuple[type, str]]:
    """Yield the request type and name of each method that is unary or can be pipelined."""
    for file in (kv_pb2, lease_pb2, lock_pb2, session_pb2, cluster_pb2):
        for service in file.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                request = GetMessageClass(method.input_type)
                is_stream = method.client_streaming or method.server_streaming
                if request in PIPELINE_KINDS.values() or not is_stream:
                    yield request, f"{service.name}/{method.name}"


METHODS: Final[Mapping[type, str]] = dict(_counted_methods())


class Method:
    """Request statistics of one method since the node started."""

    __slots__ = ("ends", "name", "seconds", "untimed")

    def __init__(self, name: str) -> None:
        self.name = name
        self.ends = dict.fromkeys(REASONS, 0)
        """Number of finished requests, by reason."""
        self.seconds = Histogram(BOUNDS_S)
        self.untimed = 0
        """Number of pipelined requests since the last latency sample."""


def end_of(error: CallError) -> str:
    """Return the `reason` label of a failed request. Any unknown outcome is UNKNOWN_RESULT."""
    unknown = error.outcome is Outcome.UNKNOWN
    return Reason.UNKNOWN_RESULT.value if unknown else error.reason.value


# -- Slow requests


SLOW_S: Final = 0.1
"""Latency from which a request counts as slow: about ten times that of a typical write."""
KEPT: Final = 128
"""Number of recent slow requests that the node keeps."""
PAUSE_S: Final = 0.1
"""Minimum interval between recorded slow requests. Under overload, every request is slow."""
LINE_PAUSE_S: Final = 1.0
"""Minimum interval between log lines about slow requests."""


class SlowRequest(NamedTuple):
    at: datetime
    """Time of the response."""
    seconds: float
    method: str
    parts: Mapping[str, float]
    """Seconds spent in each phase (`PARTS`). The sum can be less than the total, if the event loop
    was busy or the client read slowly.
    """


class SlowLog:
    """Keeps the most recent slow requests, and logs some of them."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.last: deque[SlowRequest] = deque(maxlen=KEPT)
        self._next = self._next_line = 0.0
        self._unlogged = 0

    def add(self, method: str, began: float, now: float, log_index: int | None) -> None:
        """Record a slow request. `log_index` is None for a read, and 0 if it is unknown."""
        if now < self._next:
            self._unlogged += 1
            return
        self._next = now + PAUSE_S
        parts = {**dict.fromkeys(PARTS, 0.0), **self._parts(began, now, log_index)}
        slow = SlowRequest(datetime.now(UTC), now - began, method, parts)
        self.last.append(slow)
        if now < self._next_line:
            self._unlogged += 1
            return
        self._next_line = now + LINE_PAUSE_S
        text = ", ".join(f"{name} {seconds:.3f}" for name, seconds in parts.items())
        others, self._unlogged = self._unlogged, 0
        more = f"; {others} more slow requests since the previous report" if others else ""
        logger.info("slow request: %s took %.3f s (%s)%s", method, slow.seconds, text, more)

    def _parts(self, began: float, now: float, log_index: int | None) -> Mapping[str, float]:
        node = self._node
        if log_index is None:
            return node.timings.of_read(began) or {}
        found = node.timings.of_command(began, log_index)
        if found is None and log_index and node.leader != node.name:
            return {"peers": now - began}  # the command was forwarded to the leader
        return found or {}


# -- All requests


PIPELINE_SAMPLE: Final = 16
"""The latency of one in this many pipelined requests is sampled, and weighted accordingly."""


class Timed:
    """Context manager that counts and times one unary request."""

    __slots__ = ("_began", "_method", "_traffic", "answer")

    def __init__(self, traffic: "Traffic", method: Method) -> None:
        self._traffic = traffic
        self._method = method
        self.answer: asyncio.Future[Answer | Denied] | None = None
        """The result of the command that the request submitted, if any."""

    def __enter__(self) -> Self:
        CURRENT.set(self)
        self._began = self._traffic.now()
        return self

    def __exit__(
        self, _kind: object, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        end = OK
        if error is not None:
            end = end_of(error) if isinstance(error, CallError) else UNANSWERED
        self._method.ends[end] += 1
        now = self._traffic.now()
        self._method.seconds.add(now - self._began)
        if now - self._began >= SLOW_S:
            self._traffic.slow.add(self._method.name, self._began, now, self._log_index())

    def _log_index(self) -> int | None:
        answer = self.answer
        if answer is None:
            return None
        return log_index(answer.result()) if answer.done() and not answer.cancelled() else 0


CURRENT: Final[ContextVar[Timed | None]] = ContextVar("CURRENT", default=None)
"""The unary request that the current task handles."""


def log_index(outcome: object) -> int:
    """Return the log index of an applied command, or 0 for any other outcome."""
    return outcome.index if isinstance(outcome, Answer) else 0


class Traffic:
    """Request statistics of one node, by method."""

    def __init__(self, node: Node) -> None:
        self.now: Callable[[], float] = node.now
        self.slow = SlowLog(node)
        self._unread = Method(UNREAD)
        self._by_request = {request: Method(name) for request, name in METHODS.items()}
        self.piped = {kind: self._by_request[of] for kind, of in PIPELINE_KINDS.items()}
        """Method statistics by field name in `PipelineCall`."""
        self.piped[""] = self._unread

    @property
    def methods(self) -> list[Method]:
        return [self._unread, *self._by_request.values()]

    def refused(self, error: CallError) -> None:
        """Count a request that was rejected before it was decoded."""
        self._unread.ends[end_of(error)] += 1

    def unary(self, request: Any) -> Timed:
        return Timed(self, self._by_request.get(type(request), self._unread))
