"""Records which node serves each stream, and when that node has last sent a message.

A gRPC proxy routes each stream separately, so the streams of one connection can have different
nodes. The threads that read the streams write these records without a lock.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

from kvraft_client._policy.silence import POLL_S

GRACE_SHARE = 0.12
"""A heartbeat counts as missed when it is late by this part of its interval."""


@dataclass(slots=True)
class Pulse:
    """The signs of life of one node, on all streams of one connection."""

    node: str = ""
    term: int = 0
    heard_at: float = -inf
    interval_s: float = 0.0
    """The interval that the node has announced, or 0 if it sends no heartbeats."""

    @property
    def quiet_s(self) -> float:
        """The time for which the node may be quiet before the client asks for its status."""
        return self.interval_s * (1 + GRACE_SHARE) or POLL_S

    def is_beating(self, now: float) -> bool:
        """Return whether the node sends heartbeats, and has missed none."""
        return self.interval_s > 0 and now < self.heard_at + self.quiet_s


class Origin:
    """The node at the other end of one stream."""

    def __init__(self, pulses: dict[str, Pulse], now: Callable[[], float]) -> None:
        """`pulses` are the records of the stream's connection, by node name."""
        self._pulses, self._now = pulses, now
        self.opened_at = now()
        self.pulse = Pulse()
        """A record without a name, until a message names the node."""
        self.has_heartbeats = False
        self.is_read = True
        """False while the client reads no further, because the program has not asked for more."""

    def received(self, response: Any) -> bool:
        """Record a response of a watch or a lock request. Return whether it is only a heartbeat."""
        is_heartbeat: bool = response.HasField("heartbeat")
        if is_heartbeat:
            self._beat(response.heartbeat)
        elif response.HasField("header"):
            self._identify(response.header)
        self.pulse.heard_at, self.is_read = self._now(), is_heartbeat
        return is_heartbeat

    def received_replies(self, message: Any) -> None:
        """Record a message of a pipeline."""
        if message.HasField("heartbeat"):
            self._beat(message.heartbeat)
        elif not self.pulse.node:  # Nodes before release 0.9 name themselves only in responses.
            for reply in message.replies:
                if (kind := reply.WhichOneof("reply")) not in (None, "error"):
                    self._identify(getattr(reply, kind).header)
        self.pulse.heard_at = self._now()

    def _beat(self, heartbeat: Any) -> None:
        self._identify(heartbeat)
        self.pulse.interval_s, self.has_heartbeats = heartbeat.interval_ms / 1_000, True

    def _identify(self, sender: Any) -> None:
        if sender.node != self.pulse.node:
            self.pulse = self._pulses.setdefault(sender.node, Pulse(sender.node))
        self.pulse.term = sender.raft_term
