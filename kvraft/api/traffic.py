"""What clients ask of this node: requests counted and timed by method, and the slow ones kept."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from kvraft.api.errors import CallError
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.contention import Histogram
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import Answer, Denied
from kvraft.replica.timings import BOUNDS_S, PARTS
from kvraft.v1 import cluster_pb2, kv_pb2, lease_pb2, lock_pb2, session_pb2

logger = logging.getLogger("kvraft")

# -- Methods: a call is counted under the same name however it arrives
#
# Each method has a type of request of its own, which tells it in a pipeline too.


OK: Final = "OK"
UNANSWERED: Final = "UNANSWERED"
"""The client did not wait for the answer, or the node failed."""
REASONS: Final = (OK, UNANSWERED, *(reason.value for reason in Reason))
"""How a request can end."""
UNREAD: Final = "unread"
"""Stands for the method of requests that were refused unread."""
PIPELINE_KINDS: Final[Mapping[str, type]] = {
    field.name: getattr(kv_pb2.PipelineCall(), field.name).__class__
    for field in kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
}
"""The requests that a pipeline takes, by the name of their field."""


def _counted_methods() -> Iterator[tuple[type, str]]:
    """Yield the type of request and the name of each method without a stream of its own."""
    for file in (kv_pb2, lease_pb2, lock_pb2, session_pb2, cluster_pb2):
        for service in file.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                request = GetMessageClass(method.input_type)
                if request in PIPELINE_KINDS.values() or _is_unary(method):
                    yield request, f"{service.name}/{method.name}"


def _is_unary(method: MethodDescriptor) -> bool:
    return not (method.client_streaming or method.server_streaming)


METHODS: Final[Mapping[type, str]] = dict(_counted_methods())


class Method:
    """The requests of one method since the node started."""

    __slots__ = ("ends", "name", "seconds", "untimed")

    def __init__(self, name: str) -> None:
        self.name = name
        self.ends = dict.fromkeys(REASONS, 0)
        """How many ended in which way."""
        self.seconds = Histogram(BOUNDS_S)
        self.untimed = 0
        """Requests of pipelines since the last one that was timed."""


def end_of(error: CallError) -> str:
    """Return how a request ended: above all, whether its outcome is known."""
    unknown = error.outcome is Outcome.UNKNOWN
    return Reason.UNKNOWN_RESULT.value if unknown else error.reason.value


# -- Slow requests


SLOW_S: Final = 0.1
"""Time from which a request is slow: ten times a usual write."""
KEPT: Final = 128
"""Slow requests that are remembered."""
PAUSE_S: Final = 0.1
"""Pause before the next one is remembered: under overload all are slow, and must cost nothing."""
LINE_PAUSE_S: Final = 1.0
"""Pause before the next line in the log."""


class SlowRequest(NamedTuple):
    """One slow request."""

    at: datetime
    """When it was answered."""
    seconds: float
    method: str
    parts: Mapping[str, float]
    """Seconds by part (`PARTS`). Together they may be less: the loop was busy, or the client read
    slowly."""


class SlowLog:
    """The last slow requests, of which some are logged too."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.last: deque[SlowRequest] = deque(maxlen=KEPT)
        self._next = self._next_line = 0.0
        self._unlogged = 0

    def add(self, method: str, began: float, now: float, log_index: int | None) -> None:
        """Note a request; `log_index`: that of its entry, 0 if unknown, None for a read."""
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
        more = f"; {others} more since the last such line" if others else ""
        logger.info("slow request: %s took %.3f s (%s)%s", method, slow.seconds, text, more)

    def _parts(self, began: float, now: float, log_index: int | None) -> Mapping[str, float]:
        node = self._node
        if log_index is None:
            return node.timings.of_read(began) or {}
        found = node.timings.of_command(began, log_index)
        if found is None and log_index and node.leader != node.name:
            return {"peers": now - began}  # it was forwarded
        return found or {}


# -- All requests


PIPELINE_SAMPLE: Final = 16
"""One in so many requests of a method in pipelines is timed, and counts for all of them."""


class Timed:
    """One unary request, as a context manager around its handler."""

    __slots__ = ("_began", "_method", "_traffic", "answer")

    def __init__(self, traffic: "Traffic", method: Method) -> None:
        self._traffic = traffic
        self._method = method
        self.answer: asyncio.Future[Answer | Denied] | None = None
        """The node's answer to the command that was submitted for it."""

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
    """Return the index of the entry with the command; 0 if there is none."""
    return outcome.index if isinstance(outcome, Answer) else 0


class Traffic:
    """The requests of all clients of one node."""

    def __init__(self, node: Node) -> None:
        self.now: Callable[[], float] = node.now
        self.slow = SlowLog(node)
        self._unread = Method(UNREAD)
        self._by_request = {request: Method(name) for request, name in METHODS.items()}
        self.piped = {kind: self._by_request[of] for kind, of in PIPELINE_KINDS.items()}
        """The methods by their name in a pipeline."""
        self.piped[""] = self._unread

    @property
    def methods(self) -> list[Method]:
        """All methods."""
        return [self._unread, *self._by_request.values()]

    def refused(self, error: CallError) -> None:
        """Count a request that was refused unread."""
        self._unread.ends[end_of(error)] += 1

    def unary(self, request: Any) -> Timed:
        """Return the context manager for a unary request."""
        return Timed(self, self._by_request.get(type(request), self._unread))
