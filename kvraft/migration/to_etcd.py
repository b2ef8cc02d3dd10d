"""The export to etcd: checks, copies and verifies."""

from dataclasses import dataclass
from heapq import nlargest
from typing import NamedTuple

from kvraft.migration.accounts import AccountPlan, Accounts
from kvraft.migration.comparison import Comparison, Order
from kvraft.migration.connection import PERMISSION_DENIED, Rejected
from kvraft.migration.copying import Copier
from kvraft.migration.inventory import Inventory
from kvraft.migration.leases import LeaseKeeper
from kvraft.migration.plan import Plan, make_plan
from kvraft.migration.reading import Changes, Source, count_of
from kvraft.migration.revisions import bump_for_etcd

RECREATED_REVISIONS = 200
"""The number of transactions that the expiry of a short lease may add to the final export."""


class ExportRefused(Exception):  # noqa: N818 - beside CopyFailed
    """The state of etcd forbids the export. The message says why, and what to do."""


class Checked(NamedTuple):
    """The plan of an export."""

    plan: Plan
    accounts: AccountPlan | None
    """None if roles and users cannot be copied."""
    bump: int | None
    """The amount by which the operator must raise etcd's revision, if any."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of an export that has been verified."""

    accounts: Accounts | None
    revision: int
    """etcd's revision after the export."""
    changes: Changes


def refuse_exposure(comparison: Comparison) -> None:
    """Raise ExportRefused if only kvraft protects the keys, unless the operator accepts that."""
    source, target = comparison.source.connection, comparison.target
    is_exposed = source.requires_logins() and not target.requires_logins()
    if is_exposed and not comparison.choices.allow_open:
        raise ExportRefused(
            "kvraft requires logins and etcd does not, so anyone could read the keys: run "
            "`etcdctl auth enable`, or pass --allow-open"
        )


def check(comparison: Comparison, inventory: Inventory) -> Checked:
    """Plan the export without writing. Raises ExportRefused or CopyFailed."""
    comparison.order = Order.CREATION
    if comparison.choices.keep_journal:
        comparison.detached_until = _last_early_creation(comparison.source)
    if not (comparison.was_empty or comparison.journal.exists):
        # Accept only a finished export, whose process may have been killed before its exit.
        # Only keys with leases may be missing.
        comparison.reorders_any = True
        comparison.journal.verified = comparison.source.revision
    plan = make_plan(comparison, "checking")
    comparison.journal.verified = 0  # from now on, the export itself may delete keys
    checked = Checked(plan, _account_plan(comparison, inventory), bump_for_etcd(comparison))
    if plan.is_refused:
        raise ExportRefused(
            "etcd is neither empty nor holds an interrupted export (it differs in "
            f"{next(filter(None, plan.refused.values()))}): start an etcd with empty data "
            "directories"
        )
    return checked


def _last_early_creation(source: Source) -> int:
    """Return the revision up to which created keys must not expire before the final export, or 0.

    etcd can give a key its position again only if all later keys are created again too.
    """
    newest = nlargest(RECREATED_REVISIONS, {each.create_revision for each in source.listing()})
    return newest[-1] if len(newest) == RECREATED_REVISIONS else 0


def _account_plan(comparison: Comparison, inventory: Inventory) -> AccountPlan | None:
    if inventory.problems:
        return None
    try:
        return AccountPlan(inventory.accounts, comparison.target, comparison.journal)
    except Rejected as error:
        if error.text != PERMISSION_DENIED or inventory.accounts or comparison.journal.accounts:
            raise
        return None


def copy(
    comparison: Comparison, plan: Plan, planned: AccountPlan | None, keeper: LeaseKeeper
) -> Result:
    """Carry out the export. Raises CopyStopped."""
    copier, target = Copier(comparison, plan), comparison.target
    with copier.resumable("export"):
        keeper.hold(comparison.leases.ttls)
        accounts = planned.apply() if planned else None
        copier.copy()
        changes = comparison.source.changes()
        keeper.renew_all()
        if not comparison.choices.keep_journal:
            comparison.journal.delete()
        revision, _ = count_of(target, b"")
    return Result(accounts, revision, changes)
