"""Responses that are too large to build or to serialize in one event loop iteration."""

import asyncio
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Final

from kvraft.api.common.errors import CallError
from kvraft.api.common.requests import ReadOptions
from kvraft.core.machine import StateMachine

LARGE_BYTES: Final = 256 << 10
"""A response that is expected to reach this size counts as large."""
SMALL_TURNS: Final = 2
"""Number of smaller incomplete responses that continue per event loop iteration."""
JOINED_BYTES: Final = 16 << 10
"""Adjacent parts of an encoded response are joined up to this size."""
_EXPECTED_BYTES: Final = attrgetter("expected_bytes")


class EncodedResponse:
    """A serialized protobuf message in parts, which need not be copied into one buffer."""

    __slots__ = ("parts", "size")

    def __init__(self, parts: Iterable[bytes] = ()) -> None:
        self.parts = list(parts)
        self.size = sum(map(len, self.parts))

    def add(self, data: bytes) -> None:
        """Append encoded fields."""
        parts = self.parts
        if parts and len(parts[-1]) + len(data) <= JOINED_BYTES:
            parts[-1] += data
        else:
            parts.append(data)
        self.size += len(data)

    def add_field(self, number: int, message: "EncodedResponse") -> None:
        """Append a nested message as the field with the given number, which must be below 16."""
        head, size = bytearray((number << 3 | 2,)), message.size
        while size >= 0x80:
            head.append(size & 0x7F | 0x80)
            size >>= 7
        head.append(size)
        self.add(bytes(head))
        for part in message.parts:
            self.add(part)

    def SerializeToString(self) -> bytes:
        return b"".join(self.parts)


class LongResponse(ABC):
    """A response that is built from the state in slices.

    The `write` function of a call returns this object instead of filling in the response message.
    """

    options: ReadOptions
    """After a write: the read that precedes the first slice."""
    built_bytes = 0
    """The memory that the incomplete response holds."""
    expected_bytes = 0
    """An estimate of the final size."""

    @abstractmethod
    def advance(self, machine: StateMachine) -> EncodedResponse | None:
        """Build the next slice, and return the response if it is complete."""

    @abstractmethod
    def failure(self, error: CallError) -> CallError:
        """Return the error with which the call fails if `error` has stopped the response."""


class Turns:
    """Lets a few of a node's long responses continue in each event loop iteration.

    Other calls and heartbeats thus wait for a few slices at most. Large responses are completed
    one after another, because growing all of them at once could exhaust the memory budget. The
    oldest goes first, and alongside it the smallest, which thus never waits for a huge response.
    """

    def __init__(self) -> None:
        self._small: OrderedDict[LongResponse, Callable[[], None]] = OrderedDict()
        self._large: dict[LongResponse, Callable[[], None] | None] = {}
        """The large responses, oldest first. None marks a response that is not waiting."""
        self._is_scheduled = False

    def wait(self, response: LongResponse, resume: Callable[[], None]) -> None:
        """Call `resume` once, when the response may build its next slice."""
        if response.expected_bytes < LARGE_BYTES:
            self._small[response] = resume
        else:
            self._large[response] = resume
        if not self._is_scheduled:
            self._schedule()

    def leave(self, response: LongResponse) -> None:
        """Forget a response whose call has ended."""
        self._small.pop(response, None)
        self._large.pop(response, None)

    def _schedule(self) -> None:
        self._is_scheduled = True
        asyncio.get_running_loop().call_soon(self._give_turns)

    def _give_turns(self) -> None:
        self._is_scheduled = False
        small, large = self._small, self._large
        resumed = [small.popitem(last=False)[1] for _ in range(min(len(small), SMALL_TURNS))]
        if waiting := [response for response, resume in large.items() if resume is not None]:
            for response in waiting[0], min(waiting, key=_EXPECTED_BYTES):
                if (resume := large[response]) is not None:
                    large[response] = None
                    resumed.append(resume)
        for each in resumed:
            each()
        if resumed:  # scheduled last, so that the resumed responses are waiting again by then
            self._schedule()
