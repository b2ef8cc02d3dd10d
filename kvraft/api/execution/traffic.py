"""Request statistics: counts and latencies by method, and a log of slow requests."""

import logging
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from types import TracebackType
from typing import Final, NamedTuple, Self

from kvraft.api.common.errors import CallError
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import Answer
from kvraft.replica.stats.activity import Activity, ClusterActivity
from kvraft.replica.stats.contention import Histogram
from kvraft.replica.stats.timings import BOUNDS_S, PARTS
from kvraft.v1 import kv_pb2

logger = logging.getLogger("kvraft")

# -- Statistics by method, shared by all frontends
#
# Each API method has its own request type, so the type identifies the method of a pipelined call.


OK: Final = "OK"
UNANSWERED: Final = "UNANSWERED"
"""Metric label for a request that the client cancelled, or that hit an internal error."""
REASONS: Final = (OK, UNANSWERED, *(reason.value for reason in Reason))
"""All values of the `reason` label in the request counters."""
UNREAD: Final = "unread"
"""Value of the `method` metric label for requests that were rejected before being decoded."""
PIPELINE_KINDS: Final[Mapping[str, type]] = {
    field.name: getattr(kv_pb2.PipelineCall(), field.name).__class__
    for field in kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
}
"""The request types that a pipeline accepts, by field name."""


class MethodStatistics:
    """Request statistics of one method since the node started."""

    __slots__ = ("ends", "is_polled", "name", "seconds", "untimed", "waits")

    def __init__(self, name: str, *, waits: bool = False, is_polled: bool = False) -> None:
        """`waits` and `is_polled` have the same meaning as in `MethodSpec`."""
        self.name, self.waits, self.is_polled = name, waits, is_polled
        self.ends = dict.fromkeys(REASONS, 0)
        """Number of finished requests, by result (OK or an error reason)."""
        self.seconds = Histogram(BOUNDS_S)
        self.untimed = 0
        """Number of pipelined requests since the last latency sample."""


def end_of(error: CallError) -> str:
    """Return a failed request's metric label: UNKNOWN_RESULT if a write may have been applied,
    otherwise the error reason.
    """
    unknown = error.outcome is Outcome.UNKNOWN
    return Reason.UNKNOWN_RESULT.value if unknown else error.reason.value


# -- Slow requests


SLOW_S: Final = 0.1
"""A request counts as slow if it takes this long, about ten times as long as a typical write."""
KEPT: Final = 128
"""Number of recent slow requests that the node keeps."""
PAUSE_S: Final = 0.1
"""The node records at most one slow request per interval, because under overload all are slow."""
LINE_PAUSE_S: Final = 1.0
"""Minimum interval between log lines about slow requests."""


class SlowRequest(NamedTuple):
    at: datetime
    seconds: float
    method: str
    parts: Mapping[str, float]
    """Seconds spent in each phase: queue, fsync, replication and apply. The sum can be less than
    the request's latency, if the event loop was busy or the client read slowly.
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
"""Only one in this many pipelined requests is timed. Each sample is counted this many times."""


class Timed:
    """Context manager that counts and times one unary request."""

    __slots__ = ("_began", "_method", "_traffic", "log_index")

    def __init__(self, traffic: Traffic, method: MethodStatistics) -> None:
        self._traffic = traffic
        self._method = method
        self.log_index: int | None = None
        """The log index of the request's last command, as for `SlowLog.add`."""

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
        self._traffic.finished(self._method, self._began, end, self.log_index)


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
        self._unread = MethodStatistics(UNREAD)
        self._by_request: dict[type, MethodStatistics] = {}
        self.piped = {"": self._unread}
        """The statistics of each type of pipelined call, by the call's protobuf field name."""
        self._unused: dict[type, MethodStatistics] = {}
        self._node = node
        self.activity = ClusterActivity(node.name, self.totals)

    def totals(self) -> Activity:
        """Return this node's counters since it started, with the current time in `seconds`."""
        ends = [each.ends for each in self.methods if not each.is_polled]
        requests = sum(sum(each.values()) for each in ends)
        errors = requests - sum(each[OK] + each[UNANSWERED] for each in ends)
        commits = self._node.timings.commit
        return Activity(self.now(), requests, errors, sum(commits.counts), commits.sum)

    @property
    def methods(self) -> list[MethodStatistics]:
        return [self._unread, *self._by_request.values()]

    def add(self, request: type, method: MethodStatistics, *, is_rare: bool) -> None:
        """Keep the statistics of a method, which has requests of the given type."""
        (self._unused if is_rare else self._by_request)[request] = method
        self.piped.update((kind, method) for kind, of in PIPELINE_KINDS.items() if of is request)

    def refused(self, error: CallError, count: int = 1) -> None:
        """Count requests that were rejected before they were decoded."""
        self._unread.ends[end_of(error)] += count

    def method_of(self, request: object) -> MethodStatistics:
        kind = type(request)
        if kind in self._unused:
            self._by_request[kind] = self._unused.pop(kind)
        return self._by_request.get(kind, self._unread)

    def unary(self, request: object) -> Timed:
        return Timed(self, self.method_of(request))

    def finished(self, method: MethodStatistics, began: float, end: str, index: int | None) -> None:
        """Count a unary request. `index` is the log index of a write, as for `SlowLog.add`."""
        now = self.now()
        method.ends[end] += 1
        method.seconds.add(now - began)
        if now - began >= SLOW_S and not method.waits:
            self.slow.add(method.name, began, now, index)
