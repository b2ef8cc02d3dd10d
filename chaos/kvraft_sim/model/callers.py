"""The reference model of authorization.

It decides which commands are denied, who owns leases, sessions and lock requests, and which parts
of a result are hidden from the caller.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from kvraft.core.format import commands as c
from kvraft.core.format import limits
from kvraft.core.format.access_commands import NODE, Verb
from kvraft.core.format.commands import Reason
from kvraft.core.format.results import PutResult, Replayed, Resolved, Result, TxnResult
from kvraft.core.format.versions import LIFE_CYCLES_SINCE
from kvraft_sim.model.access import Principal
from kvraft_sim.model.deduplication import refused
from kvraft_sim.model.etcd import Etcd
from kvraft_sim.model.needs import attached_lease, grants_for, parts_of
from kvraft_sim.model.replies import entries_of
from kvraft_sim.model.state import LockRequest
from kvraft_sim.model.values import Refusal

ONLY_OF_NODES = (c.Attach, c.Bootstrap, c.MemberDisk, c.NameCluster, c.SetDefaults)
OF_NODES = (*ONLY_OF_NODES, c.Configure, c.HashMarker, c.Upgrade)
"""The commands that nodes may propose themselves, without an authenticated caller."""

Claim = Callable[[], object]
"""A deferred action that makes the caller the owner of a lease, session or lock request.

