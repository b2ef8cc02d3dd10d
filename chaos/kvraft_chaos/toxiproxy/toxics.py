"""Toxiproxy's seven network faults (toxics): their JSON format and their effect on the data."""

import asyncio
import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Literal, Protocol, cast

# -- Toxics as the HTTP API describes them; malformed input is refused with a status


Stream = Literal["upstream", "downstream"]

ATTRIBUTES: dict[str, tuple[str, ...]] = {
    "latency": ("latency", "jitter"),
    "bandwidth": ("rate",),
    "slow_close": ("delay",),
    "timeout": ("timeout",),
    "reset_peer": ("timeout",),
    "slicer": ("average_size", "size_variation", "delay"),
    "limit_data": ("bytes",),
}
"""The attributes of each toxic type. Times are in ms, except the slicer's delay in microseconds.
Rates are in KB/s, and sizes in bytes.
"""

INT64_MAX = (1 << 63) - 1


class ApiError(Exception):
    """An API error, with the same message and HTTP status as in Toxiproxy."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.message = message
        self.status = status


@dataclass(slots=True)
class Toxic:
    """The settings of one network fault on a proxy.

    All connections of the proxy share this object, so a change applies to all of them.
    """

    name: str
    type: str
    given_stream: str
    """The stream in the letter case of the request, which responses repeat."""
    toxicity: float
    attributes: dict[str, int] = field(default_factory=dict)

    @property
    def stream(self) -> Stream:
        return cast("Stream", self.given_stream.lower())

    def as_json(self) -> dict[str, Any]:
        return {
            "attributes": dict(self.attributes),
            "name": self.name,
            "type": self.type,
            "stream": self.given_stream,
            "toxicity": self.toxicity,
        }


def bad_body(why: str) -> ApiError:
    return ApiError(f"bad request body: {why}", 400)


def json_object(body: Any) -> dict[str, Any]:
    if not isinstance(body, dict):
        raise bad_body(f"an object is needed, not {type(body).__name__}")
    return body


def text(body: dict[str, Any], name: str, default: str) -> str:
    value = body.get(name, default)
    if not isinstance(value, str):
        raise bad_body(f"{name} must be a string, not {value!r}")
    return value


def flag(body: dict[str, Any], name: str, *, default: bool) -> bool:
    value = body.get(name, default)
    if not isinstance(value, bool):
        raise bad_body(f"{name} must be true or false, not {value!r}")
    return value


def number(body: dict[str, Any], name: str, default: float) -> float:
    value = body.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise bad_body(f"{name} must be a number, not {value!r}")
    return float(value)


def merged_attributes(toxic_type: str, body: dict[str, Any], old: dict[str, int]) -> dict[str, int]:
    """Return a toxic's attributes, updated with the values from an API request.

    Unknown attribute names are ignored, as in Toxiproxy.
    """
    given = json_object(body.get("attributes", {}))
    merged = {name: given.get(name, old.get(name, 0)) for name in ATTRIBUTES[toxic_type]}
    for name, value in merged.items():
        if isinstance(value, bool) or not isinstance(value, int) or abs(value) > INT64_MAX:
            raise bad_body(f"attribute {name} must be an int64, not {value!r}")
    return merged


def parse_toxic(body: Any) -> Toxic:
    given = json_object(body)
    toxic_type = text(given, "type", "")
    stream = text(given, "stream", "downstream")
    toxicity = number(given, "toxicity", 1.0)
    if stream.lower() not in ("upstream", "downstream"):
        raise ApiError("stream was invalid, can be either upstream or downstream", 400)
    name = text(given, "name", "") or f"{toxic_type}_{stream}"
    if toxic_type not in ATTRIBUTES:
        raise ApiError("invalid toxic type", 400)
    attributes = merged_attributes(toxic_type, given, {})
    return Toxic(name, toxic_type, stream, toxicity, attributes)


# -- Toxics as stages of a pipe: each receives chunks and passes some on
# Each toxic is one stage in a chain that a connection's data passes through. Stages run in event
# loop callbacks and never block. A chunk's delay is measured from its arrival, so delays do not add
# up: chunks that arrive together are also released together.


class Sink(Protocol):
    """The receiver of a toxic's output: the next toxic in the chain, or the destination socket."""

    def feed(self, data: bytes, arrived: float, /) -> None: ...
    def end(self) -> None: ...


