"""Delays the error of a call whose client may be about to send a message.

If a write of grpcio's asyncio client coincides with the end of its stream, the client replaces the
status by INTERNAL. The caller then cannot know that its request was not applied.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from kvraft.api.common.errors import Status
from kvraft.frontends.grpc.nghttp2.stream import Stream

SILENCE_S: Final = 0.01
"""A client that has sent messages, and then none for this long, is waiting for a response."""
LONGEST_S: Final = 0.05
"""Longest delay of an error. A client gets this much time for its first message."""


class PendingError:
    """Discards a call's further messages, and sends its error once the client has fallen silent."""

    __slots__ = ("_latest", "_loop", "_status", "_stream", "_timer")

    def __init__(self, stream: Stream, status: Status, wait_s: float) -> None:
        self._stream, self._status = stream, status
        self._loop = loop = asyncio.get_running_loop()
        self._latest = loop.time() + LONGEST_S
        self._timer = loop.call_later(wait_s, stream.end, status)

    def on_messages(self, messages: Sequence[bytes]) -> None:
        del messages
        self._timer.cancel()
        when = min(self._loop.time() + SILENCE_S, self._latest)
        self._timer = self._loop.call_at(when, self._stream.end, self._status)

    def on_request_end(self) -> None:
        self._stream.end(self._status)

    def on_unreadable(self, status: Status) -> None:
        """Keep the earlier error."""

    def respond(self) -> None:
        raise AssertionError("a failed call has no response")

    read_bytes = respond

    def eviction_status(self, error: object) -> Status:
        del error
        return self._status

    def close(self) -> None:
        self._timer.cancel()


def fail_when_silent(stream: Stream, status: Status, *, has_sent: bool = False) -> None:
    """Stop a stream's call, and end the stream with `status` when the client is not writing.

    `has_sent` says whether the client has already sent a message.
    """
    deadline, now = stream.deadline, asyncio.get_running_loop().time()
    is_urgent = deadline is not None and deadline < now + 2 * LONGEST_S
    if stream.has_ended or stream.is_request_complete or is_urgent:
        stream.end(status)
        return
    if stream.call is not None:
        stream.call.close()
    stream.call = PendingError(stream, status, SILENCE_S if has_sent else LONGEST_S)
    stream.resume()
