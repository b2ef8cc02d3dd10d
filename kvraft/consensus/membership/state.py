"""The membership state machine of one node: its states, transitions and permissions."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple


class State(Enum):
    """How a node relates to its cluster. Voters and learners go through the same states."""

    UNINITIALIZED = auto()  # it has neither bootstrapped a cluster nor received one's data
    JOINING = auto()  # its disk does not count yet; it asks the leader to register the disk
    ACTIVE = auto()
    SUSPENDED = auto()  # a peer reports that this process is a duplicate, or has lost entries
    DIVERGED = auto()  # a member has committed a different history; the node is about to stop
    REMOVED = auto()


class Event(Enum):
    """What can change the state."""

    BOOTSTRAPPED = auto()  # the initial members are recorded on this disk
    MEMBERS_APPLIED = auto()  # a member table or a configuration was applied
    JOINED = auto()  # the member table lists the new disk, and the log is durable
    DISPUTED = auto()
    CLEARED = auto()  # no peer disputes this process any more
    CONTRADICTED = auto()
    REMOVED = auto()


TRANSITIONS: Final[Mapping[State, Mapping[Event, set[State]]]] = {
    State.UNINITIALIZED: {
        Event.BOOTSTRAPPED: {State.ACTIVE, State.JOINING},
        Event.MEMBERS_APPLIED: {State.ACTIVE, State.JOINING},
        Event.JOINED: {State.ACTIVE},
        Event.DISPUTED: {State.SUSPENDED},
        Event.CONTRADICTED: {State.DIVERGED},
        Event.REMOVED: {State.REMOVED},
    },
    State.JOINING: {
        Event.BOOTSTRAPPED: {State.ACTIVE},
        Event.MEMBERS_APPLIED: {State.ACTIVE},
        Event.JOINED: {State.ACTIVE},
        Event.DISPUTED: {State.SUSPENDED},
        Event.CONTRADICTED: {State.DIVERGED},
        Event.REMOVED: {State.REMOVED},
    },
    State.ACTIVE: {
        Event.MEMBERS_APPLIED: {State.JOINING},
        Event.DISPUTED: {State.SUSPENDED},
        Event.CONTRADICTED: {State.DIVERGED},
        Event.REMOVED: {State.REMOVED},
    },
    State.SUSPENDED: {
        Event.CLEARED: {State.UNINITIALIZED, State.JOINING, State.ACTIVE},
        Event.CONTRADICTED: {State.DIVERGED},
        Event.REMOVED: {State.REMOVED},
    },
    State.DIVERGED: {Event.REMOVED: {State.REMOVED}},
    State.REMOVED: {},
}
"""The states to which each event may lead. Any event may also leave the state as it is."""


class Permissions(NamedTuple):
    """What a node may do in a state."""

    may_replicate: bool  # accept a leader's entries and snapshots, or remain the leader
    may_vote: bool  # campaign, and send what counts for a majority: votes, acks, heartbeat acks


PERMISSIONS: Final[Mapping[State, Permissions]] = {
    State.UNINITIALIZED: Permissions(may_replicate=True, may_vote=False),
    State.JOINING: Permissions(may_replicate=True, may_vote=False),
    State.ACTIVE: Permissions(may_replicate=True, may_vote=True),
    State.SUSPENDED: Permissions(may_replicate=False, may_vote=False),
    State.DIVERGED: Permissions(may_replicate=False, may_vote=False),
    State.REMOVED: Permissions(may_replicate=False, may_vote=False),
}


class Facts(NamedTuple):
    """What determines the state, at startup and after each event. The first true fact decides."""

    is_removed: bool = False
    has_diverged: bool = False
    is_disputed: bool = False
    is_uninitialized: bool = False
    must_join: bool = False

    @property
    def state(self) -> State:
        if self.is_removed:
            return State.REMOVED
        if self.has_diverged:
            return State.DIVERGED
        if self.is_disputed:
            return State.SUSPENDED
        if self.is_uninitialized:
            return State.UNINITIALIZED
        return State.JOINING if self.must_join else State.ACTIVE


def is_legal(old: State, event: Event, new: State) -> bool:
    """Return whether the event may lead from the old state to the new one."""
    return new is old or new in TRANSITIONS[old].get(event, ())
