"""Responses that are too large to build or to serialize in one event loop iteration."""

import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from math import inf
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions
from kvraft.api.execution.gateway import GetState
from kvraft.core.view import StoreView
from kvraft.scheduling.scheduler import Priority, Scheduler

LARGE_BYTES: Final = 256 << 10
"""A response that is expected to reach this size counts as large."""
FIRST_STEPS: Final = 8
"""Maximum number of steps in a response's first time slice, which runs at the caller's priority."""
PATIENCE: Final = 16
"""Number of event loop iterations for which a large response keeps its queue position if its owner
does not ask for the next slice. A client that stops reading thus does not block other clients.
"""
JOINED_BYTES: Final = 16 << 10
"""Adjacent parts of an encoded response are joined up to this size."""
_EXPECTED_BYTES: Final = attrgetter("expected_bytes")


class Deferred(NamedTuple):
    """Fields for which the memory budget has no room, and which are encoded as the client reads."""

    size: int
    pieces: Iterator[bytes]
    """Yields `size` bytes in total, in steps of bounded work. It can raise CallError."""


class EncodedResponse:
    """A serialized protobuf message in parts, which need not be copied into one buffer."""

    __slots__ = ("deferred", "parts", "size")

    def __init__(self, parts: Iterable[bytes] = ()) -> None:
        self.parts = list(parts)
        self.size = sum(map(len, self.parts))
        self.deferred: dict[int, Deferred] = {}
        """Deferred fields, by the index of the part that they precede."""

    def defer(self, fields: Deferred) -> None:
        """Append fields that are encoded later. Only `pieces` can then produce the message."""
        self.deferred[len(self.parts)] = fields
        self.parts.append(b"")
        self.size += fields.size

    def pieces(self) -> Iterator[bytes]:
        """Yield the whole message, including its deferred fields."""
        for number, part in enumerate(self.parts):
            if number in self.deferred:
                yield from self.deferred[number].pieces
            yield part

    def add(self, data: bytes) -> None:
        """Append encoded fields."""
        parts = self.parts
        if parts and len(parts[-1]) + len(data) <= JOINED_BYTES:
            parts[-1] += data
        else:
            parts.append(data)
        self.size += len(data)

    def add_field(self, number: int, message: EncodedResponse) -> None:
        """Append a nested message as the field with the given number, which must be below 16."""
        head, size = bytearray((number << 3 | 2,)), message.size
        while size >= 0x80:
            head.append(size & 0x7F | 0x80)
            size >>= 7
        head.append(size)
        self.add(bytes(head))
        for index, part in enumerate(message.parts):
            if index in message.deferred:
                self.defer(message.deferred[index])
            self.add(part)

    def SerializeToString(self) -> bytes:
        assert not self.deferred, "only an owner that has set `may_defer` gets deferred fields"
        return b"".join(self.parts)


@dataclass(slots=True)
class Workspace:
    """The state that a long response is built from, and the memory that the response uses."""

    get_state: GetState
    """Returns the current state after checking the caller's permissions again. Otherwise they are
    checked only before each time slice.
    """
    store: StoreView
    """The state, which can change whenever the generator yields."""
    limits: ServiceLimits
    response_bytes: int = 0
    other_bytes: int = 0
    """Memory in addition to the response itself, such as keys that are being sorted."""
    expected_bytes: int = 0
    """An estimate of the final size."""
    may_defer: bool = False
    """Whether the frontend can send `Deferred` fields."""
    lacks_memory: Callable[[], bool] = bool
    """Returns whether a large response should be deferred even if it is within the size limit."""
    deferred_bytes: int = 0


Building = Generator[Any, None, Any]
"""Builds and returns a response. It yields None after each step of bounded work, and the state can
change at that point. The generator of a stream also yields each message but the last.
"""


