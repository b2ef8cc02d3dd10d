"""The parts of the report that an import from etcd and an export to it have in common."""

from collections.abc import Sequence

from click.exceptions import Exit

from kvraft.cli.ui.exit_status import INTERRUPTED, failure, note, print_stderr
from kvraft.cli.ui.output import bytes_json
from kvraft.cli.ui.progress import progress
from kvraft.formats.printable import count_of_keys
from kvraft.migration.accounts import Accounts
from kvraft.migration.comparison import Comparison, Order
from kvraft.migration.copying import CopyStopped
from kvraft.migration.plan import Plan
from kvraft.migration.reporter import Reporter

NAMED = 20
"""Maximum number of names in a message. `-o json` lists all of them."""
REPORTER = Reporter(note, progress)


def stopped(error: CopyStopped) -> Exit:
    """Print why a copy has stopped, and return the exception that ends the command."""
    if error.is_interrupted:
        return failure(str(error), INTERRUPTED)
    return failure(str(error), 3 if error.is_outcome_unknown else 1)


def _properties(comparison: Comparison, plan: Plan, accounts: Accounts) -> dict[str, bool]:
    """Return, for each property of the data, whether the copy keeps it and verifies it."""
    is_exact = comparison.order is Order.REVISIONS
    is_ordered = comparison.order is not Order.QUEUES and not plan.unordered
    properties = {
        "values": True,
        "leases": not comparison.detached,
        "versions": is_exact,
        "creation_order": is_ordered,
        "modification_order": is_exact and is_ordered and not plan.untied,
        "lock_queues": True,
    }
    if accounts.is_compared or accounts.problems:
        properties["accounts"] = not accounts.problems
    return properties


def as_json(
    comparison: Comparison, plan: Plan, accounts: Accounts, *, is_verified: bool
) -> dict[str, object]:
    properties = _properties(comparison, plan, accounts)
    return {
        "loaded": plan.puts if is_verified else 0,
        "deleted": plan.deletes if is_verified else 0,
        "new": plan.new,
        "same": plan.same,
        "different": [bytes_json("key", key) for key in plan.different.first],
        "different_count": plan.different.count,
        "extra": [bytes_json("key", key) for key in plan.extra.first],
        "extra_count": plan.extra.count,
        "refused_count": sum(each.count for each in plan.refused.values()),
        "expired": comparison.expired,
        "leases": len(comparison.leases.ttls),
        "roles": accounts.roles,
        "users": accounts.users,
        "account_problems": accounts.problems,
        "account_changes": {"added": accounts.added, "removed": accounts.removed},
        "extra_rights": accounts.extra,
        "verified": is_verified,
        "compared": [name for name, is_kept in properties.items() if is_kept and is_verified],
        "not_kept": [name for name, is_kept in properties.items() if not is_kept],
    }


def summary(comparison: Comparison, plan: Plan, accounts: Accounts, *, is_verified: bool) -> str:
    source, keys = comparison.source, count_of_keys(plan.source_keys)
    if is_verified:
        parts = [f"loaded {count_of_keys(plan.puts)}"]
    elif comparison.choices.dry_run:
        parts = [f"would load {count_of_keys(plan.puts)}"]
    else:
        parts = ["loaded 0 keys"]
    if plan.same:
        parts.append(f"{plan.same} already present")
    if plan.different:
        what = (
            "value, lease or version" if comparison.order is Order.REVISIONS else "value or lease"
        )
        parts.append(f"{plan.different.count} with a different {what} ({plan.different})")
    if plan.extra:
        fate = "deleted from" if is_verified and plan.deletes else "only in"
        parts.append(f"{plan.extra.count} {fate} {comparison.target.name} ({plan.extra})")
    if comparison.expired:
        parts.append(f"{comparison.expired} left out because the lease has ended")
    if is_verified:
        properties = _properties(comparison, plan, accounts)
        names = ", ".join(name.replace("_", " ") for name, is_kept in properties.items() if is_kept)
        if accounts.extra and not accounts.problems:
            names += f" ({comparison.target.name} has additional rights)"
        return (
            f"{', '.join(parts)}; verified {count_of_keys(plan.same + plan.puts)} against "
            f"{source.name}'s revision {source.revision}: {names}"
        )
    return f"{', '.join(parts)}; {source.name} has {keys} at revision {source.revision}"


def listed(names: Sequence[str]) -> str:
    return ", ".join([*names[:NAMED], *["..."] * (len(names) > NAMED)])


def note_leases(comparison: Comparison) -> None:
    if ttls := comparison.leases.ttls:
        note(
            f"leases keep their IDs, and their TTLs start again now ({len(ttls)} in all): the "
            f"first expires in {min(ttls.values())} s, unless its holder renews it in "
            f"{comparison.target.name}"
        )


def note_accounts(accounts: Accounts, without_password: Sequence[str], command: str) -> None:
    """Print the result of copying roles and users, and the steps that remain for the operator.

    `command` is the shell command that sets a password in the target.
    """
    if accounts.roles or accounts.users:
        note(f"roles copied: {len(accounts.roles)}; users copied: {len(accounts.users)}")
    if without_password:
        print_stderr(
            f"TO DO: passwords cannot be copied. Run `{command} NAME` for each user that logs in "
            f"with a password: {listed(without_password)}"
        )
    _note_differences(accounts)


def note_planned_accounts(accounts: Accounts) -> None:
    if accounts.is_compared:
        note(
            f"roles to copy: {len(accounts.roles)}; users to copy: {len(accounts.users)}; roles, "
            f"users and rights to add: {accounts.added}, and to remove: {accounts.removed}"
        )
    _note_differences(accounts)


def _note_differences(accounts: Accounts) -> None:
    for problem in accounts.problems:
        print_stderr(f"TO DO: {problem}")
    for right in accounts.extra:
        print_stderr(
            f"TO DO: only the target has {right}, which is kept: remove it unless you intend it"
        )
