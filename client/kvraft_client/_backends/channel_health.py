"""Detects that a gRPC channel has been failing for long enough to be replaced."""

from collections.abc import Callable

import grpc

RENEW_S = 1.0
"""Seconds of continuous failure after which a channel is replaced. The host may have a new IP
address: gRPC waits at least 30 s before it resolves a name again, but a new channel resolves it
immediately.
"""


class ChannelHealth:
    """Tracks whether one gRPC channel is working, based on the results of its calls."""

    def __init__(self, now: Callable[[], float]) -> None:
        """`now` is a function that returns the time in seconds."""
        self._now = now
        self._lost_at: float | None = None
        self.is_working = False
        """Whether a response has arrived, and the connection has not failed since."""

    def on_response(self) -> None:
        """Record that a response was received."""
        self._lost_at, self.is_working = None, True

    def failed(self, error: grpc.RpcError) -> None:
        """Record a failed call. Only errors that gRPC itself reports as UNAVAILABLE count as
        connection failures.
        """
        if error.code() is grpc.StatusCode.UNAVAILABLE and not error.trailing_metadata():
            self._lost()

    def stream_ended(self, error: grpc.RpcError) -> None:
        """Record a closed gRPC stream as a connection failure, unless its status is
        UNIMPLEMENTED.
        """
        if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
            self._lost()

    def _lost(self) -> None:
        self.is_working = False
        if self._lost_at is None:
            self._lost_at = self._now()

    @property
    def is_failing(self) -> bool:
        """Whether the connection has failed, and no response has arrived since."""
        return self._lost_at is not None

    @property
    def is_lost(self) -> bool:
        """Whether the channel has been failing for `RENEW_S` seconds and should be replaced."""
        return self._lost_at is not None and self._now() - self._lost_at >= RENEW_S