The action runs only if the whole command is authorized.
"""


def _permit(condition: object) -> None:
    if not condition:
        raise Refusal(Reason.PERMISSION_DENIED)


class Callers(Etcd):
    """Decides whether the caller of the current command is allowed to run it.

    The methods always check permissions, regardless of whether access control is switched on.
    """

    skipped: set[int]
    """The IDs of the leases that the current batch renewal must skip, because the caller is not
    authorized to renew them.
    """

    def authorize(self, wrapped: c.Command) -> list[Claim]:
        """Check the caller's permissions, and raise Refusal if the command is denied.

        Returns actions that make the caller the owner of the leases, sessions and lock requests
        that the command uses.
        """
        caller, self.skipped = self.caller, set()
        if not isinstance(wrapped, c.As) and isinstance(wrapped, OF_NODES):
            return []
        if caller is None or not isinstance(wrapped, c.As):
            raise Refusal(Reason.UNAUTHENTICATED)
        command = wrapped.command
        parts, claims = list(parts_of(command)), []
        if caller.caller == NODE:
            _permit(_is_housekeeping(command))
        else:
            _permit(not isinstance(command, ONLY_OF_NODES))
            _permit(all(caller.may(need) for part in parts for need in grants_for(part)))
            for part in parts:
                claims += self._use_property(caller, part)
        for part in parts:
            if isinstance(part, c.SessionRequestId | c.SessionClose):
                claims += self._use_session(part.session_id)
        return claims

    def _use_property(self, caller: Principal, part: object) -> list[Claim]:
        """Check that the caller may use the leases and lock requests that `part` refers to.

        `part` is a command or one of its nested operations. Returns the ownership changes to apply.
        """
        claims = self._use_lease(caller, attached_lease(part), attaches=True)
        match part:
            case c.LeaseKeepAlive(lease_id) if self._is_creator(caller, lease_id):
                self._renew_own(caller, lease_id)
            case c.LeaseKeepAlive(lease_id) | c.LeaseRevoke(lease_id):
                claims += self._use_lease(caller, lease_id, attaches=False)
            case c.RenewLeases(lease_ids) if not caller.is_admin:
                claims += self._use_leases(caller, [it for it in lease_ids if it in self.leases])
            case c.Acquire() | c.Confirm():
                claims += self._use_place(caller, self.request_of(part.key), ends_lease=False)
            case c.Release():
                verbs = {grant.verb for grant in caller.grants}
                _permit(part.of_turn or verbs & {Verb.LOCK, Verb.ADMIN})
                claims += self._use_place(caller, self.released(part), ends_lease=part.end_lease)
        return claims

    def _use_leases(self, caller: Principal, lease_ids: list[int]) -> list[Claim]:
        """Authorize a batch of lease renewals, checking each lease as for a single keepalive.

        A lease is added to `skipped` if its renewal is denied, or if checking its keys and locks
        would exceed the command's work limit.
        """
        claims, checked = [], 0
        for lease_id in lease_ids:
            size = len(self.keys_of(lease_id)) + sum(
                len(it.names) for it in self.requests_of(lease_id)
            )
            try:
                _permit(checked + size <= limits.RENEWAL_CHECKED_KEYS)
                checked += size
                claims += self._use_property(caller, c.LeaseKeepAlive(lease_id))
            except Refusal:
                self.skipped.add(lease_id)
        return claims

    def _is_creator(self, caller: Principal, lease_id: int) -> bool:
        return self.version >= LIFE_CYCLES_SINCE and lease_id in self.leases_of(caller.user_id)

    def _renew_own(self, caller: Principal, lease_id: int) -> None:
        """Raise Refusal unless the caller may renew a lease that it owns.

        The caller needs write permission on the lease's keys, and lock permission on its locks.
        Keys and locks that other users have attached to the lease are exempt.
        """
        keys = set(self.keys_of(lease_id)) - self.leases[lease_id].guests
        _permit(caller.may_each(Verb.WRITE, keys))
        for record in self.requests_of(lease_id):
            if record.user is None or record.user.user_id == caller.user_id:
                _permit(caller.may_each(Verb.LOCK, record.names))

    def _use_lease(self, caller: Principal, lease_id: int | None, *, attaches: bool) -> list[Claim]:
        if caller.is_admin or lease_id is None or (lease := self.leases.get(lease_id)) is None:
            return []
        is_private = not (lease.implicit or lease.is_etcd)
        _permit(not is_private or lease.owner in (0, caller.user_id))
        if not (attaches and lease.owner == caller.user_id):
            _permit(caller.may_each(Verb.WRITE, self.keys_of(lease_id)))
            _permit(all(caller.may_each(Verb.LOCK, it.names) for it in self.requests_of(lease_id)))
        owned = replace(lease, owner=caller.user_id)
        return [partial(self.leases.update, {lease_id: owned})] if is_private else []

    def _use_place(
        self, caller: Principal, record: LockRequest | None, *, ends_lease: bool
    ) -> list[Claim]:
        if record is None:
            return []
        is_own = record.user is not None and record.user.user_id == caller.user_id
        if caller.is_admin and not is_own:
            return []
        _permit(is_own or record.user is None)
        _permit(all(map(caller.may, grants_for(record.request))))
        lease_id = record.lease_id if ends_lease or record.own_lease else None
        claims = self._use_lease(caller, lease_id, attaches=not ends_lease)
        return [*claims, partial(setattr, record, "user", caller)]

    def _use_session(self, session_id: int) -> list[Claim]:
        session = self.identities.sessions.get(session_id)
        if session is None:
            return []
        if session.owner not in (0, self.session_owner):
            raise Refusal(Reason.SESSION_EXPIRED)
        return [partial(setattr, session, "owner", self.session_owner)]


def _is_housekeeping(command: c.Command) -> bool:
    """Whether a node may issue this command with its own identity, instead of for a user."""
    match command:
        case c.Resolve(identity):
            return isinstance(identity, c.SessionRequestId)
        case c.Release():
            return command.unless_confirmed
    return isinstance(command, c.SessionOpen | c.SessionClose)


# -- Concealment, while the mode is ON


def concealed(result: Result, caller: Principal) -> Result:
    """Return a command's result without the data that the caller has no permission to read."""
    if isinstance(result, Replayed):
        return replace(result, result=concealed(result.result, caller))
    if not isinstance(result, Resolved):
        blind: Result = _with_blind_puts(result, caller, {})
        return blind
    if result.result is None or caller.caller == NODE:
        return result
    if not _may_know(result.result, caller):
        return refused(Reason.PERMISSION_DENIED)
    no_value = {"value": b"", "value_omitted": True}
    return replace(result, result=_with_blind_puts(result.result, caller, no_value))


def _with_blind_puts(result: Any, caller: Principal, more: dict[str, Any]) -> Any:
    if isinstance(result, TxnResult):
        parts = [_with_blind_puts(each, caller, more) for each in result.results]
        return replace(result, results=tuple(parts))
    if isinstance(result, PutResult) and not caller.may_each(Verb.READ, [result.entry.key]):
        return PutResult(result.entry._replace(create_revision=0, version=0, **more))
    return result


def _may_know(result: Any, caller: Principal) -> bool:
    """Whether the caller may see a stored result when it queries a request's outcome.

    The caller needs read permission on every key in the result. For a put whose result contains no
    previous entry, write permission is enough.
    """
    if isinstance(result, TxnResult):
        return all(_may_know(each, caller) for each in (result.unmet, *result.results))
    keys = [entry.key for entry in entries_of(result)]
    is_plain_put = isinstance(result, PutResult) and result.previous is None
    return caller.may_each(Verb.READ, keys) or (is_plain_put and caller.may_each(Verb.WRITE, keys))
