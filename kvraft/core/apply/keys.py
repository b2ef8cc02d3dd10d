"""Commits writes to the keys and their history, subject to invariants, guards and quotas."""

from kvraft.core.apply import concealment
from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.etcd_writes import plan_etcd, refuse_unreadable, written_bytes
from kvraft.core.apply.imports import plan_import
from kvraft.core.apply.large_plan import LargePlan
from kvraft.core.apply.lease_grants import Lessor
from kvraft.core.apply.removal import Removal, Steps, Unfinished
from kvraft.core.apply.writes import PLANNERS, KeyMutation, Plan
from kvraft.core.format.commands import GuardPrefix, Reason, SetInvariant
from kvraft.core.format.etcd_commands import EtcdRange, EtcdTxn, EtcdWrite
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import LARGE_STEP_KEYS
from kvraft.core.format.results import EtcdResult, GuardResult, InvariantResult, Refused, Result
from kvraft.core.format.versions import LARGE_COMMANDS_SINCE
from kvraft.core.tables.etcd_reads import steps
from kvraft.core.tables.guards import Guards, Invariants
from kvraft.core.tables.history import EVENT_BYTES, Cause, Event, Revision
from kvraft.core.tables.keyspace import lease_of
from kvraft.core.tables.large_events import CommandEvents, batches
from kvraft.core.tables.quotas import Quotas
from kvraft.core.tables.state import State

KeyWrite = KeyMutation | EtcdWrite


