"""Runs `kvraft import --from-etcd`, and prints its result."""

from collections.abc import Sequence
from functools import partial
from urllib.parse import quote

import click
from click.exceptions import Exit

from kvraft.cli.etcd import report
from kvraft.cli.etcd.access import etcd_access, kvraft_access, refuse_cleartext
from kvraft.cli.etcd.options import EtcdOptions
from kvraft.cli.ui.arguments import fence_in
from kvraft.cli.ui.exit_status import failure, note, print_stderr, printing_result
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import print_json
from kvraft.formats.printable import count_of_keys
from kvraft.migration.accounts import Accounts
from kvraft.migration.choices import Choices
from kvraft.migration.comparison import OWN_PREFIX, Comparison
from kvraft.migration.connection import CopyFailed
from kvraft.migration.copying import CopyStopped
from kvraft.migration.from_etcd import Result, check, copy
from kvraft.migration.journal import JOURNALS
from kvraft.migration.plan import Plan
from kvraft.migration.stores import begin, connected

NOTHING_WRITTEN = "nothing was imported"


def run(settings: Settings, options: EtcdOptions, choices: Choices, fences: Sequence[str]) -> None:
    """Run the import and print its result. Raises Exit if it is refused or fails."""
    metadata = [("kvraft-fence", f"{quote(lock)}={token}") for lock, token in map(fence_in, fences)]
    etcd, kvraft = etcd_access(options, settings), kvraft_access(settings)
    with connected(etcd, kvraft, settings.timeout) as stores, settings.client() as kv:
        source, target, keeper = stores
        try:
            comparison = begin(
                kv,
                source,
                target,
                choices,
                etcd_option=options.option,
                reporter=report.REPORTER,
                metadata=metadata,
            )
            checked = check(
                kv,
                comparison,
                etcd.login,
                has_fences=bool(fences),
                before_password=partial(refuse_cleartext, kvraft, settings, "--ca"),
            )
        except CopyFailed as error:
            raise failure(f"error: {NOTHING_WRITTEN}: {error}") from error
        for obstacle in checked.obstacles:
            print_stderr(f"error: {NOTHING_WRITTEN}: {obstacle}")
        if checked.obstacles:
            raise Exit(1)
        plan, refusals, result = checked.plan, checked.refusals, None
        if not (choices.dry_run or refusals):
            try:
                plan, result = copy(kv, comparison, checked, keeper)
            except CopyStopped as error:
                raise report.stopped(error) from error
    with printing_result(NOTHING_WRITTEN if result is None else "the keys were imported"):
        shown = result.accounts if result else checked.accounts.preview()
        _print_report(comparison, plan, shown, result, as_json=settings.as_json)
    for refusal in refusals:
        print_stderr(f"{NOTHING_WRITTEN}, because {refusal}")
    if refusals:
        raise Exit(2)


def _print_report(
    comparison: Comparison, plan: Plan, accounts: Accounts, result: Result | None, *, as_json: bool
) -> None:
    """Print the summary. `result` is None after a dry run or a refusal."""
    source, is_verified = comparison.source, result is not None
    if as_json:
        fields = report.as_json(comparison, plan, accounts, is_verified=is_verified) | {
            "etcd_revision": source.revision,
            "kvraft_revision": result and result.revision,
            "etcd_changes": result and result.changes._asdict(),
            "revision_raised": result is not None and result.separation.is_raised,
            "compacted": result is not None and result.separation.is_compacted,
            "users_without_password": result.without_password if result else [],
        }
        print_json(fields)
    else:
        click.echo(report.summary(comparison, plan, accounts, is_verified=is_verified))
    if plan.own:
        note(
            f"etcd has {count_of_keys(plan.own.count)} under {OWN_PREFIX.decode()} ({plan.own}), "
            "where kvraft's client and commands keep their run records, schedules and leaders"
        )
    if not source.count:
        note("etcd has no keys" + " with this prefix" * bool(source.prefix))
    if result is not None:
        _print_consequences(comparison, plan, result)
    else:
        report.note_planned_accounts(accounts)


def _print_consequences(comparison: Comparison, plan: Plan, result: Result) -> None:
    revision, is_recorded = comparison.source.revision, comparison.journal.is_allowed
    report.note_leases(comparison)
    revisions = f"etcd was at {revision}, and kvraft is at {result.revision}"
    if result.separation.is_compacted:
        note(f"{revisions}. A watch that resumes from etcd's revision gets an error")
    else:
        note(f"{revisions}. Restart every program that remembers etcd's revisions")
    if plan.kept:
        note(
            f"{count_of_keys(plan.kept.count)} that you chose to keep ({plan.kept}) may have the "
            "revision of another value in etcd: restart the programs that use such keys"
        )
    if not is_recorded:
        note(
            f"this user may not write under {JOURNALS.decode()}, so a later import needs "
            "--overwrite and --delete-extra to copy changes"
        )
    report.note_accounts(result.accounts, result.without_password, "kvraft user passwd")
    if not result.changes.is_empty:
        print_stderr(
            f"WARNING: etcd has changed since revision {revision} ({result.changes}), and kvraft "
            "LACKS THESE CHANGES. Before any program moves to kvraft, stop the programs that write "
            "to etcd, and run the command again"
        )
