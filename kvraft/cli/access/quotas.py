"""`kvraft quota set|list|remove`."""

import re
from dataclasses import asdict
from typing import Any

import click

from kvraft.cli.ui.arguments import bytes_of, note_of_all_keys, prefix_of
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_removed, print_table
from kvraft.formats.printable import printable
from kvraft_client.access import Quota

UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}

app = Commands(
    name="quota", help="Manage quotas: limits on the keys under a prefix, or on a user's leases."
)

prefix_argument = click.argument(
    "prefix", required=False, metavar="PREFIX", help='The key prefix; "" selects all keys.'
)
owner_option = click.option(
    "--owner", metavar="USER", help="The user whose leases the quota limits."
)


@app.client_command("set", "kvraft quota set item/ --keys 100000 --bytes 64MiB")
@prefix_argument
@click.option(
    "--keys", type=click.IntRange(min=0, max=INT64_MAX), metavar="N", help="Maximum number of keys."
)
@click.option(
    "--bytes",
    "size",
    metavar="SIZE",
    help="Maximum total size of the keys and values, in bytes, KiB, MiB or GiB.",
)
@owner_option
@click.option(
    "--leases",
    type=click.IntRange(min=0, max=INT64_MAX),
    metavar="N",
    help="Maximum number of leases.",
)
def set_quota(
    settings: Settings,
    prefix: str | None,
    *,
    keys: int | None,
    size: str | None,
    owner: str | None,
    leases: int | None,
) -> None:
    """Limit the keys under a prefix, or with --owner the leases of a user.

    The quota replaces any earlier quota of that prefix or user. A write that would raise the usage
    above a limit is refused; deleting is always possible. A prefix's quota applies to all users and
    in every access mode.
    """
    if owner is not None and leases is not None and (prefix, keys, size) == (None, None, None):
        with settings.client() as kv:
            kv.access.set_lease_quota(owner, leases)
        print_done(settings, "quota set", {"done": "set"})
        return
    if prefix is None or (owner, leases) != (None, None):
        raise click.BadParameter(
            "give either PREFIX with --keys or --bytes, or --owner with --leases"
        )
    if keys is None and size is None:
        raise click.BadParameter("give --keys or --bytes")
    max_bytes = None if size is None else _bytes(size)
    with settings.client() as kv:
        kv.access.set_quota(bytes_of(prefix_of(prefix)), max_keys=keys, max_bytes=max_bytes)
    print_done(settings, "quota set", {"done": "set"})
    note_of_all_keys(prefix_of(prefix))


@app.client_command("list", "kvraft quota list -o json")
def list_quotas(settings: Settings) -> None:
    """List all quotas with their usage; `-o json` prints {"quotas": [...]}.

    If users have quotas on their leases, `-o json` adds {"lease_quotas": [...]}.
    """
    with settings.client() as kv:
        found, of_leases = kv.access.quotas(), kv.access.lease_quotas()
    if settings.as_json:
        more = {"lease_quotas": list(map(asdict, of_leases))} if of_leases else {}
        print_json({"quotas": [_quota_json(each) for each in found], **more})
        return
    rows = (
        (
            f"{printable(it.prefix)}*",
            it.used_keys,
            it.max_keys,
            f"{it.used_bytes} so far" if it.counting else it.used_bytes,
            it.max_bytes,
        )
        for it in found
    )
    if found or not of_leases:
        print_table(("of", "keys", "max keys", "bytes", "max bytes"), rows)
    if of_leases:
        by_user = ((printable(it.user), it.used_leases, it.max_leases) for it in of_leases)
        print_table(("user", "leases", "max leases"), by_user)


@app.client_command("remove", "kvraft quota remove item/")
@prefix_argument
@owner_option
def remove_quota(settings: Settings, prefix: str | None, *, owner: str | None) -> None:
    """Remove the quota of a prefix, or of a user's leases. Succeeds even if there is none."""
    if owner is not None and prefix is None:
        with settings.client() as kv:
            existed = any(each.user == owner for each in kv.access.lease_quotas())
            kv.access.set_lease_quota(owner, None)
        print_removed(settings, f"lease quota of {printable(owner)}", existed=existed)
        return
    if prefix is None or owner is not None:
        raise click.BadParameter("give either PREFIX or --owner")
    with settings.client() as kv:
        known = {each.prefix for each in kv.access.quotas()}
        name = bytes_of(prefix if bytes_of(prefix) in known else prefix_of(prefix))
        kv.access.remove_quota(name)
    print_removed(settings, f"quota of {printable(name)}*", existed=name in known)


def _bytes(text: str) -> int:
    if (found := re.fullmatch(r"([0-9]{1,19}) ?(KiB|MiB|GiB|)", text)) is None:
        raise click.BadParameter("--bytes must be a whole number, optionally with KiB, MiB or GiB")
    return int(found[1]) * UNITS[found[2]]


def _quota_json(quota: Quota) -> dict[str, Any]:
    figures = {name: value for name, value in asdict(quota).items() if name != "prefix"}
    return {**bytes_json("prefix", quota.prefix), **figures}
