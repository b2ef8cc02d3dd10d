"""The reference model of the store, which applies log entries and computes the expected results.

The model shares only the command and result types with the real state machine. When the model
rejects a command, it gives a reason code but no message.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

from kvraft.core.format import commands as c
from kvraft.core.format import etcd_commands as etcd
from kvraft.core.format.access_commands import NODE, AccessCommand, AddLogin, EndLogin, Mode
from kvraft.core.format.commands import Reason
from kvraft.core.format.conditions import Condition
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import LEASES_MAX, REVISION_LEAP
from kvraft.core.format.restored_counters import EPOCH_UNIX_MS
from kvraft.core.format.results import (
    CasResult,
    LimitsResult,
    MarkerResult,
    MemberResult,
    NameResult,
    Refused,
    RenewalResult,
    Replayed,
    Resolved,
    Result,
    RevisionResult,
    TxnResult,
    UpgradeResult,
)
from kvraft.core.format.versions import ACCESS_SINCE, DATED_RESTORES_SINCE, HELD, LIFE_CYCLES_SINCE
from kvraft.core.tables.history import Cause
from kvraft_sim.model.access import Principal
from kvraft_sim.model.accounts import Accounts
from kvraft_sim.model.callers import concealed
from kvraft_sim.model.deduplication import Deduplication, Outcome, as_floats, refused
from kvraft_sim.model.replies import trimmed
from kvraft_sim.model.state import AuditRecord, bytes_of
from kvraft_sim.model.values import Documents, Refusal


class Model(Accounts):
    """The reference implementation of the state machine, which tests compare with the real one."""

    def apply(self, index: int, entry: c.Entry) -> list[Result]:
        """Apply a log entry: advance the time, process expiries, then execute each command."""
        self.index = index
        self.now_ms = max(self.now_ms, entry.stamp_ms or 0)
        self.unix_ms = entry.unix_ms if self.version >= ACCESS_SINCE else 0
        self.changes, self.revisions, self.lock_changes, self.audit = [], [], [], []
        self.identities.age_out(self.now_ms, self.limits, len(entry.commands))
        self.forget_ended(len(entry.commands))
        self.grants_left = self.limits.grants_per_entry
        self.remove_expired_tokens()
        self.expire()
        results, self.etcd_steps = [], []
        for command in entry.commands:
            self.etcd_steps.append(())
            results.append(self.admit(command))
            self.revisions.append(self.revision)
        self.quotas.count(self.entries)
        self.postpone_grants()
        if self.version < LIFE_CYCLES_SINCE <= self.next_version:
            self.time_tokens()
            self.lift_lease_limits()
            self.separate_ids()
        if self.version != self.next_version:
            self.version, kept = self.next_version, self.history[self.forgotten :]
            self.history_bytes = sum(bytes_of(each.events, self.version) for each in kept)
        self.forget_history()
        return results

    def restore(self) -> None:
        """Change this state as a backup and a restore into a new cluster would change it."""
        self.cluster_id, self.cluster_name, self.members = 0, "", {}
        if self.version < DATED_RESTORES_SINCE:
            self.revision += REVISION_LEAP
            self.next_lease_id += REVISION_LEAP
            self.next_place += REVISION_LEAP
            self.next_token += REVISION_LEAP
        self.lock_requests, self.grantable = [], set()
        known = self.identities
        self.identities = Deduplication(known.next_session_id + REVISION_LEAP, keys=known.keys)
        self.forgotten, self.history_bytes = len(self.history), 0
        self.compacted, self.floor = self.revision, -1
        self.logins, access = {}, self.access
        if self.version >= ACCESS_SINCE:
            revision = max(access.revision, int(self.version == ACCESS_SINCE))
            self.install(replace(access, next_id=access.next_id + REVISION_LEAP, revision=revision))

    def admit(self, command: c.Command) -> Result:
        """Execute a command on behalf of its caller, unless access control denies it."""
        if not isinstance(command, c.As):
            return self.denial(command) or self.answer(command)
        caller, mode = command.caller, self.access.mode
        node = Principal(NODE, NODE.credential, ())
        self.caller = principal = node if caller == NODE else self.access.principal(caller)
        self.identities.user_id = self.user_id
        is_in_node_session = principal and command.in_node_session
        self.session_owner = node.user_id if is_in_node_session else self.user_id
        result: Result | None = self.denial(command)
        if result is None and isinstance(command.command, c.Configure | c.MemberDisk):
            result = refused(Reason.INVALID)
        result = result or self.answer(command.command)
        self.caller, self.session_owner, self.identities.user_id = None, 0, 0
        return concealed(result, principal) if principal and mode == Mode.ON else result

    def denial(self, command: c.Command) -> Refused | None:
        """Return a rejection if access control denies the command, otherwise None.

        If the command is authorized, its caller becomes the owner of any unowned lease, session or
        lock request that the command uses.
        """
        mode = self.access.mode
        try:
            for claim in self.authorize(command):
                claim()
        except Refusal as refusal:
            if mode != Mode.OFF:
                position, is_dry_run = len(self.revisions), mode == Mode.DRY_RUN
                self.audit.append(AuditRecord(position, refusal.reason, True, is_dry_run))
            return refused(refusal.reason) if mode == Mode.ON else None
        return None

    def answer(self, command: c.Command) -> Result:
        """Execute a command, or return its stored result if it is a duplicate."""
        match command:
            case c.Request():
                return self.request(command)
            case c.SessionOpen():
                return self.identities.open(self.now_ms, self.limits, self.session_owner)
            case c.SessionClose(session_id):
                return self.identities.close(session_id)
            case c.Resolve(identity):
                revision = self.revision
                return self.identities.resolve(identity, revision, self.now_ms, self.limits)
        return self.attempt(command, None, ())

    def request(self, request: c.Request) -> Result:
        """Execute a request. A request with a request ID is executed at most once."""
        content = request.mutation, request.condition, request.fences
        identity, known = request.identity, self.identities
        if identity is None:
            return self.release_after(self.attempt(*content), request.release)
        asked = as_floats(content)
        stored = known.find(identity, asked, self.now_ms, self.limits)
        if stored is not None:
            return stored
        result = self.attempt(*content)
        if result != refused(Reason.OVERLOAD):
            known.record(identity, Outcome(asked, result, self.revision, self.now_ms))
        return self.release_after(result, request.release)

    def release_after(self, result: Result, release: c.Release | None) -> Result:
        """Execute a request's release like a command of its own, if the write went through."""
        match result:
            case CasResult(succeeded=True) | TxnResult(unmet=None) if release is not None:
                self.attempt(release, None, ())
        return result

    def attempt(
        self, command: c.Command, condition: Condition | None, fences: Collection[c.Fence]
    ) -> Result:
        """Execute a command atomically, rolling back its changes if it is rejected."""
        before = dict(self.entries), dict(self.leases), self.next_lease_id
        self.entries_before, owned = before[0], len(self.leases_of(self.user_id))
        self.events, self.touched, self.compared, self.written_bytes = [], 0, 0, 0
        self.documents = Documents(
            self.limits.json_bytes,
            keeps_numbers=self.version >= 3,
            is_decimal=self.version >= 7,
            matches_floats=self.version >= 8,
            is_exact=self.version >= 11,
        )
        try:
            self.check_fences(fences)
            result: Result | None = None if condition is None else self.unmet(condition)
            if result is None:
                result = self.do(command)
                self.quotas.check(self.entries_before, self.entries)
                if self.events and (count := len(self.leases_of(self.user_id))) > owned:
                    self.check_lease_quota(count)
                cause = Cause.FENCED if fences else Cause.REQUEST
                if isinstance(command, ImportKeys) and self.events:
                    self.commit_import(command, cause)
                self.end_revision(cause)
        except Refusal as refusal:
            self.entries, self.leases, self.next_lease_id = before
            self.events, self.etcd_steps[-1] = [], ()
            return refused(refusal.reason)
        return trimmed(result, self.limits.reply_bytes)

    def do(self, command: c.Command) -> Result:
        """Dispatch a command to its handler."""
        if isinstance(command, AccessCommand):
            return self.change_access(command)
        by_type: dict[type, Callable[[Any], Result]] = {
            c.Put: self.put,
            c.CompareAndSet: self.compare_and_set,
            c.Delete: self.delete,
            c.DeleteRange: self.delete_range,
            c.Update: self.update,
            c.DetachingUpdate: self.update,
            c.Txn: self.txn,
            c.SetInvariant: self.set_invariant,
            c.LeaseGrant: self.grant,
            c.LeaseKeepAlive: self.keep_alive,
            c.RenewLeases: self.renew_leases,
            c.LeaseRevoke: self.revoke,
            c.Acquire: self.acquire,
            c.Attach: self.attach,
            c.Confirm: self.confirm,
            c.Release: self.release,
            c.GuardPrefix: self.guard_prefix,
            c.Bootstrap: self.bootstrap,
            c.BootstrapRestored: self.bootstrap,
            c.MemberDisk: self.member_disk,
            c.Configure: self.configure,
            c.HashMarker: self.marker,
            c.Upgrade: self.upgrade,
            c.SetLimits: self.set_limits,
            c.SetDefaults: self.set_defaults,
            c.NameCluster: self.name_cluster,
            c.RaiseRevision: self.raise_revision,
            etcd.EtcdPut: self.etcd_write,
            etcd.EtcdDelete: self.etcd_write,
            etcd.EtcdTxn: self.etcd_write,
            etcd.EtcdLeaseGrant: self.etcd_grant,
            etcd.Compact: self.compact,
            ImportKeys: self.import_keys,
            AddLogin: self.add_login,
            EndLogin: self.end_login,
        }
        return by_type[type(command)](command)

    def renew_leases(self, command: c.RenewLeases) -> RenewalResult:
        """Renew each lease that exists and that the caller may renew."""
        ttls = dict.fromkeys(command.lease_ids, 0)
        for lease_id in ttls.keys() & self.leases.keys():
            is_skipped = self.access.mode != Mode.OFF and lease_id in self.skipped
            ttls[lease_id] = (
                -1 if is_skipped else self.keep_alive(c.LeaseKeepAlive(lease_id)).ttl_ms
            )
        return RenewalResult(tuple(ttls.values()))

    # -- The cluster

    def lift_lease_limits(self) -> None:
        """Raise each limit on the number of leases to the maximum, if it still has its old default.

        This is done during the upgrade to cluster version 6.
        """
        if self.limits.leases == 20_000:
            self.limits = replace(self.limits, leases=LEASES_MAX)
        if self.limits.ttl_leases == 200_000:
            self.limits = replace(self.limits, ttl_leases=LEASES_MAX)

    def bootstrap(self, command: c.Bootstrap) -> MemberResult:
        """Bootstrap the cluster. Later bootstrap commands have no effect."""
        if not self.cluster_id:
            self.cluster_id = command.cluster_id
            self.limits = command.limits if self.version < 3 else self.limits
            self.members = {member.name: member for member in command.members}
            self.identities.begin_cluster(command.cluster_id)
            if isinstance(command, c.BootstrapRestored):
                self.pass_earlier_clusters(1_000 * (command.unix_ms - EPOCH_UNIX_MS))
                self.next_version = max(self.next_version, DATED_RESTORES_SINCE)
            elif self.version >= DATED_RESTORES_SINCE:
                self.pass_earlier_clusters(0)
            if self.version >= LIFE_CYCLES_SINCE:
                self.separate_ids()
        return MemberResult(self.cluster_id, "", 0)

    def pass_earlier_clusters(self, microseconds: int) -> None:
        """Raise each counter to the clock. A higher counter leaps, unless `restore` did that."""
        leap = REVISION_LEAP * (self.version >= DATED_RESTORES_SINCE)
        self.revision, self.next_token, self.next_place = (
            each + leap if each >= microseconds else microseconds
            for each in (self.revision, self.next_token, self.next_place)
        )
        if self.next_lease_id >= microseconds // 4:
            self.next_lease_id += leap + self.cluster_id % 2**40
        else:
            self.next_lease_id = microseconds // 4
        self.forgotten, self.history_bytes, self.compacted = len(self.history), 0, self.revision

    def member_disk(self, command: c.MemberDisk) -> MemberResult:
        """Record the ID of the data directory that a cluster member now uses."""
        member = command.member
        if member.name not in self.members:
            raise Refusal(Reason.MEMBER_UNKNOWN)
        self.members[member.name] = member
        return MemberResult(self.cluster_id, member.name, member.disk_id)

    def configure(self, command: c.Configure) -> MemberResult:
        """Replace the member list. New members have no data directory ID yet."""
        names = [peer.name for peer in command.peers]
        self.members = {name: self.members.get(name, c.Member(name, 0)) for name in names}
        return MemberResult(self.cluster_id, "", 0)

    def upgrade(self, command: c.Upgrade) -> UpgradeResult:
        """Switch to a newer version of the replicated command format, starting with the next log
        entry.

        The upgrade is rejected unless every member supports the new version, apart from the members
        that the command explicitly excludes.
        """
        if command.version > self.next_version:
            for member in self.members.values():
                is_held = member.command_version >= HELD
                is_ready = member.disk_id and member.command_version >= command.version
                if is_held or not (is_ready or member.name in command.without):
                    raise Refusal(Reason.UPGRADE_PENDING)
            self.next_version = command.version
        return UpgradeResult(self.next_version)

    def name_cluster(self, command: c.NameCluster) -> NameResult:
        """Set the cluster name, unless the cluster already has one."""
        if not self.cluster_name:
            self.cluster_name = command.name
        return NameResult(self.cluster_name)

    def raise_revision(self, command: c.RaiseRevision) -> RevisionResult:
        """Advance the store's revision to at least the requested number. No key changes."""
        self.revision += max(0, command.revision - self.revision)
        return RevisionResult(self.revision)

    def set_limits(self, command: c.SetLimits) -> LimitsResult:
        """Change the store's limits that the command names, and keep the others."""
        values = {each.name: each.value for each in command.limits}
        limits = self.limits.changed(values, self.version)
        if isinstance(limits, str):
            raise Refusal(Reason.INVALID)
        if limits.holders_per_lock != self.limits.holders_per_lock:
            self.grantable |= {name for record in self.lock_requests for name in record.names}
        self.limits = limits
        return LimitsResult(limits)

    def set_defaults(self, command: c.SetDefaults) -> LimitsResult:
        """Set the default for the history's size limit.

        If the limit in effect equals the old default, it changes to the new default too.
        """
        if self.limits.history_bytes == self.limits.default_history_bytes:
            self.limits = replace(self.limits, history_bytes=command.history_bytes)
        self.limits = replace(self.limits, default_history_bytes=command.history_bytes)
        return LimitsResult(self.limits)

    def marker(self, command: c.HashMarker) -> MarkerResult:
        """Handle a state hash request: return the log index at which all nodes compute their
        hash.
        """
        return MarkerResult(self.index, command.nonce)


def without_messages(result: Result) -> Result:
    """Remove error messages from a real state machine result, to compare it with the model's."""
    match result:
        case Refused(reason):
            return refused(reason)
        case Replayed(Refused(reason)) | Resolved(Refused(reason)):
            return replace(result, result=refused(reason))
    return result