Item = tuple[bytes | None, float]
"""A chunk of data and its arrival time. None instead of data marks the end of the stream."""


class Flow(Protocol):
    """The operations that a toxic can perform on the connection that it is applied to."""

    loop: asyncio.AbstractEventLoop
    random: Random

    def held(self, change: int) -> None:
        """Report a change in the number of bytes that a toxic has buffered, for flow control."""
        ...

    def reset(self) -> None:
        """Close both sockets with RST."""
        ...


class Stage:
    """The base class for applying a toxic to a connection. It forwards all data unchanged.

    It is also used directly for connections that a toxic with a `toxicity` below 1 does not affect.
    """

    def __init__(self, toxic: Toxic, flow: Flow, output: Sink) -> None:
        self.toxic = toxic
        self.flow = flow
        self.output = output
        self.closed = False

    def feed(self, data: bytes, arrived: float, /) -> None:
        if not self.closed:
            self.output.feed(data, arrived)

    def end(self) -> None:
        if not self.closed:
            self.closed = True
            self.output.end()

    def drain(self) -> list[Item]:
        """Cancel the toxic's timers, and return the data that it has buffered but not forwarded."""
        return []

    def attribute(self, name: str) -> int:
        return self.toxic.attributes[name]


class Paced(Stage, ABC):
    """Base class of toxics that queue chunks of data and forward each at a computed time."""

    def __init__(self, toxic: Toxic, flow: Flow, output: Sink) -> None:
        super().__init__(toxic, flow, output)
        self.waiting: deque[Item] = deque()
        self.timer: asyncio.TimerHandle | None = None
        self.last_release = -math.inf

    @abstractmethod
    def due(self, data: bytes | None, arrived: float, now: float) -> float:
        """Return the time at which to forward the next queued chunk. Called once for each chunk."""

    def feed(self, data: bytes, arrived: float, /) -> None:
        if not self.closed:
            self.enqueue(data, arrived)

    def end(self) -> None:
        if not self.closed:
            self.enqueue(None, self.flow.loop.time())

    def enqueue(self, data: bytes | None, arrived: float) -> None:
        self.waiting.append((data, arrived))
        self.flow.held(len(data or b""))
        if len(self.waiting) == 1:
            self._advance()

    def _advance(self) -> None:
        self.timer = None
        while self.waiting:
            now = self.flow.loop.time()
            data, arrived = self.waiting[0]
            due = self.due(data, arrived, now)
            if due > now:
                if due < math.inf:
                    self.timer = self.flow.loop.call_at(due, self._release_head)
                return
            self._release()

    def _release_head(self) -> None:
        self._release()
        self._advance()

    def _release(self) -> None:
        data, arrived = self.waiting.popleft()
        now = self.flow.loop.time()
        self.last_release = now
        if data is None:
            self.closed = True
            self.output.end()
            return
        self.output.feed(data, max(arrived, now))
        self.flow.held(-len(data))

    def drain(self) -> list[Item]:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        items = list(self.waiting)
        self.waiting.clear()
        self.flow.held(-sum(len(data or b"") for data, _ in items))
        return items


class Latency(Paced):
    def due(self, data: bytes | None, arrived: float, now: float) -> float:
        if data is None:
            return now
        jitter = self.attribute("jitter")
        spread = self.flow.random.randrange(2 * jitter) - jitter if jitter > 0 else 0
        return arrived + (self.attribute("latency") + spread) / 1_000


