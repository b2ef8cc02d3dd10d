"""Runs `kvraft import --from-etcd` in three passes: check, copy and verify.

Each pass reads both stores in key order, so the memory does not grow with the number of keys, and
an interrupted import needs no saved state.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from urllib.parse import quote

import typer

from kvraft.cli.data.from_etcd.access import etcd_access, kvraft_access
from kvraft.cli.data.from_etcd.comparison import Comparison
from kvraft.cli.data.from_etcd.connection import Connection, ImportFailed, Unanswered
from kvraft.cli.data.from_etcd.copying import Copier
from kvraft.cli.data.from_etcd.leases import LeaseKeeper
from kvraft.cli.data.from_etcd.options import Choices, EtcdOptions
from kvraft.cli.data.from_etcd.plan import Plan
from kvraft.cli.data.from_etcd.reading import Source, count_of
from kvraft.cli.data.from_etcd.report import Result, print_report, progress
from kvraft.cli.data.versions import is_below_version
from kvraft.cli.ui.arguments import fences_in
from kvraft.cli.ui.exit_status import INTERRUPTED, failure, printing_result, tell
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import count_of_keys
from kvraft_client.errors import KvraftError
from kvraft_client.policy.retry import OLDER_NODE

if TYPE_CHECKING:
    from kvraft_client import Client

ETCD_VERSION = 5
"""The first cluster version that accepts writes through etcd's API."""
DIRECTION = "give etcd's addresses to --from-etcd, and kvraft's to --endpoints"
NOTHING_WRITTEN = "nothing was imported"


def import_from_etcd(
    settings: Settings, options: EtcdOptions, choices: Choices, fences: list[str]
) -> None:
    """Run the import and print its result. Raises typer.Exit if it is refused or fails."""
    metadata = [
        ("kvraft-fence", f"{quote(lock)}={token}") for lock, token in fences_in(fences) or ()
    ]
    source_access, target_access = etcd_access(options), kvraft_access(settings)
    with (
        Connection(source_access, settings.timeout) as source,
        Connection(target_access, settings.timeout) as target,
        Connection(target_access, settings.timeout) as renewing,
    ):
        try:
            with settings.client() as kv:
                comparison = _begin(kv, source, target, choices)
                plan = _checked_plan(kv, comparison, has_fences=bool(fences))
        except ImportFailed as error:
            raise failure(f"error: {NOTHING_WRITTEN}: {error}") from error
        conflicts = list(_conflicts(plan, choices))
        result = None
        if not (choices.dry_run or conflicts):
            result = _copy(
                comparison, plan, LeaseKeeper(target, renewing), Copier(comparison, metadata)
            )
    with printing_result(NOTHING_WRITTEN if result is None else "the keys were imported"):
        print_report(comparison, plan, result, as_json=settings.as_json)
    for conflict in conflicts:
        tell(f"{NOTHING_WRITTEN}, because {conflict}")
    if conflicts:
        raise typer.Exit(2)


def _begin(kv: "Client", source: Connection, target: Connection, choices: Choices) -> Comparison:
    """Check that the two stores suit an import, and choose the revision to read."""
    if is_below_version(kv, ETCD_VERSION):
        raise ImportFailed(
            f"an import from etcd needs cluster version {ETCD_VERSION}: upgrade all nodes, and "
            "check `kvraft upgrade`"
        )
    count_of(target, choices.prefix)
    keys = Source(source, choices.prefix)
    if source.cluster_id == target.cluster_id:
        raise ImportFailed(f"--from-etcd and --endpoints name the same cluster: {DIRECTION}")
    if choices.delete_extra and not keys.count:
        raise ImportFailed(
            "etcd has no keys to copy, so --delete-extra would only delete kvraft's keys: check "
            "--from-etcd and --prefix"
        )
    return Comparison(keys, target, choices)


def _checked_plan(kv: "Client", comparison: Comparison, *, has_fences: bool) -> Plan:
    try:
        guarded = [each.prefix for each in kv.guards()]
    except KvraftError as error:
        if error.reason != OLDER_NODE:
            raise
        # The target has answered a call of etcd's API, which no older node serves.
        raise ImportFailed(f"--endpoints names an etcd cluster: {DIRECTION}") from error
    plan = Plan(comparison, [] if has_fences else guarded)
    with progress("checking", comparison.source.count) as advance:
        plan.make(advance)
    obstacles = list(plan.obstacles(kv))
    for obstacle in obstacles:
        tell(f"error: {NOTHING_WRITTEN}: {obstacle}")
    if obstacles:
        raise typer.Exit(1)
    return plan


def _conflicts(plan: Plan, choices: Choices) -> Iterator[str]:
    if plan.different and not (choices.overwrite or choices.skip_existing):
        yield "keys differ: use --overwrite to replace them, or --skip-existing to keep them"
    if plan.extra and not (choices.keep_extra or choices.delete_extra):
        yield (
            "kvraft has keys that etcd lacks, and etcd may have deleted them since an earlier "
            "import: use --delete-extra to delete them, or --keep-extra to keep them"
        )


def _copy(comparison: Comparison, plan: Plan, keeper: LeaseKeeper, copier: Copier) -> Result:
    source = comparison.source
    with _resumable(copier, plan), keeper:
        keeper.hold(comparison.leases.ttls)
        if plan.puts or plan.deletes:
            with progress("copying", source.count) as advance:
                copier.copy(advance)
        with progress("verifying", source.count) as advance:
            copier.verify(advance)
        changes = source.changes()
        revision, _ = count_of(comparison.target, source.prefix)
        keeper.renew_all()
    return Result(copier.loaded, copier.deleted, revision, changes)


@contextmanager
def _resumable(copier: Copier, plan: Plan) -> Iterator[None]:
    """If the import fails or is interrupted, print its progress and how to resume."""
    try:
        yield
    except (ImportFailed, KeyboardInterrupt) as error:
        why, status = "interrupted", INTERRUPTED
        if isinstance(error, ImportFailed):
            why, status = (
                str(error),
                3 if isinstance(error, Unanswered) and copier.is_writing else 1,
            )
        raise failure(
            f"the import stopped after loading {copier.loaded} of {count_of_keys(plan.puts)}, and "
            f"is not verified: {why}; run the command again to finish the import",
            status,
        ) from error