class Keys:
    __slots__ = (
        "_context",
        "_leases",
        "_lessor",
        "_lock_requests",
        "changes",
        "guards",
        "history",
        "invariants",
        "keyspace",
        "quotas",
    )

    def __init__(self, context: ApplyContext, state: State, lessor: Lessor) -> None:
        self._context, self._lessor = context, lessor
        self._leases, self._lock_requests = state.leases, state.lock_requests
        self.keyspace, self.history = state.keyspace, state.history
        self.invariants, self.guards = Invariants(state.invariants), Guards(state.guards)
        self.quotas = Quotas(state.quotas)
        self.changes: list[Revision] = []

    def plan(self) -> Plan:
        context = self._context
        plan = Plan(
            self.keyspace, self._leases, self.invariants, context.limits, context.revision + 1
        )
        plan.lock_requests, plan.version = self._lock_requests, context.version
        if self.guards.count:
            plan.guards = self.guards
        return plan

    def write(self, plan: Plan, mutation: KeyWrite) -> Result | Unfinished:
        """Execute a mutation. A rejected mutation changes nothing.

        Returns `Unfinished` if the mutation is so large that it must be applied in steps.
        """
        result: Result
        if (planner := PLANNERS.get(mutation.__class__)) is not None:  # type: ignore[arg-type]
            result = planner(plan, mutation)
        else:
            result = plan_etcd(plan, mutation, self.history, self._context.version)  # type: ignore[arg-type]
        if isinstance(result, Refused):
            is_large = result.reason is Reason.TOO_MANY_ENTRIES and isinstance(mutation, EtcdWrite)
            if is_large and plan.version >= LARGE_COMMANDS_SINCE:
                return self._begin_large(LargePlan(plan), mutation)  # type: ignore[arg-type]
            return self._concealed(result)
        if plan.steps:
            if self.quotas.by_prefix and (refused := self.quotas.refuse(plan.steps)):
                return refused
            if plan.attachments and (refused := self._lessor.refuse_attachments(plan.attachments)):
                return refused
            self._commit(plan)
        return result

    def import_keys(self, plan: Plan, command: ImportKeys) -> EtcdResult | Refused:
        result = plan_import(plan, command)
        if isinstance(result, Refused) or not plan.steps:
            return result
        if refused := self.quotas.refuse(plan.steps):
            return refused
        self._store(plan)
        revisions: dict[int, list[Event]] = {}
        for each, event in zip(command.keys, plan.steps, strict=True):
            assert event.record is not None
            value, created, revision, version, lease_id = event.record
            revisions.setdefault(revision, []).append(event)
            if each.mod_revision <= command.base:
                self.keyspace.put(each.key, (value, created, each.mod_revision, version, lease_id))
        for revision, events in revisions.items():
            self.end_revision(revision, events)
        if command.keys[0].mod_revision <= command.base:
            self.history.skip(result.revision)
            self.history.floor = result.revision
        return result

    def _concealed(self, refused: Refused) -> Result:
        """Remove from an error the details about keys that the caller may not read.

        This happens before the error is stored, because an outcome query returns the stored error
        to the caller.
        """
        blind = self._context.blind
        return concealment.of_blind_write(refused, blind) if blind else refused

    def set_invariant(self, command: SetInvariant) -> InvariantResult | Refused:
        changed = self.invariants.replace(command, self._context.limits)
        if isinstance(changed, Refused):
            return changed
        self._context.revision += changed
        return InvariantResult(command.key, command.is_prefix)

    def guard_prefix(self, command: GuardPrefix) -> GuardResult | Refused:
        changed = self.guards.replace(command, self._context.limits)
        if isinstance(changed, Refused):
            return changed
        self._context.revision += changed
        return GuardResult(command.prefix)

    # -- Committing a plan, which has passed all checks and cannot fail

    def _commit(self, plan: Plan) -> None:
        """Apply the prepared changes of a mutation in order, as one revision."""
        self._store(plan)
        self.end_revision(plan.revision, plan.steps)

    def _store(self, plan: Plan) -> None:
        keyspace, attachments = self.keyspace, plan.attachments
        for key, record, before, _ in plan.steps:
            if attachments is not None:
                attached, lease_id = lease_of(before), lease_of(record)
                if attached != lease_id:
                    self._lessor.move(key, attached, lease_id, attachments.begun.get(lease_id))
            if record is None:
                keyspace.remove(key)
            else:
                keyspace.put(key, record)
        if attachments is not None:
            self._leases.next_id = attachments.next_id
        if self._context.user and self._leases.foreign_keys:
            self._lessor.adopt_keys(plan.steps)

    def end_revision(self, revision: int, events: list[Event]) -> None:
        context = self._context
        context.revision = revision
        if events:
            done = Revision(
                revision, context.cluster_time_ms, tuple(events), context.user, context.unix_ms
            )
            if self.quotas.by_prefix:
                self.quotas.account(self.quotas.growth(events, {}))
            self.history.append(done)
            self.changes.append(done)

    # -- Large commands. `removal` explains their steps.

    def removal(self, cause: Cause) -> Removal:
        step_keys = min(LARGE_STEP_KEYS, self._context.limits.touched_entries)
        return Removal(self.keyspace, self._leases, cause, step_keys)

    def _begin_large(self, plan: LargePlan, command: EtcdWrite) -> Result | Unfinished:
        """Plan a write that exceeds `touched_entries`, and return the steps that apply it.

        If the write is rejected for a reason other than its size, return that error instead.
        """
        result = plan_etcd(plan, command, self.history, plan.version)
        if isinstance(result, Refused):
            return self._concealed(result)
        removal = self.removal(plan.cause)
        return Unfinished(removal, self._write_large(plan, removal, command, result))

    def _write_large(
        self, plan: LargePlan, removal: Removal, command: EtcdWrite, planned: EtcdResult
    ) -> Steps[Result]:
        yield from removal.collect(plan.deleted_keys(), self.quotas)
        events = CommandEvents(removal.deleted, plan.steps, plan.order())
        size = written_bytes(plan, plan.version)
        ran = [step.operation for step in steps(command, planned)]
        if any(
            isinstance(it, EtcdRange) or (not isinstance(it, EtcdTxn) and it.prev_kv) for it in ran
        ):
            refused = refuse_unreadable(plan, size + _history_bytes(removal))
            if refused is not None:
                return self._concealed(refused)
        refused = self.quotas.refuse_growth(self.quotas.growth(plan.steps, removal.growth))
        if refused is not None:
            return refused
        revision = yield from self.remove_large(removal, events, size)
        self._store(plan)
        self.end_large_revision(revision)
        return EtcdResult(plan.revision, len(events), planned.outcomes)

    def remove_large(
        self, removal: Removal, events: CommandEvents, put_bytes: int = 0
    ) -> Steps[Revision]:
        """Delete the keys that `removal` has collected, in steps, and return the new revision.

        After the last step, the caller must call `end_large_revision` before it yields again.
        """
        context, limits = self._context, self._context.limits
        revision = Revision(
            context.revision + 1, context.cluster_time_ms, events, context.user, context.unix_ms
        )
        yield from removal.remove()
        size = put_bytes + _history_bytes(removal)
        if size > limits.history_bytes and len(events) > limits.touched_entries:
            self.history.skip(revision.revision)
        else:
            yield from self.history.append_in_steps(revision, batches(events, removal.step_keys))
        self.quotas.account(removal.growth)
        return revision

    def end_large_revision(self, revision: Revision) -> None:
        self._context.revision = revision.revision
        self.changes.append(revision)


def _history_bytes(removal: Removal) -> int:
    return removal.deleted.size_bytes + EVENT_BYTES * len(removal.deleted.keys)