class LongResponse:
    """Builds a response by running a generator in time slices. The first slice runs at once, and
    the scheduler runs the others.
    """

    def __init__(
        self,
        build: Callable[[Workspace], Building],
        limits: ServiceLimits,
        options: ReadOptions = LINEARIZABLE,
    ) -> None:
        """For the response to a write, `options` configure the read that waits until this node has
        applied the write.
        """
        self._build, self._limits, self.options = build, limits, options
        self.built_bytes = 0
        """The memory that the incomplete response holds."""
        self.expected_bytes = 0
        self.is_complete = False
        self.is_held_back: Callable[[], bool] = bool
        """A callback that returns whether the client is behind in reading responses. While it
        returns True, a queued slice is skipped.
        """
        self._source: tuple[GetState, SliceQueue, Callable[[], None]] | None = None
        self._running: tuple[Workspace, Building] | None = None
        self._result: Any = None
        """A message or an exception that has not been taken yet."""

    @property
    def is_large(self) -> bool:
        return self.expected_bytes >= LARGE_BYTES

    def allow_deferring(self, lacks_memory: Callable[[], bool]) -> None:
        """Declare, after the first slice, that the owner can send `Deferred` fields."""
        if self._running is not None:
            space = self._running[0]
            space.may_defer, space.lacks_memory = True, lacks_memory

    def begin(self, get_state: GetState, queue: SliceQueue, on_slice: Callable[[], None]) -> None:
        """Prepare the response, so that `take` can build its first slice. `on_slice` is called
        after each later slice.
        """
        self._source = get_state, queue, on_slice

    def take(self) -> Any:
        """Return the next message, or queue one more slice and return None.

        A response thus grows only while its owner asks for it.
        """
        if self._source is None:
            return None
        get_state, queue, _ = self._source
        if self._running is None:
            space = Workspace(get_state, get_state(), self._limits)
            self._running = space, self._build(space)
            self._advance(queue.scheduler, FIRST_STEPS)
        result, self._result = self._result, None
        if isinstance(result, Exception):
            raise result
        if result is None:
            queue.add(self)
        return result

    def build_slice(self) -> None:
        assert self._source is not None, "only a response that has begun is queued"
        assert self._running is not None
        get_state, queue, on_slice = self._source
        try:
            if not self.is_held_back():
                get_state()
                self._advance(queue.scheduler, sys.maxsize)
        except Exception as error:  # noqa: BLE001 - fail this call, not the node
            self._result = error
        on_slice()

    def _advance(self, scheduler: Scheduler, steps: int) -> None:
        assert self._running is not None
        space, building = self._running
        enough = space.response_bytes + LARGE_BYTES
        # A response that turns out to be large must wait in the queue before it grows.
        large = inf if self.is_large else LARGE_BYTES
        try:
            for _ in range(steps):
                self._result = next(building)
                if self._result is not None or space.response_bytes >= enough:
                    break
                if space.expected_bytes >= large or scheduler.should_yield():
                    break
        except StopIteration as end:
            self._result, self.is_complete = end.value, True
        self.built_bytes = space.response_bytes + space.other_bytes
        self.expected_bytes = max(self.expected_bytes, space.expected_bytes, self.built_bytes)

    def close(self) -> None:
        """Stop building the response, and free its memory."""
        if self._source is not None:
            self._source[1].remove(self)
        self._source = self._running = self._result = None


class SliceQueue:
    """Passes the slices of a node's long responses to the scheduler.

    Large responses are completed one after another, because growing all of them at once could
    exhaust the memory budget. Slices alternate between the oldest and the smallest large response,
    so that the smallest never waits for a huge one to finish.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self._waiting: set[LongResponse] = set()
        self._large: dict[LongResponse, int] = {}
        """The large responses, oldest first, with the round until which each keeps its place."""
        self._round = 0
        self._is_scheduled = False

    def add(self, response: LongResponse) -> None:
        """Schedule the next slice of a response."""
        self._waiting.add(response)
        if not response.is_large:
            self.scheduler.soon(Priority.BULK, partial(self._build, response))
            return
        self._large.setdefault(response, 0)
        if not self._is_scheduled:
            self._is_scheduled = True
            self.scheduler.soon(Priority.BULK, self._build_large)

    def remove(self, response: LongResponse) -> None:
        self._waiting.discard(response)
        self._large.pop(response, None)

    def _build(self, response: LongResponse) -> None:
        if response in self._waiting:
            self._waiting.remove(response)
            response.build_slice()

    def _build_large(self) -> None:
        self._round += 1
        large, waiting = self._large, self._waiting
        self._is_scheduled = not waiting.isdisjoint(large)
        if not self._is_scheduled:
            return
        self.scheduler.soon(Priority.BULK, self._build_large)
        active = [each for each, until in large.items() if each in waiting or until >= self._round]
        response = active[0] if self._round % 2 else min(active, key=_EXPECTED_BYTES)
        if response in waiting:
            large[response] = 0 if response.is_held_back() else self._round + PATIENCE
            self._build(response)
