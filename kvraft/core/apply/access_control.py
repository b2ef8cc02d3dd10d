"""Enforces the access mode, applies the commands that change access, and audits both."""

from heapq import nsmallest

from kvraft.core.apply import concealment
from kvraft.core.apply.access_changes import (
    change_access,
    change_logins,
    deadline_of,
    set_lease_quota,
)
from kvraft.core.apply.authorization import Authorizer
from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.keys import Keys
from kvraft.core.checks.rights import AccessDenial, Rights
from kvraft.core.format.access_commands import (
    NODE,
    AccessCommand,
    DeleteUser,
    LoginCommand,
    Mode,
    SetLeaseQuota,
    SetQuota,
)
from kvraft.core.format.commands import BareCommand, Reason, Request, SessionOpen
from kvraft.core.format.limits import NAMED_LEASES, RESTORED_ID_RANGES, REVISION_LEAP
from kvraft.core.format.results import (
    AccessResult,
    Refused,
    RemovalResult,
    Resolved,
    Result,
    SessionResult,
)
from kvraft.core.format.versions import LIFE_CYCLES_SINCE
from kvraft.core.tables.access import AuditRecord, User
from kvraft.core.tables.state import State


class AccessControl:
    __slots__ = (
        "_access",
        "_context",
        "_keys",
        "_leases",
        "_sessions",
        "audit",
        "authorizer",
        "results",
    )

    def __init__(self, context: ApplyContext, state: State, keys: Keys) -> None:
        self._context, self._keys, self._access = context, keys, state.access
        self._leases, self._sessions = state.leases, state.deduplication.sessions
        self.authorizer = Authorizer(context, state)
        self.audit: list[AuditRecord] = []
        self.results: list[Result] = []
        """The entry's results so far. Their number is the position of the current command."""

    def enforce(self, denial: AccessDenial, command: BareCommand | Request) -> bool:
        """Report a denial unless the mode is OFF, and return whether the command is refused."""
        mode = self._access.mode
        if mode is not Mode.OFF:
            bare = command.mutation if isinstance(command, Request) else command
            record = AuditRecord(len(self.results), self._context.caller, bare, denial.refused)
            self.audit.append(
                record._replace(
                    is_denial=True, is_dry_run=mode is not Mode.ON, requirement=denial.requirement
                )
            )
        return mode is Mode.ON

    def change(self, command: AccessCommand) -> AccessResult | Refused:
        access, before = self._access, self._access.revision
        if isinstance(command, SetQuota):
            refused = self._keys.quotas.replace(command, self._keys.keyspace, self._context.limits)
            result = refused or AccessResult(before)
        elif isinstance(command, SetLeaseQuota):
            result = set_lease_quota(access, command) or AccessResult(before)
        else:
            removed = access.users.get(command.name) if isinstance(command, DeleteUser) else None
            result = change_access(access, command, self._context)
            if (
                removed
                and isinstance(result, AccessResult)
                and self._context.version >= LIFE_CYCLES_SINCE
            ):
                result = self._leave_leases(removed)
        refused = result if isinstance(result, Refused) else None
        self.audit.append(AuditRecord(len(self.results), self._context.caller, command, refused))
        return result

    def _leave_leases(self, removed: User) -> AccessResult:
        """Return the result of deleting a user, which lists the leases that the user leaves behind.

        The name of a removed user is remembered for as long as that user has leases.
        """
        access, leases_of = self._access, self._leases.owners.leases_of
        names = access.removed_users | {removed.user_id: removed.name}
        access.removed_users = {it: name for it, name in names.items() if leases_of(it)}
        if not (leases := leases_of(removed.user_id)):
            return AccessResult(access.revision)
        lowest = tuple(nsmallest(NAMED_LEASES, leases))
        return RemovalResult(access.revision, lease_count=len(leases), lease_ids=lowest)

    def change_logins(self, command: LoginCommand) -> AccessResult | Refused:
        refused = change_logins(self._access, command, self._context.caller, self._context.unix_ms)
        return refused or AccessResult(self._access.revision)

    def for_user(self, command: BareCommand, result: Result, rights: Rights) -> Result:
        """Record the owner of a new session, and conceal what the caller may not read."""
        if isinstance(command, SessionOpen) and isinstance(result, SessionResult):
            owner = (self.authorizer.session_owner, 0)
            self._sessions.owners.put(result.session_id, owner)
        elif self._access.mode is Mode.ON and self._context.caller != NODE:
            if isinstance(result, Resolved):
                return concealment.of_outcome(result, rights)
            if isinstance(result, Refused) and result.reason is Reason.DEADLOCK:
                return concealment.of_deadlock(result, rights)
        return result

    # -- upgrades and restores

    def begin_token_deadlines(self) -> None:
        """Schedule the removal of the tokens that an older cluster version has created."""
        for user in self._access.users.values():
            for token in user.credentials:
                if token.expires_unix_ms:
                    self._access.token_deadlines.put(
                        token.credential_id, deadline_of(token, self._context)
                    )

    def separate_ids(self, cluster_id: int) -> None:
        """In a restored cluster, skip the user and token IDs that other clusters may have issued.

        These clusters include any other cluster that was restored from the same backup, by this
        release or by release 0.4.
        """
        chosen = cluster_id % RESTORED_ID_RANGES
        self._access.next_id += REVISION_LEAP + chosen * RESTORED_ID_RANGES
