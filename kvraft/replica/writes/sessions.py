"""The sessions from which a node takes request IDs, for clients that send none of their own."""

from collections.abc import Callable
from math import inf
from typing import Protocol

from kvraft.core.format.commands import Command, SessionOpen, SessionRequestId
from kvraft.core.format.results import SessionResult
from kvraft.core.tables.deduplication import FIRST_SEQUENCE
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Done, RequestFailure

OPEN_S = 5.0
"""Deadline for opening a session."""
SUSPENSION_S = 1.0
"""Time for which no request ID is issued after the cluster had no room for a session or result."""


class Submitter(Protocol):
    """The part of the replica that submits single attempts."""

    store: StoreView

    def now(self) -> float: ...

    def submit(
        self, command: Command, deadline: float, done: Done, connection: str = ""
    ) -> None: ...

    def follow_up(
        self, command: Command, deadline: float, done: Done, connection: str = ""
    ) -> None:
        """Submit a command that completes an earlier request. A shutdown does not reject it."""


class _Session:
    __slots__ = ("first_unacked", "next_sequence", "number", "pending", "polled", "window")

    def __init__(self, number: int, window: int, now: float) -> None:
        self.number, self.window = number, window
        self.first_unacked = self.next_sequence = FIRST_SEQUENCE
        self.pending: dict[int, None] = {}
        """The sequence numbers that have been issued and not released."""
        self.polled = (FIRST_SEQUENCE, now)
        """The session's next sequence number, and the time, when a poll last found it in use."""


_NO_SESSION = _Session(0, 0, -inf)


class SessionPool:
    """Issues request IDs. Sessions are opened on demand.

    A session accepts only `session_window` IDs beyond its oldest unfinished write. When a burst or
    one slow write has used them up, the pool continues with another session.
    """

    def __init__(
        self,
        node: Submitter,
        limits: ReplicaLimits,
        on_opened: Callable[[RequestFailure | None], None],
    ) -> None:
        """`on_opened` is called after each attempt to open a session, with its error or None."""
        self._node, self._limits, self._on_opened = node, limits, on_opened
        self._sessions: dict[int, _Session] = {}
        self._current = _NO_SESSION
        self._is_opening = False
        self._suspended_until = -inf

    def __len__(self) -> int:
        return len(self._sessions)

    def issue(self) -> SessionRequestId | None:
        """Return a new request ID, which must be released later; None if no session has room."""
        session = self._current
        if session.next_sequence - session.first_unacked >= session.window:
            session = self._current = self._find_room()
            if session is _NO_SESSION:
                return None
        sequence = session.next_sequence
        session.next_sequence = sequence + 1
        session.pending[sequence] = None
        return SessionRequestId(session.number, sequence, session.first_unacked)

    def release(self, identity: SessionRequestId) -> None:
        """Mark a request ID as finished, so that the session's next write acknowledges it.

        The cluster then drops the ID's stored result, and rejects a late write with that ID.
        """
        if identity.session_id not in self._sessions:
            return
        session = self._sessions[identity.session_id]
        pending, first, end = session.pending, session.first_unacked, session.next_sequence
        del pending[identity.sequence]
        while first < end and first not in pending:
            first += 1
        session.first_unacked = first

    def open(self) -> None:
        """Start to open another session, unless that is in progress or the pool is full."""
        if not self._is_opening and len(self._sessions) < self._limits.node_sessions:
            self._is_opening = True
            command = self._node.store.access.as_node(SessionOpen())
            self._node.follow_up(command, self._node.now() + OPEN_S, self._opened)

    def forget(self, session_id: int) -> None:
        """Stop using a session that has been closed or has expired."""
        self._sessions.pop(session_id, None)
        self._current = _NO_SESSION

    def suspend(self) -> None:
        """Issue no request IDs for a while, because the table of sessions or results is full."""
        self._suspended_until, self._current = self._node.now() + SUSPENSION_S, _NO_SESSION

    @property
    def is_suspended(self) -> bool:
        return self._node.now() < self._suspended_until

    def take_idle(self, now: float, idle_s: float) -> list[int]:
        """Remove the sessions that were unused for `idle_s`. The caller must close them."""
        idle = []
        for session in tuple(self._sessions.values()):
            if session.pending or session.polled[0] != session.next_sequence:
                session.polled = (session.next_sequence, now)
            if not session.pending and now - session.polled[1] >= idle_s:
                self.forget(session.number)
                idle.append(session.number)
        return idle

    def _find_room(self) -> _Session:
        if not self.is_suspended:
            for session in self._sessions.values():
                if session.next_sequence - session.first_unacked < session.window:
                    return session
        return _NO_SESSION

    def _opened(self, outcome: Answer | RequestFailure) -> None:
        self._is_opening = False
        if isinstance(outcome, RequestFailure):
            self._on_opened(outcome)
            return
        if isinstance(outcome.result, SessionResult):
            number, window = outcome.result.session_id, self._node.store.limits.session_window
            self._sessions[number] = _Session(number, window, self._node.now())
        else:
            self.suspend()
        self._on_opened(None)
