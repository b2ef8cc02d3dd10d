"""Detects `--on` commands that had no effect, from the status polls of an external cluster.

A command is refuted only by a node's own response, so an unreachable node refutes nothing.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf

from kvraft_chaos.cluster.observer import TIMEOUT_SECONDS, NodeError, NodeStatus
from kvraft_chaos.cluster.topology import peer_link

GRACE_SECONDS = TIMEOUT_SECONDS + 0.1
"""Time after a command in which a node that answers its polls may still handle older messages."""
REPORT_SECONDS = 1.2
"""Time in which connected nodes hear from each other, because they send a report every second."""
PATIENCE_SECONDS = 3.0
"""Maximum wait for the polls that show the effect of a command which has only just ended."""


@dataclass(slots=True)
class _Command:
    node: str
    peer: str
    ended_s: float = inf
    is_refuted: bool = False
    has_exited: bool = False
    """Whether the node has closed its connection. Any later response is from a new process."""
    is_observed: bool = False
    steady_s: float = inf
    """The time since which the node has answered every poll, in one term and role, with the age of
    its contact with the peer. An earlier contact proves nothing: a resumed node reads old messages,
    and a new process or a new leader starts that age at 0.
    """
    role: tuple[int, bool] | None = None

    def on_poll(self, asked_s: float, answered_s: float, answer: NodeStatus | NodeError) -> None:
        since_s = self.ended_s + GRACE_SECONDS
        self.is_observed = asked_s > since_s + (REPORT_SECONDS if self.peer else 0)
        previous, self.role = self.role, None
        if isinstance(answer, NodeError):
            self.has_exited |= not self.peer and answer.failure.code == "UNAVAILABLE"
        elif not self.peer:
            self.is_refuted |= asked_s > since_s and not self.has_exited
        elif (age_ms := answer.contact_ages_ms.get(self.peer)) is not None:
            self.role = answer.term, answer.leads
            if self.role != previous:
                self.steady_s = answered_s
            contact_s = asked_s - age_ms / 1_000
            self.is_refuted |= contact_s > max(since_s, self.steady_s + GRACE_SECONDS)


class CommandEffects:
    """Follows each `kill`, `pause` and `cut` until it is undone. Thread-safe.

    The subject of a command is the name of its node or, for a cut, of its link.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s, self._polled = now_s, threading.Condition()
        self._commands: dict[tuple[str, str], _Command] = {}

    @contextmanager
    def following(self, action: str, node: str, peer: str = "") -> Iterator[None]:
        """Follow the command that the block runs, even if that command fails."""
        with self._polled:
            command = self._commands[action, subject_of(node, peer)] = _Command(node, peer)
        try:
            yield
        finally:
            command.ended_s = self._now_s()

    def forget(self, action: str, subject: str) -> None:
        with self._polled:
            self._commands.pop((action, subject), None)

    def on_poll(self, node: str, asked_s: float, answer: NodeStatus | NodeError) -> None:
        """Evaluate a node's answer to a status request that was sent at the time `asked_s`."""
        with self._polled:
            for command in self._commands.values():
                if command.node == node:
                    command.on_poll(asked_s, self._now_s(), answer)
            self._polled.notify_all()

    def missing(self, action: str, subject: str) -> str | None:
        """Describe how the last such command missed its effect, or return None."""
        with self._polled:
            if (command := self._commands.get((action, subject))) is None:
                return None
            self._polled.wait_for(
                lambda: command.is_observed or command.has_exited, PATIENCE_SECONDS
            )
        if not command.is_refuted or (action == "kill" and command.has_exited):
            return None
        seen = f"receiving messages from {command.peer}" if command.peer else "responding"
        return f"--on {action} had no effect: {command.node} kept {seen}"


def subject_of(node: str, peer: str) -> str:
    return peer_link(peer, node) if peer else node
