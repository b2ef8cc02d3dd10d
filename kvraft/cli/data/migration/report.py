"""The parts of the report that an import from etcd and an export to it have in common."""

from collections.abc import Sequence

from kvraft.cli.data.migration.accounts import Accounts
from kvraft.cli.data.migration.comparison import Comparison
from kvraft.cli.data.migration.plan import Plan
from kvraft.cli.ui.exit_status import note, tell
from kvraft.cli.ui.output import bytes_json, count_of_keys

NAMED = 20
"""Maximum number of names in a message. `-o json` lists all of them."""


def as_json(
    comparison: Comparison, plan: Plan, accounts: Accounts, *, is_verified: bool
) -> dict[str, object]:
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
        "verified": is_verified,
    }


def summary(comparison: Comparison, plan: Plan, *, is_verified: bool) -> str:
    source, keys = comparison.source, count_of_keys(plan.source_keys)
    if is_verified:
        told = [f"loaded {count_of_keys(plan.puts)}"]
    elif comparison.choices.dry_run:
        told = [f"would load {count_of_keys(plan.puts)}"]
    else:
        told = ["loaded 0 keys"]
    if plan.same:
        told.append(f"{plan.same} already present")
    if plan.different:
        told.append(f"{plan.different.count} with a different value or lease ({plan.different})")
    if plan.extra:
        fate = "deleted from" if is_verified and plan.deletes else "only in"
        told.append(f"{plan.extra.count} {fate} {comparison.target.name} ({plan.extra})")
    if comparison.expired:
        told.append(f"{comparison.expired} left out because the lease has ended")
    if is_verified:
        return (
            f"{', '.join(told)}; verified {keys} against {source.name}'s revision {source.revision}"
        )
    return f"{', '.join(told)}; {source.name} has {keys} at revision {source.revision}"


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
        tell(
            f"TO DO: passwords cannot be copied. Run `{command} NAME` for each user that logs in "
            f"with a password: {listed(without_password)}"
        )
    for problem in accounts.problems:
        tell(f"TO DO: {problem}")
