"""Plans `ImportKeys`, whose docstring states the rules."""

from kvraft.core.apply.writes import Plan
from kvraft.core.checks.field_checks import invalid
from kvraft.core.format.commands import Put
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import RAISED_REVISION_MAX
from kvraft.core.format.results import EtcdResult, Refused
from kvraft.core.tables.etcd_reads import future
from kvraft.core.tables.history import Event


def plan_import(plan: Plan, command: ImportKeys) -> EtcdResult | Refused:
    """Add one step for each key to `plan`. A step's record has the revision of its event."""
    base, keys, present = command.base, command.keys, plan.revision - 1
    if base > present:
        return future(base, present)
    shift = present - base
    if keys and keys[-1].mod_revision + shift > RAISED_REVISION_MAX:
        return invalid(f"mod_revision: the store's revision would exceed {RAISED_REVISION_MAX}")
    found = [(each, plan.get(each.key)) for each in keys]
    if any(old is not None and old[2] != each.seen_revision for each, old in found):
        return EtcdResult(present, 0, (0,))
    revision = present
    for each, old in found:
        plan.revision = revision = max(each.mod_revision + shift, present + 1)
        put = Put(each.key, each.value, each.lease_id or None)
        record = plan.write(put, each.value, old, keep_lease=False)
        if isinstance(record, Refused):
            return record
        if each.version:
            created = each.create_revision + (shift if each.create_revision > base else 0)
            record = (each.value, created, revision, each.version, each.lease_id)
            plan.steps[-1] = Event(each.key, record, old, plan.cause)
    return EtcdResult(revision, len(keys), (1,))
