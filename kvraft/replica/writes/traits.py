"""Properties of each command type for the leader: its cost, its use of space, and its priority."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, get_args

from kvraft.core.format.access_commands import AccessCommand, Caller, LoginCommand
from kvraft.core.format.commands import (
    Acquire,
    ActionKind,
    As,
    Attach,
    Command,
    CompareAndSet,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Get,
    GetRange,
    GuardPrefix,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Operation,
    Put,
    Release,
    RenewLeases,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SetInvariant,
    SetLimits,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Condition, Target, clauses_of
from kvraft.core.format.declarations import DECLARATIONS, Right
from kvraft.core.format.etcd_commands import (
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdOperation,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import RENEWAL_CHECKED_KEYS
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.view import StoreView

# -- Cost estimates, which bound the time to apply an entry; one unit is a put (0.2 ms)


JSON_BYTES_PER_COST_UNIT = 4_096
"""Parsing and serializing this many bytes of JSON takes as long as one put (0.2 ms)."""
COPIED_BYTES_PER_COST_UNIT = 65_536
"""Copying this many bytes into a new value takes as long as one put (0.2 ms)."""
ENTRIES_PER_COST_UNIT = 40
"""Reading this many keys in a range takes as long as one put (0.2 ms)."""
DIGESTED_KEYS_PER_COST_UNIT = 250
"""Adding this many keys to the digest of a prefix takes as long as one put (0.2 ms)."""
CLAUSES_PER_COST_UNIT = 4
"""Number of simple (non-JSON) comparisons that take as long to evaluate as one put."""
NAMES_PER_COST_UNIT = 16
"""Number of lock queue insertions or removals that take as long as one put (0.2 ms)."""
LOCK_REQUESTS_PER_COST_UNIT = 40
"""Number of lock request keepalives that take as long to apply as one put (0.2 ms)."""
RENEWALS_PER_COST_UNIT = 8
"""Number of lease renewals, including their responses, that take as long as one put (0.2 ms)."""
STEPS_PER_COST_UNIT = 200
"""Number of lock requests that deadlock detection can visit in the time of one put (0.2 ms)."""
CHECKED_KEYS_PER_COST_UNIT = 500
"""Number of a lease's keys whose rights can be checked in the time of one put (0.2 ms)."""
JSON_ACTIONS = {ActionKind.JSON_SET, ActionKind.JSON_ADD, ActionKind.JSON_REMOVE}


