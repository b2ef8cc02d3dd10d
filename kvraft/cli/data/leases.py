"""`kvraft lease grant|keepalive|revoke|show|list`."""

from typing import Annotated

import typer

from kvraft.cli.ui.arguments import Fences, IdempotencyKey, fences_in
from kvraft.cli.ui.exit_status import asking
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import bytes_json, count_of_keys, print_done, print_json, print_records
from kvraft.formats.printable import printable
from kvraft_client.values import LeaseGrant

LeaseId = Annotated[int, typer.Argument(help="The lease ID.", metavar="ID", min=1, max=INT64_MAX)]


app = Commands(name="lease", help="Grant, renew, revoke and inspect leases.")


@app.client_command("grant", "kvraft lease grant 10")
def grant(
    settings: Settings,
    ttl: Annotated[
        float, typer.Argument(help="Time to live in seconds, 1 to 86400.", metavar="TTL")
    ],
    *,
    fence: Fences = [],  # noqa: B006 - typer needs a list as the default
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Grant a lease, which expires unless `kvraft lease keepalive` renews it."""
    with settings.client() as kv:
        granted = kv.leases.grant(ttl, fence=fences_in(fence), idempotency_key=idempotency_key)
    _print_grant(settings, granted, "granted")


@app.client_command("keepalive", "kvraft lease keepalive 17")
def keepalive(settings: Settings, lease_id: LeaseId) -> None:
    """Renew a lease once, for its full TTL. Exit status 1 if it has expired or was revoked."""
    question = f"lease show {lease_id}{settings.cluster_options}"
    with settings.client() as kv, asking(kv, question):
        renewed = kv.leases.keep_alive(lease_id)
    _print_grant(settings, renewed, "renewed")


def _print_grant(settings: Settings, lease: LeaseGrant, verb: str) -> None:
    done = f"lease {lease.lease_id} {verb} for {lease.ttl_ms / 1_000:.15g} s"
    print_done(settings, done, {"lease_id": lease.lease_id, "ttl_ms": lease.ttl_ms})


@app.client_command("revoke", "kvraft lease revoke 17")
def revoke(
    settings: Settings,
    lease_id: LeaseId,
    *,
    fence: Fences = [],  # noqa: B006
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Revoke a lease and delete its keys."""
    with settings.client() as kv:
        deleted = kv.leases.revoke(
            lease_id, fence=fences_in(fence), idempotency_key=idempotency_key
        )
    print_done(
        settings,
        f"lease {lease_id} revoked, {count_of_keys(deleted)} deleted",
        {"lease_id": lease_id, "deleted": deleted},
    )


@app.client_command("show", "kvraft lease show 17 -o json")
def show(settings: Settings, lease_id: LeaseId) -> None:
    """Show the keys of a lease, and the minimum time that remains until the lease expires."""
    with settings.client() as kv:
        lease = kv.leases.describe(lease_id)
    if settings.as_json:
        times = {"ttl_ms": lease.ttl_ms, "remaining_ms": lease.remaining_ms}
        keys = [bytes_json("key", key) for key in lease.keys]
        print_json({"lease_id": lease.lease_id, **times, "keys": keys})
        return
    remaining = f"{lease.remaining_ms / 1_000:.15g} of {lease.ttl_ms / 1_000:.15g} s"
    typer.echo(f"lease {lease.lease_id}: {remaining} remain, {count_of_keys(len(lease.keys))}")
    for key in lease.keys:
        typer.echo(f"  {printable(key)}")


@app.client_command("list", "kvraft lease list")
def list_leases(settings: Settings) -> None:
    """List all leases; `-o json` prints {"leases": [...]}, where `keys` is the number of keys."""
    with settings.client() as kv:
        leases = list(kv.leases.list())
    rows = [(each.lease_id, each.ttl_ms, each.remaining_ms, each.keys) for each in leases]
    print_records(settings, "leases", ("lease_id", "ttl_ms", "remaining_ms", "keys"), rows)
