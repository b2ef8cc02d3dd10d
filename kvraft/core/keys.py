"""Commits writes to the keys and their history, subject to invariants, guards and quotas."""

from kvraft.core import concealment
from kvraft.core.commands import GuardPrefix, SetInvariant
from kvraft.core.context import ApplyContext
from kvraft.core.etcd_commands import EtcdWrite
from kvraft.core.etcd_writes import plan_etcd
from kvraft.core.guards import Guards, Invariants
from kvraft.core.history import Event, Revision
from kvraft.core.keyspace import lease_of
from kvraft.core.lessor import Lessor
from kvraft.core.quotas import Quotas
from kvraft.core.results import GuardResult, InvariantResult, Refused, Result
from kvraft.core.state import State
from kvraft.core.writes import PLANNERS, KeyMutation, Plan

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

    def write(self, plan: Plan, mutation: KeyWrite) -> Result:
        """Execute a mutation. A rejected mutation changes nothing."""
        result: Result
        if (planner := PLANNERS.get(mutation.__class__)) is not None:  # type: ignore[arg-type]
            result = planner(plan, mutation)
        else:
            result = plan_etcd(plan, mutation, self.history, self._context.version)  # type: ignore[arg-type]
        if isinstance(result, Refused):
            # An outcome query of the node passes the stored error on to the caller.
            blind = self._context.blind
            return concealment.of_blind_write(result, blind) if blind else result
        if plan.steps:
            if self.quotas.by_prefix and (refused := self.quotas.refuse(plan.steps)):
                return refused
            if plan.attachments and (refused := self._lessor.refuse_attachments(plan.attachments)):
                return refused
            self._commit(plan)
        return result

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
        self.end_revision(plan.revision, plan.steps)

    def end_revision(self, revision: int, events: list[Event]) -> None:
        context = self._context
        context.revision = revision
        if events:
            done = Revision(
                revision, context.cluster_time_ms, tuple(events), context.user, context.unix_ms
            )
            if self.quotas.by_prefix:
                self.quotas.account(events)
            self.history.append(done)
            self.changes.append(done)