class EntryCosts:
    """Estimates the cost of applying each command of one log entry, where a put costs 1.

    `wide` is the cost of a command that can touch thousands of keys. The cost of an update depends
    on the value's size, so the estimator also tracks values written earlier in the same entry,
    and in the `earlier` entries that are still in flight.
    """

    def __init__(self, store: StoreView, wide: int, earlier: Sequence[EntryCosts] = ()) -> None:
        self._store = store
        self._earlier = [each._written_bytes for each in earlier]  # noqa: SLF001 - the same class
        self._wide = wide
        self._written_bytes: dict[bytes, int] = {}
        self._caller: Caller | None = None  # of the latest command that had one

    def of(self, command: Command | Operation | EtcdOperation) -> int:
        condition = 0
        if command.__class__ is As:
            self._caller, command = command.caller, command.command
        if isinstance(command, Request):
            if command.condition is not None:
                condition = self._condition(command.condition)
            if command.release is not None:
                condition += self.end_lease(command.release)
            command = command.mutation
        if self._caller is not None and (lease_id := getattr(command, "lease_id", None)):
            attaches = not isinstance(command, (LeaseKeepAlive, LeaseRevoke))
            keys = self._store.checked_keys(self._caller, lease_id, attaches=attaches)
            condition += keys // CHECKED_KEYS_PER_COST_UNIT
        if isinstance(command, (Put, CompareAndSet, EtcdPut)):  # fast path
            key = command.key
            self._written_bytes[key] = self._written_bytes.get(key, 0) + len(command.value)
            return condition + 1
        cost = TRAITS[command.__class__].cost
        return condition + (1 if cost is None else cost(self, command))

    def expiries(self, stamp_ms: int) -> int:
        """Return the cost of the lease expiries that an entry performs before its commands."""
        most = self._store.limits.expiries_per_entry
        return self._wide * min(self._store.leases.count_due(stamp_ms), most) // most

    def txn(self, command: Txn) -> int:
        """Return a transaction's cost. Both branches count, because either branch may run."""
        operations = (*command.then, *command.orelse)
        return self._condition(command.condition) + sum(map(self.of, operations))

    def etcd_txn(self, command: EtcdTxn) -> int:
        """Return the cost of an etcd transaction: its comparisons plus its costlier branch."""
        cost = len(command.compares) // CLAUSES_PER_COST_UNIT
        for compare in command.compares:
            if compare.range_end:
                cost += self._wide
        return cost + max(1, sum(map(self.of, command.success)), sum(map(self.of, command.failure)))

    def etcd_delete(self, command: EtcdDelete) -> int:
        return self._wide if command.range_end else 1

    def import_keys(self, command: ImportKeys) -> int:
        for each in command.keys:
            self._written_bytes[each.key] = self._written_bytes.get(each.key, 0) + len(each.value)
        return max(1, len(command.keys))

    def update(self, command: Update) -> int:
        """Return the cost of an update, which grows with the size of the value."""
        given, is_json, copies = 0, False, False
        for action in command.actions:
            if isinstance(action.operand, bytes):
                given += len(action.operand)
            is_json |= action.kind in JSON_ACTIONS
            copies |= action.kind is ActionKind.APPEND
        if given:
            self._written_bytes[command.key] = self._written_bytes.get(command.key, 0) + given
        if is_json:
            return 1 + self._value_bytes(command.key) // JSON_BYTES_PER_COST_UNIT
        return 1 + (self._value_bytes(command.key) // COPIED_BYTES_PER_COST_UNIT if copies else 0)

    def get_range(self, command: GetRange) -> int:
        return 1 + min(self._wide, command.limit // ENTRIES_PER_COST_UNIT)

    def wide(self, _command: DeleteRange | AccessCommand) -> int:
        return self._wide

    def end_lease(self, command: LeaseRevoke | Release) -> int:
        """Return the cost of revoking a lease, which grows with the lease's keys and locks."""
        if isinstance(command, Release) and not command.end_lease:
            return 1
        return 1 + min(self._wide, self._store.lease_extent(command) // ENTRIES_PER_COST_UNIT)

    def acquire(self, command: Acquire) -> int:
        """Return the cost of a lock request, including any deadlock detection that it causes."""
        store, cost = self._store, 1 + len(command.names) // NAMES_PER_COST_UNIT
        if not command.owner or not store.locks.of_owner(command.owner):
            return cost
        return cost + min(len(store.locks), store.limits.deadlock_steps) // STEPS_PER_COST_UNIT

    def attach(self, command: Attach) -> int:
        return 1 + len(command.places) // LOCK_REQUESTS_PER_COST_UNIT

    def renewals(self, command: RenewLeases) -> int:
        """Return the cost of renewing leases, including the check of the caller's rights."""
        cost = 1 + len(command.lease_ids) // RENEWALS_PER_COST_UNIT
        if self._caller is None:
            return cost
        checked = partial(self._store.checked_keys, self._caller, attaches=False)
        keys = min(sum(map(checked, command.lease_ids)), RENEWAL_CHECKED_KEYS)
        return cost + keys // CHECKED_KEYS_PER_COST_UNIT

    def _condition(self, condition: Condition | None) -> int:
        """Return the cost of evaluating a condition, counting JSON parsing once per key."""
        clauses = clauses_of(condition)
        as_json = {each.key for each in clauses if each.pointer or each.target is Target.JSON}
        read = sum(self._value_bytes(key) // JSON_BYTES_PER_COST_UNIT for key in as_json)
        if prefixes := [each.key for each in clauses if each.target is Target.PREFIX_DIGEST]:
            read += self._digests(prefixes)
        return len(clauses) // CLAUSES_PER_COST_UNIT + read

    def _digests(self, prefixes: Sequence[bytes]) -> int:
        """Return the cost of scanning prefixes, to which the writes in flight may add keys."""
        store, written = self._store, sum(map(len, (self._written_bytes, *self._earlier)))
        keys = sum(store.keys.count(each, prefix_end(each)) + written for each in prefixes)
        return min(keys, store.limits.touched_entries) // DIGESTED_KEYS_PER_COST_UNIT

    def _value_bytes(self, key: bytes) -> int:
        found = self._store.keys.entry(key)
        sizes = [given.get(key, 0) for given in self._earlier]
        return self._written_bytes.get(key, 0) + max(
            [0 if found is None else len(found.value), *sizes]
        )


# -- Commands that add data
#
# Sessions, stored write results and lock requests have separate limits, and do not count toward the
# store's size. So even in a full store, a client can open a session or lock in order to delete.


FREEING = {ActionKind.DELETE, ActionKind.JSON_REMOVE}
"""Update actions that never make a value larger."""


def takes_space(command: Command | Operation | EtcdOperation) -> bool:
    """Return whether a command can increase the amount of stored data."""
    takes = TRAITS[command.__class__].takes_space
    return takes if isinstance(takes, bool) else takes(command)


def _update_grows(command: Update) -> bool:
    return any(action.kind not in FREEING for action in command.actions)


def _txn_grows(command: Txn) -> bool:
    return any(map(takes_space, (*command.then, *command.orelse)))


def _etcd_txn_grows(command: EtcdTxn) -> bool:
    return any(map(takes_space, command.success + command.failure))


def _is_set(command: GuardPrefix | SetInvariant) -> bool:
    return not command.is_removal


def traits_of(command: Command) -> Traits:
    """Return the traits of a command, or of the mutation that it wraps."""
    if command.__class__ is As:
        command = command.command
    mutation = command.mutation if isinstance(command, Request) else command
    return TRAITS[mutation.__class__]


def may_pass(command: Command) -> bool:
    """Return whether a command is accepted even when the leader is overloaded."""
    return traits_of(command).passes


# -- The table


class Traits(NamedTuple):
    """How the leader admits, orders and batches one type of command."""

    call: str = ""
    """The command's protobuf field name in the pipeline RPC; empty if not supported there."""
    passes: bool = False
    """Whether the leader accepts the command even when overloaded, like a keepalive or a release.
    This does not imply priority: a release must not overtake commands that need its lock or lease.
    """
    may_unlock: bool = False
    """Whether the command may end a lock of etcd's API, which is a key. The leader may reject such
    a command, but a node does not reject it because of its wait on that node.
    """
    is_urgent: bool = False
    """Whether the command may skip the leader's queue, as keepalives do."""
    takes_space: bool | Callable[[Any], bool] = False
    cost: Callable[[EntryCosts, Any], int] | None = None
    """The function that estimates the command's apply cost. None means the cost of a put."""

    @property
    def is_shed(self) -> bool:
        """Whether a node may reject the command because of its wait on that node."""
        return not (self.passes or self.may_unlock)


_MAINTENANCE = (Right.OPERATE, Right.NODE_ONLY)

TRAITS: dict[type, Traits] = {
    # Maintenance stores no user's data, so it needs a row only if it differs from the defaults.
    **{kind: Traits() for kind, each in DECLARATIONS.items() if each.right in _MAINTENANCE},
    As: Traits(takes_space=lambda it: takes_space(it.command)),
    # A revocation must work in an overloaded or full store. The access state has its own bounds.
    **dict.fromkeys(get_args(AccessCommand), Traits(passes=True, cost=EntryCosts.wide)),
    **dict.fromkeys(get_args(LoginCommand), Traits(passes=True)),
    Request: Traits(takes_space=lambda it: takes_space(it.mutation)),
    Txn: Traits("txn", takes_space=_txn_grows, cost=EntryCosts.txn),
    Get: Traits(),
    GetRange: Traits(cost=EntryCosts.get_range),
    Put: Traits("put", takes_space=True),
    CompareAndSet: Traits("compare_and_set", takes_space=True),
    Update: Traits("update", takes_space=_update_grows, cost=EntryCosts.update),
    DetachingUpdate: Traits("update", takes_space=_update_grows, cost=EntryCosts.update),
    Delete: Traits("delete", may_unlock=True),
    DeleteRange: Traits("delete", may_unlock=True, cost=EntryCosts.wide),
    EtcdPut: Traits(takes_space=True),
    EtcdDelete: Traits(may_unlock=True, cost=EntryCosts.etcd_delete),
    EtcdRange: Traits(),
    EtcdTxn: Traits(takes_space=_etcd_txn_grows, cost=EntryCosts.etcd_txn),
    EtcdLeaseGrant: Traits(takes_space=True),
    ImportKeys: Traits(takes_space=lambda it: bool(it.keys), cost=EntryCosts.import_keys),
    SetInvariant: Traits(takes_space=_is_set),
    GuardPrefix: Traits(takes_space=_is_set),
    LeaseGrant: Traits("grant", takes_space=True),
    LeaseKeepAlive: Traits("keep_alive", passes=True, is_urgent=True),
    RenewLeases: Traits(passes=True, is_urgent=True, cost=EntryCosts.renewals),
    LeaseRevoke: Traits("revoke", passes=True, cost=EntryCosts.end_lease),
    Acquire: Traits("acquire", cost=EntryCosts.acquire),
    Attach: Traits(passes=True, is_urgent=True, cost=EntryCosts.attach),
    Confirm: Traits("confirm", passes=True),
    Release: Traits("release", passes=True, cost=EntryCosts.end_lease),
    SessionOpen: Traits("open"),
    SessionClose: Traits("close", passes=True),
    Resolve: Traits("resolve"),
    SetLimits: Traits(),
}
