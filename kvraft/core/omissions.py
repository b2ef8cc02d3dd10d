"""Leaves items out of a rescue backup, because their expiry would crash the restored cluster.

The code that ends such an item has a bug, so this module avoids that code as far as it can.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace

from kvraft.core.tables.access import Access
from kvraft.core.tables.deduplication import Deduplication
from kvraft.core.tables.history import Cause, Event, History
from kvraft.core.tables.leases import Leases
from kvraft.core.tables.locks import EndedLockRequests, LockRequests
from kvraft.core.tables.quotas import Quotas
from kvraft.core.tables.state import State


class UnknownItemError(ValueError):
    """The state lacks a lease or token that should be left out."""


@dataclass(frozen=True, slots=True)
class Omissions:
    """The items to leave out."""

    leases: frozenset[int] = frozenset()
    """The IDs of leases, which are left out with their keys."""
    tokens: frozenset[int] = frozenset()
    outcomes: bool = False
    """Whether to leave out the stored outcomes of requests and of finished lock requests."""

    def apply_to(self, state: State) -> State:
        """Return the state without these items, or raise UnknownItemError. Do not reuse `state`."""
        for token_id in sorted(self.tokens):
            _remove_token(state.access, token_id)
        if self.outcomes:
            empty = Deduplication(state.deduplication.sessions.next_id)
            state = replace(state, deduplication=empty, ended=EndedLockRequests())
        return _without_leases(state, self.leases) if self.leases else state


def _remove_token(access: Access, token_id: int) -> None:
    holder = access.by_credential(token_id)
    if holder is None or access.token_deadlines.table.get(token_id) is None:
        raise UnknownItemError(f"there is no expiring token {token_id}")
    user = access.users[holder.user]
    kept = tuple(each for each in user.credentials if each.credential_id != token_id)
    access.put_user(replace(user, credentials=kept))
    access.end_change()


def _without_leases(state: State, lease_ids: Collection[int]) -> State:
    quotas, remove = Quotas(state.quotas), state.keyspace.remove
    for lease_id in sorted(lease_ids):
        if lease_id not in state.leases:
            raise UnknownItemError(f"there is no lease {lease_id}")
        keys = state.leases.in_order(lease_id)
        events = [Event(key, None, remove(key), Cause.EXPIRED) for key in keys]
        quotas.account(quotas.growth(events, {}))
    # The lock requests and the history can refer to the leases. A restore drops both anyway.
    return replace(
        state,
        leases=_other_leases(state.leases, lease_ids),
        quotas=quotas.rows(),
        lock_requests=LockRequests(state.lock_requests.next_id),
        history=History(state.revision),
    )


def _other_leases(old: Leases, omitted: Collection[int]) -> Leases:
    new = Leases(old.next_id)
    for lease_id in (each for each in old.ids_after(0) if each not in omitted):
        lease = old.live(lease_id)
        new.add(lease_id, lease.ttl_ms, lease.deadline_ms, lease.key, is_etcd=lease.is_etcd)
        if (owner := old.owners.get(lease_id)) is not None:
            new.owners.put(lease_id, owner)
        for key in () if lease.is_implicit else old.in_order(lease_id):
            new.attach(lease_id, key)
            if old.foreign_keys.get(key):
                new.foreign_keys.put(key, lease_id)
    return new
