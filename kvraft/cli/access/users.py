"""`kvraft user add|list|grant|revoke|passwd|disable|enable|remove`."""

import shlex
import sys
from collections.abc import Sequence
from getpass import getpass
from typing import Any

import click

from kvraft.cli.access.tokens import token_json, warn_of
from kvraft.cli.ui.exit_status import failure
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import lease_json, print_done, print_json, print_table
from kvraft.formats.printable import printable
from kvraft.formats.text_file import as_text
from kvraft_client._config.credential import read_secret
from kvraft_client.access import User

app = Commands(name="user", help="Manage users, with their roles, passwords and certificate names.")

name_argument = click.argument("name", metavar="NAME", help="The user's name.")
roles_argument = click.argument("roles", nargs=-1, metavar="ROLE", help="The roles' names.")
certificates_option = click.option(
    "--certificate",
    "certificates",
    multiple=True,
    metavar="NAME",
    help="A URI, DNS name or common name by which a client certificate identifies the user. "
    "May be repeated.",
)


@app.client_command("add", "kvraft user add billing --role billing")
@name_argument
@click.option(
    "--role",
    "roles",
    multiple=True,
    metavar="ROLE",
    help="A role of the user, such as admin, operator or viewer. May be repeated.",
)
@certificates_option
def add_user(
    settings: Settings, name: str, *, roles: tuple[str, ...], certificates: tuple[str, ...]
) -> None:
    """Create a user.

    The user needs a credential: --certificate, `kvraft token create` or `kvraft user passwd`.
    """
    if ":" in name:
        raise click.BadParameter(
            "the name must not contain a colon: set the password with `kvraft user passwd`"
        )
    with settings.client() as kv:
        kv.access.add_user(name, roles=roles, certificate_names=certificates)
    print_done(settings, f"user {name} added", {"done": "added"})


@app.client_command("list", "kvraft user list -o json")
@click.argument("name", required=False, metavar="NAME", help="Show only this user.")
def list_users(settings: Settings, name: str | None) -> None:
    """List the users with their roles and credentials; `-o json` prints {"users": [...]}.

    A certificate name matches a certificate's URI, DNS name or common name, unless it is marked
    "common name only". A role named viewer, operator or admin that was created through etcd's API
    is shown with the prefix "etcd:", to distinguish it from the built-in role of that name.
    """
    with settings.client() as kv:
        found = [each for each in kv.access.users() if name in (None, each.name)]
    if name is not None and not found:
        raise failure(f"error: there is no user {name}")
    if settings.as_json:
        print_json({"users": [_user_json(each) for each in found]})
    else:
        columns = ("name", "state", "roles", "certificates", "password", "tokens")
        print_table(columns, map(_user_row, found))


@app.client_command("grant", "kvraft user grant billing viewer")
@name_argument
@roles_argument
@certificates_option
def grant(
    settings: Settings, name: str, roles: tuple[str, ...], *, certificates: tuple[str, ...]
) -> None:
    """Give roles or certificate names to a user."""
    _require_change(roles, certificates)
    _update(settings, name, add_roles=roles, add_certificate_names=certificates)


@app.client_command("revoke", "kvraft user revoke billing viewer")
@name_argument
@roles_argument
@certificates_option
def revoke(
    settings: Settings, name: str, roles: tuple[str, ...], *, certificates: tuple[str, ...]
) -> None:
    """Take roles or certificate names from a user. Watches that lose their right end at once."""
    _require_change(roles, certificates)
    _update(settings, name, remove_roles=roles, remove_certificate_names=certificates)


@app.client_command("passwd", "kvraft user passwd alice")
@name_argument
@click.option("--new-password-file", metavar="FILE", help="File with the new password.")
@click.option("--remove", is_flag=True, help="Remove the password.")
def passwd(settings: Settings, name: str, *, new_password_file: str | None, remove: bool) -> None:
    """Set or remove a user's password.

    The new password comes from --new-password-file, a prompt, or the first line of stdin. Earlier
    logins become invalid.
    """
    if remove and new_password_file is not None:
        raise click.BadParameter("give either --new-password-file or --remove")
    with settings.client() as kv:
        password = None if remove else _new_password(name, new_password_file)
        change = kv.access.set_password(name, password)
    done = "removed" if remove else "set"
    print_done(settings, f"password of {name} {done}", {"done": done})
    warn_of(change)


@app.client_command("disable", "kvraft user disable billing")
@name_argument
def disable(settings: Settings, name: str) -> None:
    """Refuse all credentials of a user. Its leases and locks expire after their TTL."""
    _update(settings, name, done="disabled", enabled=False)


@app.client_command("enable", "kvraft user enable billing")
@name_argument
def enable(settings: Settings, name: str) -> None:
    """Accept the credentials of a disabled user again."""
    _update(settings, name, done="enabled", enabled=True)


@app.client_command("remove", "kvraft user remove billing")
@name_argument
def remove_user(settings: Settings, name: str) -> None:
    """Remove a user and its credentials. Lists the user's leases, which expire after their TTL."""
    with settings.client() as kv:
        removal = kv.access.remove_user(name)
    count, ids = removal.lease_count, [*map(lease_json, removal.lease_ids)]
    answer = {"done": "removed", "lease_count": count, "lease_ids": ids} if count else None
    print_done(settings, f"user {name} removed", answer or {"done": "removed"})
    if count and not settings.as_json:
        more = f", and {count - len(ids)} more" if count > len(ids) else ""
        option = printable(shlex.join(["--owner", name]))
        click.echo(f"leases that remain until they expire: {', '.join(map(str, ids))}{more}")
        click.echo(
            f"see `kvraft lease list {option}`, or end them with `kvraft lease revoke {option}`"
        )
    warn_of(removal)


def _require_change(roles: Sequence[str], certificates: Sequence[str]) -> None:
    if not roles and not certificates:
        raise click.BadParameter("give a role or --certificate")


def _update(settings: Settings, name: str, done: str = "changed", **changes: Any) -> None:
    with settings.client() as kv:
        change = kv.access.update_user(name, **changes)
    print_done(settings, f"user {name} {done}", {"done": done})
    warn_of(change)


def _new_password(name: str, file: str | None) -> str:
    if file is not None:
        return read_secret("password", file)
    if sys.stdin is None:
        raise failure("error: cannot read the password, because standard input is closed")
    if not sys.stdin.isatty():
        return _first_line_of_stdin()
    password = getpass(f"New password of {printable(name)}: ")
    if getpass("Repeat the password: ") != password:
        raise failure("error: the password was not set, because the two entries differ")
    return password


def _first_line_of_stdin() -> str:
    line = as_text(sys.stdin.buffer, "replace", "\n").readline()
    if "\ufffd" in line:
        raise failure("error: cannot read the password, because it is not in UTF-8 or UTF-16")
    return line.rstrip("\r\n")


def _user_json(user: User) -> dict[str, Any]:
    return {
        "name": user.name,
        "enabled": user.enabled,
        "roles": user.roles,
        "certificate_names": user.certificate_names,
        "common_names": user.common_names,
        "has_password": user.has_password,
        "tokens": [token_json(each) for each in user.tokens],
    }


def _user_row(user: User) -> tuple[object, ...]:
    common_names = (f"{name} (common name only)" for name in user.common_names)
    return (
        printable(user.name),
        "enabled" if user.enabled else "disabled",
        printable(", ".join(user.roles)),
        "\n".join(map(printable, (*user.certificate_names, *common_names))),
        "yes" if user.has_password else None,
        len(user.tokens) or None,
    )
