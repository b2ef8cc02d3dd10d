"""Decides whether a caller may run a command, in the state that the command meets.

Each command declares its `Right`. The table shows the rules for those that declare PER_REQUEST.
Both branches of a transaction are checked at every depth, so a denial never depends on a value.

| command | needs |
|---|---|
| put, delete | WRITE; also READ for previous values, `keep_lease` and `ignore_value` |
| compare-and-set, update | WRITE and READ, because the outcome depends on the value |
| conditions, comparisons, reads | READ on each key or whole range; LOCK to test a fencing token |
| fencing tokens, `Acquire` | LOCK on each name |
| `Confirm`, `Release`, a repeated `Acquire` | LOCK on the request's names, and to be its owner |
| a turn | WRITE and READ on its key in place of LOCK, as for the compare-and-set that follows |
| attaching a key or lock to a lease | to be its owner, or else the rights to revoke it |
| renewing or revoking a lease | WRITE on all its keys, LOCK on all its locks, and to be its owner |
| `RenewLeases` | any valid caller; each lease is checked by itself, and skipped if that fails |

Owners:
- The caller that grants a lease or opens a session becomes its owner.
- A lease, session or lock request without an owner goes to the first user that passes the check.
- ADMIN may use every lease and lock request, and does not become their owner by that.
- Leases of etcd's API and of `ttl_ms` are open to every user who has the rights to their contents.
- From cluster version 6 on, the owner renews a lease without the rights to the keys and locks that
  other users have attached. Revoking deletes those keys, and still needs the rights, as in etcd.
- The session of another user is SESSION_EXPIRED, even for ADMIN. Each user has its own idempotency
  keys, and also finds those that were stored without a user.
- A holder that loses its right can neither renew nor release, so it keeps the lock until its lease
  ends, even if it had not confirmed the grant. A waiter that loses its right is never granted.

`Configure` takes effect before `apply`. The leader must check `As(caller, Configure)` with
`denial`, and propose the plain command. In the log, that wrapper is always INVALID.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection
from itertools import filterfalse
from typing import Any, Final

from kvraft.core.apply.context import ApplyContext
from kvraft.core.checks.rights import (
    INVALID_CREDENTIAL,
    NO_CREDENTIAL,
    AccessDenial,
    Rights,
    compile_grants,
    lacks,
)
from kvraft.core.format.access_commands import NODE, Grant, Verb
from kvraft.core.format.commands import (
    Acquire,
    As,
    Command,
    CompareAndSet,
    Configure,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Get,
    GetRange,
    HashMarker,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Put,
    Reason,
    Release,
    RenewLeases,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import PREFIX_TARGETS, Condition, Target, clauses_of
from kvraft.core.format.declarations import DECLARATIONS, Right
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdPut, EtcdRange, EtcdTxn, bounds
from kvraft.core.format.limits import AUTHORIZED_LEASE_KEYS, RENEWAL_CHECKED_KEYS
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.results import Refused
from kvraft.core.format.turns import turn_key
from kvraft.core.format.versions import LIFE_CYCLES_SINCE
from kvraft.core.tables.deduplication import no_session
from kvraft.core.tables.keyspace import Owners
from kvraft.core.tables.state import State

PROPOSED_BY_NODES: Final = frozenset(
    {kind for kind, each in DECLARATIONS.items() if each.right is Right.NODE_ONLY}
    | {Configure, HashMarker, Upgrade}
)
"""The only commands that need no caller while access control is on.

