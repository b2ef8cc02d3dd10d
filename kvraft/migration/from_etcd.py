"""The import from etcd: checks, raises the revision, copies and verifies.

Each pass reads both stores in key order, and remembers the keys to write without their values.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kvraft.migration.access import Login
from kvraft.migration.accounts import Accounts
from kvraft.migration.capacity import CapacityCheck
from kvraft.migration.comparison import Comparison, Kind, Order
from kvraft.migration.connection import CopyFailed
from kvraft.migration.copying import Copier
from kvraft.migration.imported_accounts import ImportedAccounts
from kvraft.migration.leases import LeaseKeeper
from kvraft.migration.plan import Plan, make_plan
from kvraft.migration.reading import Changes, count_of
from kvraft.migration.revisions import (
    Separation,
    hides_deletions,
    separate,
    takes_versions,
)
lazy from kvraft_client import Client

OPEN_TARGET = (
    "etcd requires logins and kvraft does not, so anyone who reaches kvraft could read and change "
    "the keys: run `kvraft access on`, or pass --allow-open"
)


@dataclass(frozen=True, slots=True)
class Checked:
    """The plan of an import, and the reasons against it."""

    plan: Plan
    accounts: ImportedAccounts
    login: Login | None
    """The etcd user whose password the import sets in kvraft."""
    obstacles: list[str]
    """The reasons why kvraft would reject the writes."""
    refusals: list[str]
    """The conflicts and losses that the operator has not accepted."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of an import that has been verified."""

    separation: Separation
    accounts: Accounts
    without_password: list[str]
    revision: int
    """kvraft's revision after the import."""
    changes: Changes


def check(
    kv: Client,
    comparison: Comparison,
    etcd_login: Login | None,
    *,
    has_fences: bool,
    before_password: Callable[[], None],
) -> Checked:
    """Plan the import without writing. Raises CopyFailed.

    `before_password` is called if the import would give etcd's password to kvraft, and can raise.
    """
    choices = comparison.choices
    guarded = [] if has_fences else [each.prefix for each in kv.guards()]
    has_logins = comparison.source.connection.requires_logins()
    is_exposed = has_logins and not comparison.target.requires_logins()
    # Closing a cluster whose only administrators lack passwords would lock everybody out.
    login = etcd_login if is_exposed and choices.allow_open else None
    if login is not None:
        before_password()
    if takes_versions(comparison.target):
        comparison.order = Order.REVISIONS
    accounts = ImportedAccounts(kv, comparison, has_logins=has_logins)
    if choices.delete_extra and not comparison.source.count:
        raise CopyFailed(
            "etcd has no keys to copy, so --delete-extra would only delete kvraft's keys: check "
            "--from-etcd and --prefix"
        )
    comparison.ambiguous_revision = comparison.source.revision
    plan = make_plan(comparison, "checking")
    obstacles = [*CapacityCheck(comparison, guarded).obstacles(kv, plan), *accounts.obstacles()]
    if obstacles:
        return Checked(plan, accounts, login, obstacles, [])
    refusals = [OPEN_TARGET] if is_exposed and not choices.allow_open else []
    refusals += _conflicts(plan)
    if not choices.allow_loss:
        refusals += _losses(comparison, plan)
    return Checked(plan, accounts, login, [], refusals)


def _conflicts(plan: Plan) -> Iterator[str]:
    if keys := plan.refused[Kind.DIFFERENT]:
        yield (
            f"keys differ that are not as an import left them ({keys}): use --overwrite to replace "
            "them, or --skip-existing to keep them"
        )
    if keys := plan.refused[Kind.EXTRA]:
        yield (
            f"kvraft has keys that etcd lacks, and that are not as an import left them ({keys}): "
            "use --delete-extra to delete them, or --keep-extra to keep them"
        )
    if keys := plan.refused[Kind.NEW]:
        yield (
            f"keys were deleted in kvraft since the last import ({keys}): use --overwrite or "
            "--skip-existing to load them again"
        )


def _losses(comparison: Comparison, plan: Plan) -> Iterator[str]:
    """Yield each loss that only `--allow-loss` accepts, with the way to avoid it."""
    if comparison.order is not Order.REVISIONS:
        yield (
            "this user is not an administrator of kvraft, so versions would start again at 1, keys "
            "would lose their order and, without the right `operate`, revisions would fall: use a "
            "user with the role admin, or pass --allow-loss"
        )
    elif plan.set_back:
        yield (
            f"keys have a higher version in kvraft than in etcd ({plan.set_back}), so a program "
            "that counts with versions would issue its numbers again: use --skip-existing instead "
            "of --overwrite to keep such keys, or pass --allow-loss"
        )
    if plan.split:
        yield (
            f"keys ({plan.split}) would not share a revision with the rest of their transaction, "
            "which exceeds kvraft's limits: write them again in etcd, in smaller transactions, or "
            "pass --allow-loss"
        )
    if plan.unordered and not comparison.choices.skip_existing:
        yield (
            f"keys that another client has written to kvraft ({plan.unordered}) would not get "
            "etcd's order: use --overwrite to write them again, or pass --allow-loss"
        )
    if hides_deletions(comparison, plan):
        yield (
            "kvraft has other keys, so its history would not be compacted, and a watch that "
            "resumes from one of etcd's revisions could miss deletions: use --compact, which makes "
            "the watches of all programs read again, or pass --allow-loss"
        )


def copy(
    kv: Client, comparison: Comparison, checked: Checked, keeper: LeaseKeeper
) -> tuple[Plan, Result]:
    """Carry out the import. Return the plan that was followed, and the result.

    Raises CopyStopped.
    """
    source, plan = comparison.source, checked.plan
    with Copier(comparison, plan).resumable("import"):
        separation = separate(kv, comparison, plan)
        if not separation.is_raised:
            if comparison.choices.compact:
                raise CopyFailed("cannot compact, because this user lacks the right `operate`")
            comparison.ambiguous_revision = 0  # writing equal keys again would not help
            plan = make_plan(comparison, "checking")
    copier = Copier(comparison, plan)
    with copier.resumable("import"):
        keeper.hold(comparison.leases.ttls)
        accounts = checked.accounts.apply(checked.login)
        users = kv.access.users() if accounts.users else []
        copier.copy()
        comparison.journal.mark_verified()
        changes = source.changes()
        revision, _ = count_of(comparison.target, source.prefix)
        keeper.renew_all()
    lacking = [each.name for each in users if each.name in accounts.users and not each.has_password]
    return plan, Result(separation, accounts, lacking, revision, changes)
