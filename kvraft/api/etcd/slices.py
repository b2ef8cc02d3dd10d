"""Runs the generators that build etcd's long responses, a few milliseconds at a time."""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import Final

from kvraft.api.common.errors import CallError, Status, StatusCode, status_error
from kvraft.api.common.requests import ReadOptions
from kvraft.api.execution.long_responses import LARGE_BYTES, EncodedResponse, LongResponse
from kvraft.core.commands import Outcome, Reason
from kvraft.core.machine import StateMachine

FIRST_SLICE_S: Final = 0.0003
"""Duration of a response's first slice. It is short, because many calls can start at once."""
SLICE_S: Final = 0.002


class HistoryLostError(CallError):
    """The node has trimmed the history that a response still needs."""

    def __init__(self) -> None:
        text = "the history no longer holds the revision that is being read"
        super().__init__(Reason.COMPACTED, Outcome.NOT_APPLIED, text)


@dataclass(slots=True)
class Workspace:
    """The state that a response is built from, and the memory that the response uses so far."""

    machine: StateMachine
    """A snapshot can replace the state machine during any pause."""
    max_bytes: int
    encoded_bytes: int = 0
    sorted_rows: int = 0
    expected_bytes: int = 0

    def too_large(self) -> CallError:
        """Return the error for a response that exceeds `max_bytes`."""
        text = (
            f"kvraft: the response is larger than this node's limit of {self.max_bytes} bytes; "
            "set a limit in the request, and read the range in pages"
        )
        status = Status(StatusCode.RESOURCE_EXHAUSTED, text)
        return status_error(status, Reason.TOO_LARGE)


SORTED_ROW_BYTES: Final = 64
"""Memory for sorting a key, which is also an upper bound for the encoding of its metadata."""
Building = Generator[None, None, EncodedResponse]
"""Builds a message, and can be paused at each `yield`. The state may change during a pause."""


class SlicedResponse(LongResponse):
    """The response to a read. The read starts again if the history no longer covers it."""

    def __init__(self, build: Callable[[Workspace], Building], max_bytes: int) -> None:
        self._build, self._max_bytes = build, max_bytes
        self._running: tuple[Workspace, Building] | None = None

    def advance(self, machine: StateMachine) -> EncodedResponse | None:
        until = monotonic() + (SLICE_S if self._running else FIRST_SLICE_S)
        if self._running is None:
            space = Workspace(machine, self._max_bytes)
            self._running = space, self._build(space)
        space, building = self._running
        space.machine, enough = machine, space.encoded_bytes + LARGE_BYTES
        # A response that turns out to be large must wait for its turn before it grows.
        large = LARGE_BYTES if self.expected_bytes < LARGE_BYTES else inf
        try:
            next(building)
            while space.encoded_bytes < enough and space.expected_bytes < large:
                if monotonic() >= until:
                    break
                next(building)
        except StopIteration as end:
            response: EncodedResponse = end.value
            return response
        except HistoryLostError as error:
            self._on_history_lost(error)
        else:
            self.built_bytes = space.encoded_bytes + space.sorted_rows * SORTED_ROW_BYTES
            self.expected_bytes = max(self.expected_bytes, space.expected_bytes, self.built_bytes)
        return None

    def _on_history_lost(self, error: HistoryLostError) -> None:
        del error
        self._running, self.built_bytes = None, 0

    def failure(self, error: CallError) -> CallError:
        return error


class ResponseAfterWrite(SlicedResponse):
    """The response to an applied write, which is completed from the history."""

    def __init__(
        self, build: Callable[[Workspace], Building], max_bytes: int, options: ReadOptions
    ) -> None:
        """`options` are those of the read that waits until this node has applied the write."""
        super().__init__(build, max_bytes)
        self.options = options

    def _on_history_lost(self, error: HistoryLostError) -> None:
        raise error

    def failure(self, error: CallError) -> CallError:
        """Report an unknown outcome: any other error would say that the write had no effect."""
        text = f"the write was applied, but its response could not be built: {error.message}"
        return CallError(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text)
