"""The steps of the state machine that concern callers, owners and the audit records."""

from collections.abc import Iterable
from heapq import nsmallest

from kvraft.core import concealment
from kvraft.core.access import AuditRecord, User
from kvraft.core.access_changes import (
    EntryFacts,
    change_access,
    change_logins,
    remove_expired_tokens,
    set_lease_quota,
)
from kvraft.core.access_commands import (
    NODE,
    AccessCommand,
    Caller,
    DeleteUser,
    LoginCommand,
    Mode,
    SetLeaseQuota,
    SetQuota,
    Verb,
)
from kvraft.core.commands import BareCommand, Reason, Request, SessionOpen
from kvraft.core.history import Event
from kvraft.core.limits import NAMED_LEASES, RESTORED_ID_RANGES, REVISION_LEAP
from kvraft.core.locks import LockRequest
from kvraft.core.results import (
    AccessResult,
    Refused,
    RemovalResult,
    Resolved,
    Result,
    SessionResult,
)
from kvraft.core.rights import AccessDenial, Rights
from kvraft.core.state import State
from kvraft.core.versions import LIFE_CYCLES_SINCE


class AccessMachine(State):
    """The base of `StateMachine`, which calls these methods while it applies an entry."""

    __slots__ = ()

    def _enforce(self, denial: AccessDenial, command: BareCommand | Request) -> bool:
        """Report a denial unless the mode is OFF, and return whether the command is refused."""
        mode = self.access.mode
        if mode is not Mode.OFF:
            bare = command.mutation if isinstance(command, Request) else command
            record = AuditRecord(len(self.revisions), self._caller, bare, denial.refused)
            self.audit.append(
                record._replace(is_denial=True, is_dry_run=mode is not Mode.ON, need=denial.need)
            )
        return mode is Mode.ON

    def _change_access(self, command: AccessCommand) -> AccessResult | Refused:
        access, before = self.access, self.access.revision
        if isinstance(command, SetQuota):
            refused = self._quotas.replace(command, self._keyspace, self.limits)
            result = refused or AccessResult(before)
        elif isinstance(command, SetLeaseQuota):
            result = set_lease_quota(access, command) or AccessResult(before)
        else:
            removed = access.users.get(command.name) if isinstance(command, DeleteUser) else None
            result = change_access(access, command, self._caller, self._entry_facts())
            if removed and isinstance(result, AccessResult) and self.version >= LIFE_CYCLES_SINCE:
                result = self._leave_leases(removed)
        self.rights_changed |= access.revision != before
        refused = result if isinstance(result, Refused) else None
        self.audit.append(AuditRecord(len(self.revisions), self._caller, command, refused))
        return result

    def _change_logins(self, command: LoginCommand) -> AccessResult | Refused:
        access, before = self.access, self.access.logins.removals
        refused = change_logins(access, command, self._caller, self._unix_ms)
        self.rights_changed |= access.logins.removals != before
        return refused or AccessResult(access.revision)

    def _remove_expired_tokens(self) -> None:
        self.rights_changed |= remove_expired_tokens(self.access, self._entry_facts())

    def _entry_facts(self) -> EntryFacts:
        return EntryFacts(self.version, self.cluster_time_ms, self._unix_ms)

    # -- upgrades and restores

    def _enter_version(self, version: int) -> None:
        """Switch to a newer cluster version, at the end of an entry."""
        if self.version < LIFE_CYCLES_SINCE <= version:
            access, entry = self.access, self._entry_facts()
            for user in access.users.values():
                for token in user.credentials:
                    if token.expires_unix_ms:
                        access.token_deadlines.put(token.credential_id, entry.deadline_of(token))
            self._separate_ids()
        self.version = self._authorizer.version = version

    def _separate_ids(self) -> None:
        """In a restored cluster, skip the user and token IDs that other clusters may have issued.

        That includes a cluster that release 0.4 restored, and another restore of the same backup.
        """
        if self.next_token > REVISION_LEAP:
            chosen = self.cluster_id % RESTORED_ID_RANGES
            self.access.next_id += REVISION_LEAP + chosen * RESTORED_ID_RANGES

    # -- the owners of leases

    def _own_lease(self, lease_id: int) -> None:
        if self._user:
            self._leases.owners.put(lease_id, (self._deduplication.user_id, 0))

    def _note_attachment(self, lease_id: int, key: bytes) -> None:
        """Record that the present user has attached a key to a granted lease."""
        if self.lease_owner(lease_id) not in (0, self._deduplication.user_id):
            self._leases.foreign_keys.put(key, lease_id)

    def _adopt_keys(self, events: Iterable[Event]) -> None:
        """Count the keys that the present user has written on its own leases as its own."""
        foreign_keys = self._leases.foreign_keys
        for event in events:
            lease_id = foreign_keys.get(event.key)
            if lease_id and self.lease_owner(lease_id) == self._deduplication.user_id:
                foreign_keys.remove(event.key)

    def _refuse_leases(self, growth: int = 1) -> Refused | None:
        """Return an error if more leases would take the present user above its quota."""
        user_id = self._deduplication.user_id
        limit = self.access.lease_quotas.get(user_id)
        if limit is None or growth <= 0:
            return None
        if len(self._leases.owners.leases_of(user_id)) + growth <= limit:
            return None
        message = (
            f"the request would exceed the quota of {limit} lease{'' if limit == 1 else 's'} for"
            f" user {self._user!r}; revoke unused leases, or ask an administrator to raise the"
            " quota"
        )
        return Refused(Reason.QUOTA_EXCEEDED, message)

    def _leave_leases(self, removed: User) -> AccessResult:
        """Keep the names of the removed users that have leases, and return a user's leases."""
        access, leases_of = self.access, self._leases.owners.leases_of
        names = access.removed_users | {removed.user_id: removed.name}
        access.removed_users = {it: name for it, name in names.items() if leases_of(it)}
        if not (leases := leases_of(removed.user_id)):
            return AccessResult(access.revision)
        lowest = tuple(nsmallest(NAMED_LEASES, leases))
        return RemovalResult(access.revision, lease_count=len(leases), lease_ids=lowest)

    # -- lock requests, sessions and results

    def _is_revoked(self, request_id: int, record: LockRequest) -> bool:
        """Return whether a lock request's credential has lost the right. Call only in mode ON."""
        owner = self._lock_requests.owners.get(request_id)
        if owner is None:
            return False
        rights = self.access.rights(Caller("", owner[1]))
        return rights is None or not rights.allows_keys(Verb.LOCK, record.names)

    def _for_user(self, command: BareCommand, result: Result, rights: Rights) -> Result:
        """Record the owner of a new session, and conceal what the caller may not read."""
        if isinstance(command, SessionOpen) and isinstance(result, SessionResult):
            owner = (self._authorizer.session_owner, 0)
            self._deduplication.sessions.owners.put(result.session_id, owner)
        elif self.access.mode is Mode.ON and self._caller != NODE:
            if isinstance(result, Resolved):
                return concealment.of_outcome(result, rights)
            if isinstance(result, Refused) and result.reason is Reason.DEADLOCK:
                return concealment.of_deadlock(result, rights)
        return result
