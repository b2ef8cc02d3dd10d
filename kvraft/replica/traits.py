"""What each command is to a leader: its work, whether it takes space, and when it may queue."""

from collections.abc import Callable
from typing import Any, NamedTuple

from kvraft.core.commands import (
    Acquire,
    ActionKind,
    Attach,
    Bootstrap,
    Command,
    CompareAndSet,
    Configure,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    MemberDisk,
    NameCluster,
    Operation,
    Put,
    Release,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SetInvariant,
    SetLimits,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.conditions import Condition, Target, clauses_of
from kvraft.core.machine import StateMachine

# -- Estimated cost of a command, in ordinary commands (0.2 ms each): bounds an entry's `apply`


JSON_BYTES_A_COST = 4_096
"""Bytes of JSON that take as long to read and write as an ordinary command takes to apply."""
COPIED_BYTES_A_COST = 65_536
"""Bytes copied into a new value in that time (a new megabyte takes 3 ms)."""
ENTRIES_A_COST = 40
"""Keys of a range that are read in that time."""
CLAUSES_A_COST = 4
"""Clauses of a condition that are evaluated in that time, except for JSON."""
NAMES_A_COST = 16
"""Lock queues that are entered or left in that time."""
PLACES_A_COST = 40
"""Places whose deadline is extended in that time."""
STEPS_A_COST = 200
"""Places that the deadlock search visits in that time."""
JSON_ACTIONS = {ActionKind.JSON_SET, ActionKind.JSON_ADD, ActionKind.JSON_REMOVE}


class EntryCosts:
    """The estimated cost of the commands of one entry, in order.

    `wide` is the cost of a command that may touch thousands of keys. A value counts together with
    what the entry has already written to its key, so that 255 updates of a new document are not
    taken for updates of nothing.
    """

    def __init__(self, machine: StateMachine, wide: int) -> None:
        self._machine = machine
        self._wide = wide
        self._given: dict[bytes, int] = {}
        """Bytes that this entry has written to each key so far."""

    def of(self, command: Command | Operation) -> int:
        """Return the estimated cost of the entry's next command."""
        condition = 0
        if isinstance(command, Request):
            if command.condition is not None:
                condition = self._condition(command.condition)
            command = command.mutation
        match command:
            case Put() | CompareAndSet():  # the hot path
                key = command.key
                self._given[key] = self._given.get(key, 0) + len(command.value)
                return condition + 1
            case _:
                cost = TRAITS[command.__class__].cost
                return condition + (1 if cost is None else cost(self, command))

    def txn(self, command: Txn) -> int:
        """With all operations, as it is not known which branch will run."""
        operations = (*command.then, *command.orelse)
        return self._condition(command.condition) + sum(map(self.of, operations))

    def update(self, command: Update) -> int:
        """By the size of the value that it reads or copies."""
        given, is_json, copies = 0, False, False
        for action in command.actions:
            if isinstance(action.operand, bytes):
                given += len(action.operand)
            is_json |= action.kind in JSON_ACTIONS
            copies |= action.kind is ActionKind.APPEND
        if given:
            self._given[command.key] = self._given.get(command.key, 0) + given
        if is_json:
            return 1 + self._value_bytes(command.key) // JSON_BYTES_A_COST
        return 1 + (self._value_bytes(command.key) // COPIED_BYTES_A_COST if copies else 0)

    def get_range(self, command: GetRange) -> int:
        """By the most keys that it may read."""
        return 1 + min(self._wide, command.limit // ENTRIES_A_COST)

    def delete_range(self, _command: DeleteRange) -> int:
        """As it may touch thousands of keys."""
        return self._wide

    def end_lease(self, command: LeaseRevoke | Release) -> int:
        """By what ends with the lease; new grants are bounded per entry."""
        if isinstance(command, Release) and not command.end_lease:
            return 1
        return 1 + min(self._wide, self._machine.lease_extent(command) // ENTRIES_A_COST)

    def acquire(self, command: Acquire) -> int:
        """With the deadlock search, which only an owner with another place needs."""
        machine, cost = self._machine, 1 + len(command.names) // NAMES_A_COST
        if not command.owner or not machine.has_places(command.owner):
            return cost
        return cost + min(machine.place_count, machine.limits.deadlock_steps) // STEPS_A_COST

    def attach(self, command: Attach) -> int:
        """By the number of places."""
        return 1 + len(command.places) // PLACES_A_COST

    def _condition(self, condition: Condition | None) -> int:
        """Return the cost of a condition; each value is parsed as JSON once."""
        clauses = clauses_of(condition)
        as_json = {each.key for each in clauses if each.pointer or each.target is Target.JSON}
        read = sum(self._value_bytes(key) // JSON_BYTES_A_COST for key in as_json)
        return len(clauses) // CLAUSES_A_COST + read

    def _value_bytes(self, key: bytes) -> int:
        found = self._machine.get(key)
        return self._given.get(key, 0) + (0 if found is None else len(found.value))


# -- Space: whether a command may leave more data behind than it found
#
# Sessions, stored outcomes and lock places have limits of their own. So a delete may be sent with
# an identity, or under a lock, even if there is no space left.


FREEING = {ActionKind.DELETE, ActionKind.JSON_REMOVE}
"""Actions that never leave a larger value."""


def takes_space(command: Command | Operation) -> bool:
    """Return whether a command may leave more data behind than it found."""
    takes = TRAITS[command.__class__].takes_space
    return takes if isinstance(takes, bool) else takes(command)


def _update_grows(command: Update) -> bool:
    return any(action.kind not in FREEING for action in command.actions)


def _txn_grows(command: Txn) -> bool:
    return any(map(takes_space, (*command.then, *command.orelse)))


def _is_set(command: GuardPrefix | SetInvariant) -> bool:
    return not command.is_removal


def may_pass(command: Command) -> bool:
    """Return whether a command may queue where new work is refused."""
    mutation = command.mutation if isinstance(command, Request) else command
    return TRAITS[mutation.__class__].passes


# -- The table


class Traits(NamedTuple):
    """What a command is."""

    call: str = ""
    """The name of its call in a pipeline, if it has one."""
    passes: bool = False
    """Whether a full queue accepts it: it keeps something alive, or releases it. Most keep their
    place in the queue, as an earlier command may need what they release."""
    is_urgent: bool = False
    """Whether it goes first, if that changes nothing for what its caller sent before."""
    takes_space: bool | Callable[[Any], bool] = False
    cost: Callable[[EntryCosts, Any], int] | None = None
    """Returns its cost; None: that of an ordinary command."""


TRAITS: dict[type[Command | Operation], Traits] = {
    Request: Traits(takes_space=lambda it: takes_space(it.mutation)),
    Txn: Traits("txn", takes_space=_txn_grows, cost=EntryCosts.txn),
    Get: Traits(),
    GetRange: Traits(cost=EntryCosts.get_range),
    Put: Traits("put", takes_space=True),
    CompareAndSet: Traits("compare_and_set", takes_space=True),
    Update: Traits("update", takes_space=_update_grows, cost=EntryCosts.update),
    DetachingUpdate: Traits("update", takes_space=_update_grows, cost=EntryCosts.update),
    Delete: Traits("delete"),
    DeleteRange: Traits("delete", cost=EntryCosts.delete_range),
    SetInvariant: Traits(takes_space=_is_set),
    GuardPrefix: Traits(takes_space=_is_set),
    LeaseGrant: Traits("grant", takes_space=True),
    LeaseKeepAlive: Traits("keep_alive", passes=True, is_urgent=True),
    LeaseRevoke: Traits("revoke", passes=True, cost=EntryCosts.end_lease),
    Acquire: Traits("acquire", cost=EntryCosts.acquire),
    Attach: Traits(passes=True, is_urgent=True, cost=EntryCosts.attach),
    Confirm: Traits("confirm", passes=True),
    Release: Traits("release", passes=True, cost=EntryCosts.end_lease),
    SessionOpen: Traits("open"),
    SessionClose: Traits("close", passes=True),
    Resolve: Traits("resolve"),
    Bootstrap: Traits(),
    MemberDisk: Traits(),
    Configure: Traits(),
    HashMarker: Traits(),
    Upgrade: Traits(),
    SetLimits: Traits(),
    NameCluster: Traits(),
}
