"""Detects a dead client, and ends a connection without losing the outcome of a call."""

import asyncio
from collections.abc import Callable
from typing import Final

from kvraft import platforms
from kvraft.api.common.buffers import STALL_S
from kvraft.api.common.limits import ServiceLimits
from kvraft.frontends.grpc.nghttp2.output import PROBE, Output

ROUND_TRIP_S: Final = 0.25
"""Time that a client gets to react to a GOAWAY frame."""
RETIRE_S: Final = 5.0
"""Time that calls get to finish on a connection that has to be replaced."""
_LEAVING: Final = b"shutdown"


class Lifetime:
    """The pings, timers and GOAWAY frames of one connection."""

    def __init__(self, output: Output, limits: ServiceLimits) -> None:
        self._output, self._transport, self._limits = output, output.transport, limits
        self._loop = asyncio.get_running_loop()
        self._connected_at = self.contact_at = self._loop.time()
        self.pinged_at: float | None = None
        """When the node sent a ping, if it has not heard from the client since."""
        self.last_stream_id = 0
        self.is_established = self._is_leaving = self.is_refusing = False
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def on_input_ended(self) -> None:
        """Close the socket soon, because the client has closed its side."""
        self._after(ROUND_TRIP_S, self._transport.close)

    def on_finished(self) -> None:
        """Close the socket after the last frame of a GOAWAY exchange."""
        self._transport.resume_reading()
        self._after(ROUND_TRIP_S, self._close_when_received)

    def on_lost(self) -> None:
        while self._timers:
            self._timers.popitem()[1].cancel()

    def on_pong(self, data: bytes) -> None:
        budget = self._output.budget
        if self._is_leaving and data == _LEAVING:
            self._refuse_new_streams()
        elif data == PROBE and budget.used < budget.limit // 2:
            self._output.note_stalled()
        elif data == PROBE:  # the responses of a client that is merely slow must not pile up
            self._after(STALL_S, self._output.note_stalled)

    def check(self, now: float, *, has_input: bool) -> None:
        """Ping a silent client, and disconnect a dead one. `has_input` says whether input from the
        client waits to be parsed.
        """
        limits = self._limits
        if not self.is_established:
            if now - self._connected_at > limits.handshake_ms / 1000 and not has_input:
                self._output.abort()
        elif self.pinged_at is not None:
            if self._is_dead(1000 * (now - self.pinged_at)):
                self._output.abort()
        elif now - self.contact_at > limits.keepalive_ms / 1000 and not has_input:
            self.pinged_at = now
            self._output.engine.ping()
            self._output.flush_soon()

    def _is_dead(self, silent_ms: float) -> bool:
        """Return whether a client that has been silent for `silent_ms` counts as dead. etcd and
        HTTP clients get more time, unless the connection has a call of kvraft's own API, which may
        be waiting for a lock.
        """
        limits = self._limits
        if silent_ms <= limits.keepalive_timeout_ms:
            return False
        output = self._output
        has_own_call = any(it.call and it.rules is output.rules for it in output.streams.values())
        return has_own_call or not output.caller.may_pause or silent_ms > limits.etcd_pause_ms

    def leave(self) -> None:
        """Ask the client to use a new connection, and close this one when its calls have ended."""
        if not self.is_established:
            self._output.abort()
        elif not self._is_leaving:
            self._is_leaving = True
            self._output.engine.announce_shutdown()
            self._output.send()  # otherwise the ping would overtake the announcement
            self._output.engine.ping(_LEAVING)
            self._output.flush_soon()
            self._after(ROUND_TRIP_S, self._refuse_new_streams)

    def _refuse_new_streams(self) -> None:
        if not self.is_refusing:
            self.is_refusing = True
            self._output.engine.refuse_streams_after(self.last_stream_id)
            self._output.flush_soon()

    def retire(self) -> None:
        """Like `leave`, but close the connection after a grace period even if calls remain."""
        if self.close not in self._timers:
            self._after(RETIRE_S, self.close)
            self.leave()

    def close(self) -> None:
        """Close the connection now, after telling the client which calls were never started."""
        self._refuse_new_streams()
        self._output.send()
        self._output.abort()

    def _close_when_received(self) -> None:
        """Close the socket once the client has received the last responses. After an earlier close,
        further input from the client would cause those responses to be discarded.
        """
        if self._transport.is_closing():
            return
        sock = self._transport.get_extra_info("socket")
        if self._output.is_full or platforms.has_unacknowledged_data(sock):
            self._after(ROUND_TRIP_S, self._close_when_received)
        else:
            self._transport.close()

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        if action in self._timers:
            self._timers[action].cancel()
        self._timers[action] = self._loop.call_later(seconds, action)