class Bandwidth(Paced):
    """Limits the data rate. As in Toxiproxy, a rate of 0 blocks data without dropping it."""

    SLICE_MS = 100

    def enqueue(self, data: bytes | None, arrived: float) -> None:
        step = self.attribute("rate") * self.SLICE_MS
        if data is None or step <= 0 or len(data) <= step:
            super().enqueue(data, arrived)
            return
        for start in range(0, len(data), step):
            super().enqueue(data[start : start + step], arrived)

    def due(self, data: bytes | None, arrived: float, now: float) -> float:
        if data is None:
            return now
        rate = self.attribute("rate")
        if rate <= 0:
            return math.inf
        return max(arrived, self.last_release) + len(data) / rate / 1_000


class SlowClose(Paced):
    def due(self, data: bytes | None, arrived: float, now: float) -> float:
        return now if data is not None else arrived + self.attribute("delay") / 1_000


class Slicer(Paced):
    def enqueue(self, data: bytes | None, arrived: float) -> None:
        for part in [None] if data is None else self.sliced(data):
            super().enqueue(part, arrived)

    def sliced(self, data: bytes) -> list[bytes]:
        """Split data recursively until no part exceeds `average_size` plus `size_variation`
        bytes.
        """
        variation = max(self.attribute("size_variation"), 0)
        if len(data) <= max(self.attribute("average_size"), 1) + variation:
            return [data]
        middle = len(data) // 2
        if variation > 0:
            middle += self.flow.random.randrange(2 * variation) - variation
        middle = min(max(middle, 1), len(data) - 1)
        return self.sliced(data[:middle]) + self.sliced(data[middle:])

    def due(self, data: bytes | None, arrived: float, now: float) -> float:
        if data is None:
            return now
        return max(arrived, self.last_release + self.attribute("delay") / 1_000_000)


class Timed(Stage):
    """Base class of toxics that close the connection after a timeout."""

    timer: asyncio.TimerHandle | None = None

    def arm(self, delay_ms: int, then: Callable[[], None]) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self.timer = self.flow.loop.call_later(max(delay_ms, 0) / 1_000, then)

    def drain(self) -> list[Item]:
        if self.timer is not None:
            self.timer.cancel()
        return []


class Timeout(Timed):
    """Drops all data, and closes the connection after a timeout. With a timeout of 0, it stays
    open.
    """

    def __init__(self, toxic: Toxic, flow: Flow, output: Sink) -> None:
        super().__init__(toxic, flow, output)
        self.rearm()

    def rearm(self) -> None:
        if self.attribute("timeout") > 0:
            self.arm(self.attribute("timeout"), self.end)

    def feed(self, _data: bytes, _arrived: float, /) -> None:
        if not self.closed:
            self.rearm()  # like Toxiproxy, restart the timeout at each dropped chunk


class ResetPeer(Timed):
    """Resets the connection after a timeout.

    The timer starts when the first data or the end of the stream arrives.
    """

    armed = False

    def feed(self, _data: bytes, _arrived: float, /) -> None:
        self.end()

    def end(self) -> None:
        if not self.closed and not self.armed:
            self.armed = True
            self.arm(self.attribute("timeout"), self._reset)

    def _reset(self) -> None:
        self.closed = True
        self.flow.reset()


class LimitData(Stage):
    passed = 0

    def feed(self, data: bytes, arrived: float, /) -> None:
        if self.closed:
            return
        data = data[: max(self.attribute("bytes") - self.passed, 0)]
        if data:
            self.passed += len(data)
            self.output.feed(data, arrived)
        if self.passed >= self.attribute("bytes"):
            self.end()


STAGES: dict[str, type[Stage]] = {
    "latency": Latency,
    "bandwidth": Bandwidth,
    "slow_close": SlowClose,
    "timeout": Timeout,
    "reset_peer": ResetPeer,
    "slicer": Slicer,
    "limit_data": LimitData,
}


def make_stage(toxic: Toxic, flow: Flow, output: Sink) -> Stage:
    """Create the object that applies a toxic to one connection.

    The toxic is active with the probability `toxicity`. Otherwise the data passes through
    unchanged.
    """
    kind = STAGES[toxic.type] if flow.random.random() < toxic.toxicity else Stage
    return kind(toxic, flow, output)
