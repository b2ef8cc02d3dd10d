"""The steps of the state machine that concern callers, owners and the audit records."""

from kvraft.core import concealment
from kvraft.core.access import AuditRecord
from kvraft.core.access_changes import change_access
from kvraft.core.access_commands import NODE, AccessCommand, Caller, Mode, SetQuota, Verb
from kvraft.core.commands import BareCommand, Reason, Request, SessionOpen
from kvraft.core.locks import LockRequest
from kvraft.core.results import AccessResult, Refused, Resolved, Result, SessionResult
from kvraft.core.rights import Denial, Rights
from kvraft.core.state import State


class AccessMachine(State):
    """The base of `StateMachine`, which calls these methods while it applies an entry."""

    __slots__ = ()

    def _enforce(self, denial: Denial, command: BareCommand | Request) -> bool:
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
        else:
            result = change_access(access, command, self._caller, self._unix_ms)
        self.rights_changed |= access.revision != before
        refused = result if isinstance(result, Refused) else None
        self.audit.append(AuditRecord(len(self.revisions), self._caller, command, refused))
        return result

    def _own_lease(self, lease_id: int) -> None:
        if self._user:
            self._leases.owners.put(lease_id, (self._deduplication.user_id, 0))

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