`apply` checks no rights for them, so a node must check a client's rights itself before it submits
one of them for that client. Nodes wrap their other commands with `Access.as_node`.
"""

_NODE_RIGHTS = Rights(NODE.user, NODE.credential, compile_grants(()))
_SINGLE_KEY_WRITES: frozenset[Any] = frozenset({Put, EtcdPut, CompareAndSet, Update})
_NODE_ID = NODE.credential
READ, WRITE, LOCK = Verb.READ, Verb.WRITE, Verb.LOCK


class _DeniedError(Exception):
    def __init__(self, denial: AccessDenial) -> None:
        self.denial = denial


def _forbidden(why: str) -> _DeniedError:
    return _DeniedError(
        AccessDenial(Refused(Reason.PERMISSION_DENIED, f"permission denied: {why}"))
    )


class Authorizer:
    """Checks whether a caller may run a command. The attributes describe the latest check."""

    __slots__ = (
        "_access",
        "_checked_leases",
        "_context",
        "_keys_left",
        "_leases",
        "_locks",
        "_sessions",
        "claims",
        "is_blind",
        "rights",
        "session_owner",
        "skipped",
    )

    def __init__(self, context: ApplyContext, state: State) -> None:
        self._context, self._access, self._leases = context, state.access, state.leases
        self._sessions, self._locks = state.deduplication.sessions, state.lock_requests
        self.rights = _NODE_RIGHTS
        """The caller's rights, if the caller is valid."""
        self.session_owner = 0
        """The user or node that must own the command's session; 0 if the caller is invalid."""
        self.is_blind = False
        """Whether the command writes a key that the caller may not read."""
        self.claims: tuple[tuple[Owners, int, tuple[int, int]], ...] = ()
        """The owners to record if the command runs: a table, an ID in it, and the new owner."""
        self.skipped: Collection[int] = ()
        """The leases that a `RenewLeases` must not renew."""
        self._checked_leases: tuple[int, ...] = ()
        self._keys_left = 0

    def denial(self, command: Command) -> AccessDenial | None:
        """Return why access control would refuse a command in the mode ON, or None.

        The replicated state does not change.
        """
        self.is_blind, self.claims, self._checked_leases, self.session_owner = False, (), (), 0
        self.skipped = ()
        if not isinstance(command, As):
            return None if command.__class__ in PROPOSED_BY_NODES else NO_CREDENTIAL
        caller, inner = command.caller, command.command
        rights = self._access.rights(caller)
        if rights is None and caller != NODE:
            return INVALID_CREDENTIAL if caller.credential else NO_CREDENTIAL
        self.rights = known = rights or _NODE_RIGHTS
        self.session_owner = _NODE_ID if command.in_node_session else known.user_id
        self._keys_left = AUTHORIZED_LEASE_KEYS
        try:
            (_NODE_RULES if rights is None else RULES).get(inner.__class__, _deny)(self, inner)
        except _DeniedError as error:
            return error.denial
        return None

    def plain_write(self, wrapper: As) -> Rights | None:
        """Return the caller's rights if a quick check allows the request; otherwise None.

        This is a fast path for the most common request: a write with a request ID, to one key that
        the caller may also read. None is not a denial, and means that the full check is needed.
        """
        request = wrapper.command
        if request.__class__ is not Request or request.condition is not None or request.fences:
            return None
        put: Any = request.mutation
        identity = request.identity
        if put.__class__ not in _SINGLE_KEY_WRITES or put.lease_id or request.release:
            return None
        rights = self._access.rights(wrapper.caller)
        if rights is None:
            return None
        if identity.__class__ is SessionRequestId:
            expected = _NODE_ID if wrapper.in_node_session else rights.user_id
            if self._sessions.owners.user_of(identity.session_id) != expected:
                return None
        edges, key = rights.edges, put.key
        return (
            rights if bisect_right(edges[READ], key) & bisect_right(edges[WRITE], key) & 1 else None
        )

    # -- rights

    def key(self, verb: Verb, name: bytes) -> None:
        if not self.rights.allows_key(verb, name):
            raise _DeniedError(lacks(self.rights, Grant.of_key(verb, name)))

    def range(self, verb: Verb, start: bytes = b"", end: bytes | None = None) -> None:
        if not self.rights.allows(verb, start, end):
            raise _DeniedError(lacks(self.rights, Grant(verb, start, end)))

    def write(self, key: bytes, lease_id: int | None, *, reads: bool) -> None:
        rights = self.rights
        if not rights.allows_key(WRITE, key):
            raise _DeniedError(lacks(rights, Grant.of_key(WRITE, key)))
        if not rights.allows_key(READ, key):
            if reads:
                raise _DeniedError(lacks(rights, Grant.of_key(READ, key)))
            self.is_blind = True
        if lease_id:
            self.lease(lease_id, attaches=True)

    def write_range(self, start: bytes, end: bytes | None, *, reads: bool) -> None:
        self.range(WRITE, start, end)
        if reads:
            self.range(READ, start, end)
        self.is_blind |= not self.rights.allows(READ, start, end)

    def condition(self, condition: Condition | None) -> None:
        for clause in clauses_of(condition):
            if clause.target in PREFIX_TARGETS:
                self.range(READ, clause.key, prefix_end(clause.key))
            else:
                self.key(LOCK if clause.target is Target.FENCE else READ, clause.key)

    # -- owners

    def session(self, session_id: int) -> None:
        sessions = self._sessions
        owner = sessions.owners.user_of(session_id)
        if not owner:
            if sessions.get(session_id) is not None:
                self.claims += ((sessions.owners, session_id, (self.session_owner, 0)),)
        elif owner != self.session_owner:
            raise _DeniedError(AccessDenial(no_session(session_id)))

    def lease(self, lease_id: int, *, attaches: bool = False, renews: bool = False) -> None:
        leases, rights = self._leases, self.rights
        lease, owner = leases.get(lease_id), leases.owners.user_of(lease_id)
        is_own = owner == rights.user_id
        is_known = (attaches and is_own) or lease_id in self._checked_leases
        if lease is None or rights.is_admin or is_known:
            return
        is_open = lease.is_implicit or lease.is_etcd
        if owner and not (is_own or is_open):
            raise _forbidden(f"lease {lease_id} belongs to another user; grant your own lease")
        if not self._covers(
            lease_id, only_own=renews and is_own and self._context.version >= LIFE_CYCLES_SINCE
        ):
            raise _forbidden(
                f"lease {lease_id} has keys or locks for which user {rights.user!r} lacks the"
                " right; use another lease"
            )
        self._checked_leases += (lease_id,)
        if not (owner or is_open):
            self.claims += ((leases.owners, lease_id, (rights.user_id, 0)),)

    def renewals(self, command: RenewLeases) -> None:
        """Check each lease separately, so that a denied lease does not block the others'
        renewal.
        """
        if self.rights.is_admin:
            return
        leases, left, skipped = self._leases, RENEWAL_CHECKED_KEYS, set()
        for lease_id in filter(leases.__contains__, command.lease_ids):
            size = leases.key_count(lease_id) + self._locks.lock_count(lease_id)
            if size > left:
                skipped.add(lease_id)
                continue
            left, self._checked_leases = left - size, ()
            try:
                self.lease(lease_id, renews=True)
            except _DeniedError:
                skipped.add(lease_id)
        self.skipped = skipped

    def _covers(self, lease_id: int, *, only_own: bool) -> bool:
        """Return whether the caller may write all keys of a lease, and take all its locks.

        With `only_own`, the keys and locks that other users have attached do not count.
        """
        rights, locks = self.rights, self._locks
        keys = () if rights.allows(WRITE) else self._leases.attached(lease_id)
        self._keys_left -= len(keys) + locks.lock_count(lease_id)
        if self._keys_left < 0 and self._checked_leases:
            raise _forbidden("the leases of other users have too many keys; split the request")
        samples = keys and self._leases.samples(lease_id, rights.edges[WRITE])
        if samples and not rights.allows_keys(WRITE, samples):
            if not only_own:
                return False
            own = list(filterfalse(self._leases.foreign_keys.get, keys))
            if own and not rights.allows_keys(WRITE, own):
                return False
        return all(
            rights.allows_keys(LOCK, locks.live(request_id).names)
            or (only_own and self._is_of_other_user(request_id))
            for request_id in locks.of_lease(lease_id)
        )

    def _is_of_other_user(self, request_id: int) -> bool:
        return self._locks.owners.user_of(request_id) not in (0, self.rights.user_id)

    def lock_request(self, request_id: int | None, *, with_lease: bool = False) -> None:
        rights, locks = self.rights, self._locks
        if request_id is None:
            return
        record, owner = locks.live(request_id), locks.owners.user_of(request_id)
        is_own = owner == rights.user_id
        if rights.is_admin and not is_own:
            return
        if owner and not is_own:
            raise _forbidden("the lock request belongs to another user")
        if record.is_turn:
            key = turn_key(record.names[0])
            if not (rights.allows_key(READ, key) and rights.allows_key(WRITE, key)):
                raise _forbidden(f"user {rights.user!r} lacks the right to the key of the turn")
        elif is_own:
            for name in record.names:
                self.key(LOCK, name)
        elif not rights.allows_keys(LOCK, record.names):  # The caller may not see the names.
            raise _forbidden(f"user {rights.user!r} lacks the right to a lock of the request")
        if with_lease or record.own_lease:
            self.lease(record.lease_id, attaches=not with_lease)
        self.claims += ((locks.owners, request_id, (rights.user_id, rights.credential)),)

    def acquire(self, command: Acquire) -> None:
        if command.mode is LockMode.TURN:
            self.write(command.names[0], None, reads=True)
        else:
            for name in command.names:
                self.key(LOCK, name)
        if command.lease_id is not None:
            self.lease(command.lease_id, attaches=True)
        self.lock_request(self._locks.id_of(command.key))

    def confirm(self, command: Confirm) -> None:
        self.lock_request(self._locks.id_of(command.key))

    def release(self, command: Release) -> None:
        if command.fence is not None:
            self.key(LOCK, command.fence.lock)
        self.lock_request(self._locks.released_by(command), with_lease=command.end_lease)
        if not (command.of_turn or self.rights.allows_any(LOCK)):
            # The store would remember the unknown key. Any one lock suffices, so none is named.
            raise _forbidden(f"user {self.rights.user!r} has no right to any lock")


