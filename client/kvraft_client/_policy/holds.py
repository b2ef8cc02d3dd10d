"""The states of a granted lock, and the transitions between them."""

from enum import StrEnum, auto


class State(StrEnum):
    """The state of a hold. A *commit* is the last write of a call with `lock=`."""

    HELD = auto()
    LOST = auto()
    COMMITTING = auto()
    """The commit is in flight, or has an unknown outcome."""
    LOST_IN_COMMIT = auto()
    """The lock is gone, but the commit may have released it, so no loss is reported yet."""
    COMMITTED = auto()
    """The commit was applied, but the store still has the lock."""
    FREED = auto()
    """The commit was applied, and has released the lock."""
    CLOSED = auto()
    """The program has released the lock."""


class Event(StrEnum):
    """The cause of a transition."""

    LOSE = auto()
    SEND_COMMIT = auto()
    REJECT_COMMIT = auto()
    APPLY_COMMIT = auto()
    APPLY_AND_FREE = auto()
    RELEASE = auto()


_APPLY = {Event.APPLY_COMMIT: State.COMMITTED, Event.APPLY_AND_FREE: State.FREED}
_RELEASE = {Event.RELEASE: State.CLOSED}
TRANSITIONS: dict[State, dict[Event, State]] = {
    State.HELD: {Event.LOSE: State.LOST, Event.SEND_COMMIT: State.COMMITTING, **_RELEASE},
    State.COMMITTING: {
        Event.LOSE: State.LOST_IN_COMMIT,
        Event.REJECT_COMMIT: State.HELD,
        **_APPLY,
        **_RELEASE,
    },
    State.LOST_IN_COMMIT: {Event.REJECT_COMMIT: State.LOST, **_APPLY, **_RELEASE},
    State.LOST: _RELEASE,
    State.COMMITTED: _RELEASE,
    State.FREED: _RELEASE,
    State.CLOSED: {},
}
"""An event that is not listed for a state changes nothing."""

HOLDING = frozenset({State.HELD, State.COMMITTING})
"""The states in which the program may use the lock."""
UNANSWERED = frozenset({State.COMMITTING, State.LOST_IN_COMMIT})
"""The states in which the commit has no response."""
UNCOMMITTED = frozenset({State.HELD, State.LOST})
"""The states in which no commit can have released the lock."""
