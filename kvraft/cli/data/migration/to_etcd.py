"""Runs `kvraft export --to-etcd`: checks, copies and verifies."""

from dataclasses import dataclass
from heapq import nlargest

import click

from kvraft.cli.data.migration import report
from kvraft.cli.data.migration.access import etcd_access, kvraft_access
from kvraft.cli.data.migration.accounts import AccountPlan, Accounts
from kvraft.cli.data.migration.comparison import Action, Comparison, Order
from kvraft.cli.data.migration.connection import PERMISSION_DENIED, CopyFailed, Rejected
from kvraft.cli.data.migration.copying import Copier
from kvraft.cli.data.migration.inventory import Inventory
from kvraft.cli.data.migration.leases import LeaseKeeper
from kvraft.cli.data.migration.options import Choices, EtcdOptions
from kvraft.cli.data.migration.plan import Plan, make_plan
from kvraft.cli.data.migration.reading import Changes, Source, count_of
from kvraft.cli.data.migration.revisions import bump_for_etcd
from kvraft.cli.data.migration.stores import begin, connected
from kvraft.cli.ui.exit_status import failure, note, print_stderr, printing_result
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import count_of_keys, print_json

NOTHING_WRITTEN = "nothing was exported"
VERSIONS_LOST = (
    "WARNING: etcd cannot take the versions of keys, which start again at 1, nor their order of "
    "modification. The export keeps the order of creation. A program that counts with versions "
    "will issue its numbers again"
)
RECREATED_REVISIONS = 200
"""The number of transactions that the expiry of a short lease may add to the final export."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of an export that has been verified."""

    accounts: Accounts | None
    revision: int
    """etcd's revision after the export."""
    changes: Changes


def run(settings: Settings, options: EtcdOptions, choices: Choices) -> None:
    """Run the export and print its result. Raises Exit if it is refused or fails."""
    etcd = etcd_access(options, settings)
    stores = connected(kvraft_access(settings), etcd, settings.timeout)
    with stores as (source, target, keeper), settings.client() as kv:
        try:
            comparison = begin(kv, source, target, options, choices)
            inventory = Inventory(kv, [each.prefix for each in kv.guards()])
            is_exposed = source.requires_logins() and not target.requires_logins()
            if is_exposed and not choices.allow_open:
                raise failure(
                    f"{NOTHING_WRITTEN}, because kvraft requires logins and etcd does not, so "
                    "anyone could read the keys: run `etcdctl auth enable`, or pass --allow-open",
                    2,
                )
            print_stderr(VERSIONS_LOST)
            comparison.order = Order.CREATION
            if choices.keep_journal:
                comparison.detached_until = _last_early_creation(comparison.source)
            if not (comparison.was_empty or comparison.journal.exists):
                # Accept only a finished export, whose process may have been killed before its exit.
                # Only keys with leases may be missing.
                comparison.reorders_any = True
                comparison.journal.verified = comparison.source.revision
            plan = make_plan(comparison, "checking")
            comparison.journal.verified = 0  # from now on, the export itself may delete keys
            planned = _account_plan(comparison, inventory)
            bump = bump_for_etcd(comparison)
        except CopyFailed as error:
            raise failure(f"error: {NOTHING_WRITTEN}: {error}") from error
        if plan.is_refused:
            raise failure(
                f"{NOTHING_WRITTEN}, because etcd is neither empty nor holds an interrupted export "
                f"(it differs in {next(filter(None, plan.refused.values()))}): start an etcd with "
                "empty data directories",
                2,
            )
        _note_order(comparison, plan)
        accounts = planned.preview() if planned else Accounts(problems=inventory.problems)
        result = None if choices.dry_run else _copy(comparison, plan, planned, keeper)
        if result is not None and result.accounts is not None:
            accounts = result.accounts
    with printing_result(NOTHING_WRITTEN if result is None else "the keys were exported"):
        _print_report(
            comparison, plan, inventory, result, bump, accounts=accounts, as_json=settings.as_json
        )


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


def _note_order(comparison: Comparison, plan: Plan) -> None:
    if count := sum(each.action is Action.RECREATE for each in plan.writes):
        note(f"to keep the order of creation, etcd must create {count_of_keys(count)} again")
    if comparison.detached:
        note(
            "only the final export attaches the short leases of "
            f"{count_of_keys(comparison.detached)}, because an expired key loses its position"
        )


def _copy(
    comparison: Comparison, plan: Plan, planned: AccountPlan | None, keeper: LeaseKeeper
) -> Result:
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


def _print_report(
    comparison: Comparison,
    plan: Plan,
    inventory: Inventory,
    result: Result | None,
    bump: int | None,
    *,
    accounts: Accounts,
    as_json: bool,
) -> None:
    """Print the summary. `result` is None after a dry run."""
    revision, is_verified = comparison.source.revision, result is not None
    if as_json:
        fields = report.as_json(comparison, plan, accounts, is_verified=is_verified) | {
            "kvraft_revision": revision,
            "etcd_revision": result and result.revision,
            "kvraft_changes": result and result.changes._asdict(),
            "bump_revision": bump,
            "users_with_password": inventory.with_password,
            "not_copied": inventory.losses,
        }
        print_json(fields)
    else:
        click.echo(report.summary(comparison, plan, accounts, is_verified=is_verified))
        if bump is not None:
            click.echo(f"raise etcd's revision with: --bump-revision {bump} --mark-compacted")
    for what, names in inventory.losses.items():
        note(f"etcd cannot hold {what.replace('_', ' ')}: {report.listed(names)}")
    if result is None:
        report.note_planned_accounts(accounts)
        return
    report.note_leases(comparison)
    report.note_accounts(accounts, inventory.with_password, "etcdctl user passwd")
    if bump is not None:
        print_stderr(
            f"TO DO: kvraft was at revision {revision}, and etcd is at {result.revision}. Before "
            "any program moves, save a snapshot of etcd, and start every member from the result of "
            f"`etcdutl snapshot restore --bump-revision {bump} --mark-compacted`. Otherwise "
            "restart every program that remembers revisions"
        )
    if comparison.choices.keep_journal and comparison.journal.exists:
        print_stderr(
            f"TO DO: etcd LACKS ALL CHANGES after kvraft's revision {revision}. Before any program "
            "moves, stop the programs that write to kvraft, and run the command again without "
            "--keep-journal"
        )
    elif not result.changes.is_empty:
        print_stderr(
            f"WARNING: kvraft has changed since revision {revision} ({result.changes}), and etcd "
            "LACKS THESE CHANGES. Stop the programs that write to kvraft, and export again into an "
            "empty etcd"
        )