# -- The rules. A command without a rule is denied.


def _deny(_check: Authorizer, command: object) -> None:
    raise _forbidden(f"this caller may not send the command {type(command).__name__}")


def _allow(_check: Authorizer, _command: object) -> None:
    """Allow every valid caller."""


def _request(check: Authorizer, request: Request) -> None:
    mutation, identity = request.mutation, request.identity
    RULES.get(mutation.__class__, _deny)(check, mutation)
    if request.condition is not None:
        check.condition(request.condition)
    for fence in request.fences:
        check.key(LOCK, fence.lock)
    if request.release is not None:
        check.release(request.release)
    if isinstance(identity, SessionRequestId):
        check.session(identity.session_id)


def _put(check: Authorizer, put: Put) -> None:
    check.write(put.key, put.lease_id, reads=put.return_previous or put.keep_lease)


def _modify(check: Authorizer, command: CompareAndSet | Update) -> None:
    check.write(command.key, command.lease_id, reads=True)


def _txn(check: Authorizer, txn: Txn) -> None:
    check.condition(txn.condition)
    for operation in txn.then + txn.orelse:
        RULES.get(operation.__class__, _deny)(check, operation)


def _etcd_txn(check: Authorizer, txn: EtcdTxn) -> None:
    for compare in txn.compares:
        check.range(READ, *bounds(compare.key, compare.range_end))
    for operation in txn.success + txn.failure:
        RULES.get(operation.__class__, _deny)(check, operation)


