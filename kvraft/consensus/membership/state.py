"""The membership state machine of one node: its states, transitions and permissions."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple


class State(Enum):
    """The membership state of a node. Voters and learners go through the same states."""

    UNINITIALIZED = auto()  # the node has not bootstrapped a cluster or received cluster data
    JOINING = auto()  # the node asks the leader to register its disk, and cannot vote yet
    ACTIVE = auto()
    SUSPENDED = auto()  # a peer says that this process is a duplicate or has lost entries
    DIVERGED = auto()  # a member has committed conflicting entries, so this node will stop
    REMOVED = auto()


class Event(Enum):
    """An event that can change a node's membership state."""

    BOOTSTRAPPED = auto()  # the initial members are recorded on this disk
    MEMBERS_APPLIED = auto()  # the node has applied a change to the members or their disk IDs
    JOINED = auto()  # the cluster has registered the node's new disk, and the log is durable
    CONFIRMED = auto()  # the node may vote on a copied directory, as its source is not a risk
    DISPUTED = auto()
    CLEARED = auto()  # no peer's refusal suspends this node any longer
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
        Event.CONFIRMED: {State.ACTIVE},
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
"""The allowed transitions, by state and event. Staying in the same state is always allowed."""


class Permissions(NamedTuple):
    """The actions that a membership state allows."""

    may_replicate: bool  # whether the node may accept entries and snapshots, or remain leader
    may_vote: bool  # whether the node may campaign, vote, and count toward a quorum


PERMISSIONS: Final[Mapping[State, Permissions]] = {
    State.UNINITIALIZED: Permissions(may_replicate=True, may_vote=False),
    State.JOINING: Permissions(may_replicate=True, may_vote=False),
    State.ACTIVE: Permissions(may_replicate=True, may_vote=True),
    State.SUSPENDED: Permissions(may_replicate=False, may_vote=False),
    State.DIVERGED: Permissions(may_replicate=False, may_vote=False),
    State.REMOVED: Permissions(may_replicate=False, may_vote=False),
}


class Facts(NamedTuple):
    """The flags that determine a node's membership state. The first flag that is set wins."""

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
    return new is old or new in TRANSITIONS[old].get(event, ())
