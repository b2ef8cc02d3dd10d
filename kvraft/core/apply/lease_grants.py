"""Grants leases, attaches keys to them, and records their owners.

The module `lease_lifecycle` renews and ends leases.
"""

from collections.abc import Iterable

from kvraft.core.apply.context import ApplyContext
from kvraft.core.format.commands import LeaseGrant, Reason
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.core.format.results import LeaseResult, Refused
from kvraft.core.format.versions import LIFE_CYCLES_SINCE, quoted_user
from kvraft.core.tables.history import Event
from kvraft.core.tables.leases import Attachments
from kvraft.core.tables.state import State


class Lessor:
    __slots__ = ("_access", "_context", "_leases")

    def __init__(self, context: ApplyContext, state: State) -> None:
        self._context, self._leases, self._access = context, state.leases, state.access

    def grant(self, command: LeaseGrant) -> LeaseResult | Refused:
        if refused := self.refuse_grant(command.lease_id, command.ttl_ms):
            return refused
        lease_id = self._leases.choose_id() if command.lease_id is None else command.lease_id
        self._add(lease_id, command.ttl_ms)
        self._context.revision += 1
        return LeaseResult(lease_id, command.ttl_ms, command.ttl_ms)

    def grant_etcd(self, command: EtcdLeaseGrant, cluster_id: int) -> LeaseResult | Refused:
        if refused := self.refuse_grant(command.lease_id, command.ttl_ms, is_etcd=True):
            return refused
        lease_id = command.lease_id or self._leases.choose_etcd_id(cluster_id)
        self._add(lease_id, command.ttl_ms, is_etcd=True)
        return LeaseResult(lease_id, command.ttl_ms, command.ttl_ms)

    def grant_for_lock(self, ttl_ms: int) -> int:
        """Create the lease for a lock request, and return its ID. Check `refuse_grant` first."""
        lease_id = self._leases.choose_id()
        self._add(lease_id, ttl_ms)
        return lease_id

    def refuse_grant(
        self, lease_id: int | None, ttl_ms: int, *, is_etcd: bool = False
    ) -> Refused | None:
        refused = self._leases.refuse_grant(lease_id, ttl_ms, self._context.limits, is_etcd=is_etcd)
        return refused or self._refuse_growth(1)

    def _add(self, lease_id: int, ttl_ms: int, *, is_etcd: bool = False) -> None:
        self._leases.reserve_id(lease_id)
        self._leases.add(lease_id, ttl_ms, self._context.cluster_time_ms + ttl_ms, is_etcd=is_etcd)
        self._own(lease_id)

    def _own(self, lease_id: int) -> None:
        if self._context.user:
            self._leases.owners.put(lease_id, (self._context.user_id, 0))

    def _refuse_growth(self, growth: int) -> Refused | None:
        """Return an error if `growth` more leases would exceed the lease quota of the command's
        user.
        """
        user_id = self._context.user_id
        limit = self._access.lease_quotas.get(user_id)
        if limit is None or growth <= 0:
            return None
        if len(self._leases.owners.leases_of(user_id)) + growth <= limit:
            return None
        message = (
            f"the request would exceed the quota of {limit} lease{'' if limit == 1 else 's'} for"
            f" user {quoted_user(self._context.user, self._context.version)}; revoke unused leases,"
            " or ask an administrator to raise the quota"
        )
        return Refused(Reason.QUOTA_EXCEEDED, message)

    def refuse_attachments(self, attachments: Attachments) -> Refused | None:
        if not self._access.lease_quotas:
            return None
        return self._refuse_growth(attachments.growth(self._context.user_id))

    def move(self, key: bytes, attached: int, lease_id: int, ttl_ms: int | None) -> None:
        """Move a key from the lease `attached` to another, which is new if `ttl_ms` is set."""
        leases = self._leases
        if attached:
            leases.detach(attached, key)
        if not lease_id:
            return
        is_attributed = self._context.user and self._context.version >= LIFE_CYCLES_SINCE
        if ttl_ms is None:
            leases.attach(lease_id, key)
            if is_attributed and leases.owners.user_of(lease_id) not in (0, self._context.user_id):
                leases.foreign_keys.put(key, lease_id)
        else:
            leases.add(lease_id, ttl_ms, self._context.cluster_time_ms + ttl_ms, key)
            if is_attributed:
                self._own(lease_id)

    def adopt_keys(self, events: Iterable[Event]) -> None:
        """Remove from `foreign_keys` the written keys whose lease belongs to the command's user."""
        foreign_keys = self._leases.foreign_keys
        for event in events:
            lease_id = foreign_keys.get(event.key)
            if lease_id and self._leases.owners.user_of(lease_id) == self._context.user_id:
                foreign_keys.remove(event.key)
