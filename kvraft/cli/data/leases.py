"""`kvraft lease grant|keepalive|revoke|show|list`."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import click

from kvraft.cli.ui.arguments import fences_in, fences_option, idempotency_key_option
from kvraft.cli.ui.durations import TIME, period_s
from kvraft.cli.ui.exit_status import asking, note
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import bytes_json, lease_json, print_done, print_json, print_table
from kvraft.formats.printable import count_of_keys, printable
from kvraft_client._results.leases import LeaseDescription, LeaseGrant, LeaseSummary
from kvraft_client.errors import LeaseNotFound


def _owner(_context: click.Context, _option: click.Parameter, name: str | None) -> str | None:
    if name == "":
        raise click.BadParameter("expected a user name, got an empty value")
    return name


lease_id_argument = click.argument(
    "lease_id", type=click.IntRange(min=1, max=INT64_MAX), metavar="ID", help="The lease ID."
)
REVOKED_AT_ONCE = 32
"""Number of concurrent revocations, so that they share log entries."""


app = Commands(name="lease", help="Grant, renew, revoke and inspect leases.")


@app.client_command("grant", "kvraft lease grant 10")
@click.argument(
    "ttl",
    type=period_s,
    metavar=TIME,
    help="Time to live: 1s to 1d, unless `kvraft limits` allows more.",
)
@fences_option
@idempotency_key_option
def grant(
    settings: Settings, ttl: float, *, fence: tuple[str, ...], idempotency_key: str | None
) -> None:
    """Grant a lease, which expires unless `kvraft lease keepalive` renews it."""
    with settings.client() as kv:
        granted = kv.leases.grant(ttl, fence=fences_in(fence), idempotency_key=idempotency_key)
    _print_grant(settings, granted, "granted")


@app.client_command("keepalive", "kvraft lease keepalive 17")
@lease_id_argument
def keepalive(settings: Settings, lease_id: int) -> None:
    """Renew a lease once, for its full TTL. Exit status 1 if it has expired or was revoked."""
    question = f"lease show {lease_id}{settings.cluster_options}"
    with settings.client() as kv, asking(kv, question):
        renewed = kv.leases.keep_alive(lease_id)
    _print_grant(settings, renewed, "renewed")


def _print_grant(settings: Settings, lease: LeaseGrant, verb: str) -> None:
    done = f"lease {lease.lease_id} {verb} for {lease.ttl_ms / 1_000:.15g} s"
    print_done(settings, done, {"lease_id": lease_json(lease.lease_id), "ttl_ms": lease.ttl_ms})


@app.client_command("revoke", "kvraft lease revoke 17")
@click.argument(
    "lease_id",
    type=click.IntRange(min=1, max=INT64_MAX),
    required=False,
    metavar="ID",
    help="The lease ID.",
)
@click.option(
    "--owner",
    metavar="USER",
    callback=_owner,
    help="Revoke all leases of this user, even if it was removed.",
)
@fences_option
@idempotency_key_option
def revoke(
    settings: Settings,
    lease_id: int | None,
    *,
    owner: str | None,
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Revoke a lease and delete its keys.

    With --owner, this also frees the user's locks, and deletes the keys that it wrote with a TTL.
    """
    if owner is not None and lease_id is None:
        if idempotency_key is not None:
            raise click.BadParameter(
                "--idempotency-key names one request, so it cannot go with --owner"
            )
        _revoke_all(settings, owner, fence)
        return
    if owner is not None or lease_id is None:
        raise click.BadParameter("give either a lease ID or --owner USER")
    with settings.client() as kv:
        deleted = kv.leases.revoke(
            lease_id, fence=fences_in(fence), idempotency_key=idempotency_key
        )
    print_done(
        settings,
        f"lease {lease_id} revoked, {count_of_keys(deleted)} deleted",
        {"lease_id": lease_json(lease_id), "deleted": deleted},
    )


def _revoke_all(settings: Settings, owner: str, fence: Sequence[str]) -> None:
    fences = fences_in(fence)
    deleted: dict[int, int] = {}

    def revoke_one(lease: LeaseSummary) -> None:
        with suppress(LeaseNotFound):
            deleted[lease.lease_id] = kv.leases.revoke(lease.lease_id, fence=fences)

    with settings.client() as kv:
        leases = list(kv.leases.list(user=owner))
        try:
            with ThreadPoolExecutor(REVOKED_AT_ONCE) as pool:
                list(pool.map(revoke_one, leases))
        except BaseException:
            note(f"at least {len(deleted)} of {len(leases)} leases were revoked before the error")
            raise
    keys, plural = sum(deleted.values()), "" if len(deleted) == 1 else "s"
    done = f"{len(deleted)} lease{plural} of {owner} revoked, {count_of_keys(keys)} deleted"
    print_done(
        settings,
        done,
        {"user": owner, "lease_ids": [*map(lease_json, sorted(deleted))], "deleted": keys},
    )


@app.client_command("show", "kvraft lease show 17 -o json")
@lease_id_argument
def show(settings: Settings, lease_id: int) -> None:
    """Show the keys of a lease, and the minimum time that remains until the lease expires."""
    with settings.client() as kv:
        lease = kv.leases.describe(lease_id)
    if settings.as_json:
        times = {"ttl_ms": lease.ttl_ms, "remaining_ms": lease.remaining_ms}
        keys = [bytes_json("key", key) for key in lease.keys]
        print_json(
            {"lease_id": lease_json(lease.lease_id), **times, "keys": keys, **_user_json(lease)}
        )
        return
    remaining = f"{lease.remaining_ms / 1_000:.15g} of {lease.ttl_ms / 1_000:.15g} s"
    of_user = "" if lease.user is None else f" of {printable(_user_text(lease))}"
    click.echo(
        f"lease {lease.lease_id}{of_user}: {remaining} remain, {count_of_keys(len(lease.keys))}"
    )
    for key in lease.keys:
        click.echo(f"  {printable(key)}")


@app.client_command("list", "kvraft lease list")
@click.option(
    "--owner",
    metavar="USER",
    callback=_owner,
    help="Only the leases of this user, even if it was removed.",
)
def list_leases(settings: Settings, *, owner: str | None) -> None:
    """List leases; `-o json` prints {"leases": [...]}, where `keys` is the number of keys.

    A lease that a user has created also has the fields `user` and `user_removed`.
    """
    with settings.client() as kv:
        leases = list(kv.leases.list(user=owner))
    columns = ("lease_id", "ttl_ms", "remaining_ms", "keys")
    rows = [
        (lease_json(each.lease_id), each.ttl_ms, each.remaining_ms, each.keys) for each in leases
    ]
    pairs = zip(rows, leases, strict=True)
    if settings.as_json:
        records = [dict(zip(columns, row, strict=True)) | _user_json(each) for row, each in pairs]
        print_json({"leases": records})
    elif any(each.user for each in leases):
        print_table((*columns, "user"), [(*row, _user_text(each)) for row, each in pairs])
    else:
        print_table(columns, rows)


def _user_json(lease: LeaseDescription | LeaseSummary) -> dict[str, Any]:
    return {} if lease.user is None else {"user": lease.user, "user_removed": lease.user_removed}


def _user_text(lease: LeaseDescription | LeaseSummary) -> str:
    return f"{lease.user} (removed)" if lease.user_removed else lease.user or ""
