"""lease grant, keepalive, revoke, show, list."""

from typing import Annotated

import typer

from kvraft.cli.ui.arguments import Fences, IdempotencyKey, fences_in
from kvraft.cli.ui.exit_status import asking
from kvraft.cli.ui.help_pages import Commands
from kvraft.cli.ui.options import INT64_MAX, Settings, client_command
from kvraft.cli.ui.output import (
    count_of_keys,
    lease_json,
    print_done,
    print_json,
    print_table,
    printable,
)

LeaseId = Annotated[int, typer.Argument(help="The lease ID.", metavar="ID", min=1, max=INT64_MAX)]


app = Commands(help="Leases: grant, renew, revoke, show.")


@app.command("grant", epilog="Example: kvraft lease grant 10")
@client_command
def grant(
    settings: Settings,
    ttl: Annotated[float, typer.Argument(help="Seconds, 1 to 86400.", metavar="TTL")],
    *,
    fence: Fences = [],  # noqa: B006 - how typer is told of a list that may be empty
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Grant a lease. It is not renewed automatically: see `lease keepalive`."""
    with settings.client() as kv:
        granted = kv.leases.grant(ttl, fence=fences_in(fence), idempotency_key=idempotency_key)
    print_done(
        settings,
        f"lease {granted.lease_id} granted for {granted.ttl_ms / 1_000:g} s",
        {"lease_id": granted.lease_id, "ttl_ms": granted.ttl_ms},
    )


@app.command("keepalive", epilog="Example: kvraft lease keepalive 17")
@client_command
def keepalive(settings: Settings, lease_id: LeaseId) -> None:
    """Renew a lease once, for its full TTL. Exit status 1 if it has ended."""
    question = f"lease show {lease_id}{settings.cluster_options}"
    with settings.client() as kv, asking(kv, question):
        renewed = kv.leases.keep_alive(lease_id)
    print_done(
        settings,
        f"lease {renewed.lease_id} renewed for {renewed.ttl_ms / 1_000:g} s",
        {"lease_id": renewed.lease_id, "ttl_ms": renewed.ttl_ms},
    )


@app.command("revoke", epilog="Example: kvraft lease revoke 17")
@client_command
def revoke(
    settings: Settings,
    lease_id: LeaseId,
    *,
    fence: Fences = [],  # noqa: B006
    idempotency_key: IdempotencyKey = None,
) -> None:
    """End a lease and delete its keys."""
    with settings.client() as kv:
        deleted = kv.leases.revoke(
            lease_id, fence=fences_in(fence), idempotency_key=idempotency_key
        )
    print_done(
        settings,
        f"lease {lease_id} revoked, {count_of_keys(deleted)} deleted",
        {"lease_id": lease_id, "deleted": deleted},
    )


@app.command("show", epilog="Example: kvraft lease show 17 -o json")
@client_command
def show(settings: Settings, lease_id: LeaseId) -> None:
    """Show the remaining time of a lease (a lower bound) and its keys."""
    with settings.client() as kv:
        lease = kv.leases.describe(lease_id)
    if settings.as_json:
        print_json(lease_json(lease))
        return
    remaining = f"{lease.remaining_ms / 1_000:g} of {lease.ttl_ms / 1_000:g} s"
    typer.echo(f"lease {lease.lease_id}: {remaining} remain, {count_of_keys(len(lease.keys))}")
    for key in lease.keys:
        typer.echo(f"  {printable(key)}")


@app.command("list", epilog="Example: kvraft lease list")
@client_command
def list_leases(settings: Settings) -> None:
    """List all leases; `-o json` prints {"leases": [...]}, where `keys` is the number of keys."""
    with settings.client() as kv:
        leases = list(kv.leases.list())
    rows = [(each.lease_id, each.ttl_ms, each.remaining_ms, each.keys) for each in leases]
    columns = ("lease_id", "ttl_ms", "remaining_ms", "keys")
    if settings.as_json:
        print_json({"leases": [dict(zip(columns, row, strict=True)) for row in rows]})
    else:
        print_table(columns, rows)
