"""Request IDs, by which the store recognises a retried mutation."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class SessionIdentity:
    """A request ID that the client generated from its session. Pass it to `kv.outcome`.

    Attributes:
        session_id: The ID of the session.
        sequence: The number of the mutation within the session, starting at 1.
        has_orelse: Whether the mutation is a transaction with `orelse` operations, or None if that
            is unknown. A shortened result does not show whether such operations ran.
    """

    session_id: int
    sequence: int
    has_orelse: bool | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class KeyIdentity:
    """A request ID that consists of an idempotency key. Pass it to `kv.outcome`.

    Attributes:
        key: The idempotency key. The store remembers it for ten minutes after the mutation.
        sent_at: The value of `time.time()` before the first attempt with this key, on the machine
            that sent it. Without this time, `kv.outcome` never returns `NeverApplied`.
        sent_clock: The sending client's `clock` at the same moment, if it is known. That clock
            stays right when the time of day is set back.
        has_orelse: Whether the mutation is a transaction with `orelse` operations, or None if that
            is unknown. A shortened result does not show whether such operations ran.
    """

    key: bytes
    sent_at: float | None = field(default=None, compare=False)
    sent_clock: float | None = field(default=None, compare=False, repr=False)
    has_orelse: bool | None = field(default=None, compare=False, repr=False)


Identity = SessionIdentity | KeyIdentity

KEY_KEPT_S = 594.0
"""The time for which the store certainly keeps an idempotency key: the lowest `key_retention_ms`,
less 1 % for the drift between clocks.
"""
UNRESOLVED_KEYS_MAX = 10_000
"""Maximum number of idempotency keys with an unknown outcome whose first attempt a client
remembers. The oldest key is dropped first.
"""


def would_be_kept(identity: Identity, wall_time: float, clock: float) -> bool:
    """Return whether the store would still have a request's result if it had executed the request.

    The store itself reports that a session has expired, but it cannot tell a forgotten idempotency
    key from a new one.
    """
    if isinstance(identity, SessionIdentity):
        return True
    if identity.sent_at is None or not 0 <= wall_time - identity.sent_at < KEY_KEPT_S:
        return False
    return identity.sent_clock is None or 0 <= clock - identity.sent_clock < KEY_KEPT_S


# -- Assigning request IDs. The client opens a session whenever `take` returns None


REOPENINGS = 3
"""Maximum number of times that one call opens a new session because the previous session has
expired.
"""
KEPT_MAX = 64
"""Maximum number of old sessions that the client keeps because they contain mutations with an
unknown outcome. The oldest session is dropped first.
"""

ACKS_A_WINDOW = 32
"""Number of batches in which the client acknowledges one window of results. The window is the
number of unacknowledged mutations that a session may have, and an acknowledgement lets the store
discard the stored results.

Discarding costs work on every node, so concurrent calls acknowledge their results in batches. With
sequential calls, each request acknowledges the previous result.
"""


@dataclass(slots=True)
class Ticket:
    """The session fields of a mutation: its request ID, and `first_unacked`. The store may discard
    the results of all mutations with a sequence number below `first_unacked`.
    """

    session_id: int
    sequence: int
    first_unacked: int

    @property
    def identity(self) -> SessionIdentity:
        """The request ID, which consists of the session ID and the sequence number."""
        return SessionIdentity(self.session_id, self.sequence)


class SessionWindow:
    """Tracks the sequence numbers of one session that are in flight or have an unknown outcome."""

    def __init__(self, session_id: int, window: int) -> None:
        """Track a session that allows `window` unacknowledged sequence numbers at a time."""
        self.session_id = session_id
        self._window = window
        self._next = 1
        self.first_unacked = 1
        """The lowest sequence number whose outcome the client does not know yet."""
        self._acknowledged = 1
        self._step = window // ACKS_A_WINDOW
        self._open: set[int] = set()
        self._unresolved: set[int] = set()

    @property
    def is_settled(self) -> bool:
        """Whether the outcomes of all mutations in this session are known."""
        return not self._open

    @property
    def has_room(self) -> bool:
        """Whether the session can take another mutation without exceeding its limit on
        unacknowledged mutations. The limit is halved if the oldest unacknowledged mutation has
        failed with an unknown outcome.
        """
        first = self.first_unacked
        limit = self._window // 2 if first in self._unresolved else self._window
        return self._next - first < limit - self._step

    def take(self) -> Ticket:
        """Return the next request ID."""
        sequence, first = self._next, self.first_unacked
        if first - self._acknowledged >= self._step or not self._open:
            self._acknowledged = first
        self._next += 1
        self._open.add(sequence)
        return Ticket(self.session_id, sequence, self._acknowledged)

    def settled(self, sequence: int) -> None:
        """Record that the client knows a mutation's outcome, so that the store may discard its
        stored result.
        """
        self._open.discard(sequence)
        self._unresolved.discard(sequence)
        while self.first_unacked < self._next and self.first_unacked not in self._open:
            self.first_unacked += 1

    def unresolved(self, sequence: int) -> None:
        """Record that a mutation's outcome is unknown. The client does not acknowledge the
        mutation, so the store keeps its result for `kv.outcome`.
        """
        if sequence in self._open:
            self._unresolved.add(sequence)


class Sessions:
    """The sessions of one client: the current session, and earlier sessions that contain mutations
    with an unknown outcome.
    """

    def __init__(self, cluster_id: int = 0) -> None:
        self.cluster_id = cluster_id
        """The ID of the cluster that issued these sessions. Session IDs are not valid in any other
        cluster.
        """
        self._current: SessionWindow | None = None
        self._kept: dict[int, SessionWindow] = {}

    def take(self) -> Ticket | None:
        """Return the next request ID, or None if a session must be opened first."""
        if self._current is None or not self._current.has_room:
            return None
        return self._current.take()

    def opened(self, session_id: int, window: int) -> None:
        """Switch to a new session. The previous session is kept until the outcomes of all its
        mutations are known.
        """
        if self._current is not None:
            self._kept[self._current.session_id] = self._current
        self._kept = {number: each for number, each in self._kept.items() if not each.is_settled}
        while len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        self._current = SessionWindow(session_id, window)

    def expired(self, session_id: int) -> None:
        """Forget a session that the store has reported as expired."""
        if self._current is not None and self._current.session_id == session_id:
            self._current = None
        self._kept.pop(session_id, None)

    def settled(self, identity: SessionIdentity | Ticket) -> None:
        """Record that a mutation's outcome is known."""
        window = self._window(identity.session_id)
        if window is not None:
            window.settled(identity.sequence)

    def unresolved(self, identity: SessionIdentity | Ticket) -> None:
        """Record that a mutation's outcome is unknown."""
        window = self._window(identity.session_id)
        if window is not None:
            window.unresolved(identity.sequence)

    def finished(self) -> list[int]:
        """Return the IDs of the sessions that can be closed, because the outcomes of all their
        mutations are known.
        """
        every = [*self._kept.values(), *([] if self._current is None else [self._current])]
        return [each.session_id for each in every if each.is_settled]

    def _window(self, session_id: int) -> SessionWindow | None:
        current = self._current
        if current is not None and current.session_id == session_id:
            return current
        return self._kept.get(session_id)
