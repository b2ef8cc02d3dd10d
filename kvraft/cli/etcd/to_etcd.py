"""Runs `kvraft export --to-etcd`, and prints its result."""

import click

from kvraft.cli.etcd import report
from kvraft.cli.etcd.access import etcd_access, kvraft_access
from kvraft.cli.etcd.options import EtcdOptions
from kvraft.cli.ui.exit_status import failure, note, print_stderr, printing_result
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import print_json
from kvraft.formats.printable import count_of_keys
from kvraft.migration.accounts import Accounts
from kvraft.migration.choices import Choices
from kvraft.migration.comparison import Action, Comparison
from kvraft.migration.connection import CopyFailed
from kvraft.migration.copying import CopyStopped
from kvraft.migration.inventory import Inventory
from kvraft.migration.plan import Plan
from kvraft.migration.stores import begin, connected
from kvraft.migration.to_etcd import ExportRefused, Result, check, copy, refuse_exposure

NOTHING_WRITTEN = "nothing was exported"
VERSIONS_LOST = (
    "WARNING: etcd cannot take the versions of keys, which start again at 1, nor their order of "
    "modification. The export keeps the order of creation. A program that counts with versions "
    "will issue its numbers again"
)


def run(settings: Settings, options: EtcdOptions, choices: Choices) -> None:
    """Run the export and print its result. Raises Exit if it is refused or fails."""
    etcd = etcd_access(options, settings)
    stores = connected(kvraft_access(settings), etcd, settings.timeout)
    with stores as (source, target, keeper), settings.client() as kv:
        try:
            comparison = begin(
                kv, source, target, choices, etcd_option=options.option, reporter=report.REPORTER
            )
            inventory = Inventory(kv, [each.prefix for each in kv.guards()])
            refuse_exposure(comparison)
            print_stderr(VERSIONS_LOST)
            plan, planned, bump = check(comparison, inventory)
        except ExportRefused as error:
            raise failure(f"{NOTHING_WRITTEN}, because {error}", 2) from error
        except CopyFailed as error:
            raise failure(f"error: {NOTHING_WRITTEN}: {error}") from error
        _note_order(comparison, plan)
        accounts = planned.preview() if planned else Accounts(problems=inventory.problems)
        try:
            result = None if choices.dry_run else copy(comparison, plan, planned, keeper)
        except CopyStopped as error:
            raise report.stopped(error) from error
        if result is not None and result.accounts is not None:
            accounts = result.accounts
    with printing_result(NOTHING_WRITTEN if result is None else "the keys were exported"):
        _print_report(
            comparison, plan, inventory, result, bump, accounts=accounts, as_json=settings.as_json
        )


def _note_order(comparison: Comparison, plan: Plan) -> None:
    if count := sum(each.action is Action.RECREATE for each in plan.writes):
        note(f"to keep the order of creation, etcd must create {count_of_keys(count)} again")
    if comparison.detached:
        note(
            "only the final export attaches the short leases of "
            f"{count_of_keys(comparison.detached)}, because an expired key loses its position"
        )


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
