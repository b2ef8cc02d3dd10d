"""The state that all peer connections of a node share: settings, counters, logs and an outbox."""

import asyncio
import ssl
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Protocol

from kvraft.consensus.interface import (
    EventSink,
    LinkListener,
)
from kvraft.consensus.settings import Flow, Timing

COUNTERS = (
    "dials",
    "dial_failures",
    "hellos_refused",
    "inbound_accepted",
    "inbound_replaced",
    "handshakes_timed_out",
    "handshakes_evicted",
    "handshakes_failed",
    "malformed_frames",
    "control_overflows",
    "messages_sent",
    "messages_received",
    "bytes_sent",
    "bytes_received",
)


class EventLimiter:
    """Rate-limits log lines: at most one line per subject in each `repeat_ms` interval."""

    def __init__(self, event: EventSink, now: Callable[[], float], repeat_ms: int) -> None:
        self._event = event
        self._now = now
        self._repeat_s = repeat_ms / 1_000
        # For each subject: the time of its last log line, and the number of lines suppressed since.
        self._logged: dict[str, tuple[float, int]] = {}

    def say(self, subject: str, text: str, *, warning: bool = False) -> None:
        """Log a line, rate-limited per `subject`. Subjects are never freed, so use a fixed set."""
        now = self._now()
        last, left_out = self._logged.get(subject, (-self._repeat_s, 0))
        if now - last < self._repeat_s:
            self._logged[subject] = (last, left_out + 1)
            return
        self._logged[subject] = (now, 0)
        more = f" ({left_out} similar lines suppressed)" if left_out else ""
        self._event(text + more, warning=warning)


class Outbox:
    """Defers socket writes until the work that queued the messages has finished."""

    def __init__(self) -> None:
        self._flushes: list[Callable[[], None]] = []
        self._is_corked = False

    def add(self, flush: Callable[[], None]) -> None:
        """Defer a socket write until `corked` returns, or until the next loop iteration."""
        if not (self._is_corked or self._flushes):
            asyncio.get_running_loop().call_soon(self._flush)
        self._flushes.append(flush)

    def corked[T](self, work: Callable[[T], None], argument: T) -> None:
        """Call `work`, then immediately write the messages that it queued to their sockets."""
        was_corked, self._is_corked = self._is_corked, True
        try:
            work(argument)
        finally:
            self._is_corked = was_corked
            if self._flushes and not was_corked:
                self._flush()

    def _flush(self) -> None:
        flushes, self._flushes = self._flushes, []
        for flush in flushes:
            flush()


class TlsContexts(Protocol):
    """The TLS contexts for new connections; they change when certificates are reloaded."""

    @property
    def server(self) -> ssl.SSLContext:
        """The TLS context for inbound connections."""

    @property
    def client(self) -> ssl.SSLContext:
        """The TLS context for outbound connections."""


@dataclass(frozen=True, slots=True)
class Plane:
    """The settings, counters and log that all peer connections of a node share."""

    consensus: LinkListener
    peers: Collection[str]
    """The names of the peers that this node currently dials."""
    timing: Timing
    flow: Flow
    events: EventLimiter
    outbox: Outbox
    boot_seen: Callable[[str, int], None]
    """Called after each handshake with the peer's name and its boot ID, which reveals restarts."""
    tls: TlsContexts | None
    tls_optional: bool
    """Whether peers may also connect without TLS, while a cluster turns TLS on or off."""
    counters: dict[str, int] = field(default_factory=lambda: dict.fromkeys(COUNTERS, 0))

    def malformed(self, peer: str, error: Exception) -> None:
        """Count and log a protocol violation by a peer."""
        self.counters["malformed_frames"] += 1
        self.events.say("malformed", f"closed a connection with {peer}: {error}")