def _etcd_put(check: Authorizer, put: EtcdPut) -> None:
    """Require WRITE on the key, and also READ with `prev_kv` or `ignore_value`.

    `ignore_value` needs READ because invariants test the value that is kept, so the put's outcome
    reveals something about that value.
    """
    check.write(put.key, put.lease_id, reads=put.prev_kv or put.ignore_value)


def _etcd_delete(check: Authorizer, delete: EtcdDelete) -> None:
    check.write_range(*bounds(delete.key, delete.range_end), reads=delete.prev_kv)


def _resolve(check: Authorizer, command: Resolve) -> None:
    if isinstance(command.identity, SessionRequestId):
        check.session(command.identity.session_id)


def _resolve_own(check: Authorizer, command: Resolve) -> None:
    (_resolve if isinstance(command.identity, SessionRequestId) else _deny)(check, command)


def _release_abandoned(check: Authorizer, command: Release) -> None:
    if not command.unless_confirmed:
        _deny(check, command)


Rule = Callable[[Authorizer, Any], None]

_CONSTANT_RULES: Final[dict[Right, Rule]] = {
    Right.ANY_USER: _allow,
    Right.OPERATE: lambda check, _: check.range(Verb.OPERATE),
    Right.ADMIN: lambda check, _: check.range(Verb.ADMIN),
    Right.NODE_ONLY: _deny,
}

RULES: Final[dict[type, Rule]] = {
    Request: _request,
    Put: _put,
    CompareAndSet: _modify,
    Update: _modify,
    DetachingUpdate: _modify,
    Delete: lambda check, it: check.write(it.key, None, reads=it.return_previous),
    DeleteRange: lambda check, it: check.write_range(it.start, it.end, reads=False),
    Get: lambda check, it: check.key(READ, it.key),
    GetRange: lambda check, it: check.range(READ, it.start, it.end),
    Txn: _txn,
    EtcdPut: _etcd_put,
    EtcdDelete: _etcd_delete,
    EtcdRange: lambda check, it: check.range(READ, *bounds(it.key, it.range_end)),
    EtcdTxn: _etcd_txn,
    LeaseKeepAlive: lambda check, it: check.lease(it.lease_id, renews=True),
    RenewLeases: Authorizer.renewals,
    LeaseRevoke: lambda check, it: check.lease(it.lease_id),
    Acquire: Authorizer.acquire,
    Confirm: Authorizer.confirm,
    Release: Authorizer.release,
    SessionClose: lambda check, it: check.session(it.session_id),
    Resolve: _resolve,
    **{
        kind: _CONSTANT_RULES[each.right]
        for kind, each in DECLARATIONS.items()
        if each.right is not Right.PER_REQUEST
    },
}
"""The authorization check for each type of command or transaction operation that users send."""

_NODE_RULES: Final[dict[type, Rule]] = {
    SessionOpen: _allow,
    SessionClose: RULES[SessionClose],
    Resolve: _resolve_own,
    Release: _release_abandoned,
}
