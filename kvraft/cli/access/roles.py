"""`kvraft role set|list|grant|revoke|remove`."""

from collections.abc import Callable
from typing import Any

import click

from kvraft.cli.access.tokens import warn_of
from kvraft.cli.ui.exit_status import failure
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_table
from kvraft.formats.printable import printable
from kvraft_client.access import RANGED_VERBS, Grant, Role
lazy from kvraft.cli.access import integrations

app = Commands(name="role", help="Manage roles: named sets of rights to keys and locks.")

name_argument = click.argument("name", metavar="NAME", help="The role's name.")
grants_argument = click.argument(
    "grants",
    nargs=-1,
    metavar="GRANT",
    help="Verbs and their target in one argument, such as 'read,write item/'. See `kvraft role set "
    "--help`.",
)


middleware_option = click.option(
    "--middleware",
    multiple=True,
    metavar="ROUTE",
    help="The grants of the Idempotency-Key middleware for a method and a path, such as 'POST "
    "/orders'. They include the paths below it whose next segment starts with 0-9 or a-f. "
    "'POST /orders/*' grants /orders and all paths below it. Repeatable.",
)
idempotent_option = click.option(
    "--idempotent",
    multiple=True,
    metavar="NAME",
    help="The grants of @idempotent(NAME), and of all names that start with NAME/. Repeatable.",
)
once_option = click.option(
    "--once",
    multiple=True,
    metavar="NAME",
    help="The grants of kv.once(NAME). They include the records of names that start with NAME/. "
    "Repeatable.",
)
election_option = click.option(
    "--election", multiple=True, metavar="NAME", help="The grants of kv.election(NAME). Repeatable."
)
celery_beat_option = click.option(
    "--celery-beat",
    multiple=True,
    metavar="NAME",
    help="The grants of Celery beat. NAME is kvraft_schedule_name, or else the application's name. "
    "Repeatable.",
)
apscheduler_option = click.option(
    "--apscheduler",
    multiple=True,
    metavar="NAME",
    help="The grants of APScheduler's OnceExecutor(NAME). Repeatable.",
)


@app.client_command("set", "kvraft role set billing 'read,write item/' 'lock jobs/billing/'")
@name_argument
@grants_argument
@middleware_option
@idempotent_option
@once_option
@election_option
@celery_beat_option
@apscheduler_option
def set_role(
    settings: Settings,
    name: str,
    grants: tuple[str, ...],
    *,
    middleware: tuple[str, ...],
    idempotent: tuple[str, ...],
    once: tuple[str, ...],
    election: tuple[str, ...],
    celery_beat: tuple[str, ...],
    apscheduler: tuple[str, ...],
) -> None:
    """Create a role, or replace all of its grants.

    The verbs are `read` and `write` for keys, `lock` for lock names, and `see` for names in
    listings. `write` does not include `read`. The verbs `operate` (leadership and members),
    `backup` and `admin` (everything) take no target.

    A target that ends in / or * is a prefix, so * alone is everything. Any other word is one key or
    lock name. The explicit forms are `key K`, `prefix P`, and `from START to END`, which excludes
    END.

    The options, such as --idempotent, add all grants that one of the Python integrations needs.
    """
    parsed = _gathered(grants, middleware, idempotent, once, election, celery_beat, apscheduler)
    with settings.client() as kv:
        change = kv.access.set_role(name, parsed)
    _print_change(settings, f"role {name} set to", "set", parsed)
    warn_of(change)


@app.client_command("list", "kvraft role list -o json")
@click.argument("name", required=False, metavar="NAME", help="Show only this role.")
def list_roles(settings: Settings, name: str | None) -> None:
    """List the roles with their grants; `-o json` prints {"roles": [...]}."""
    with settings.client() as kv:
        found = [each for each in kv.access.roles() if name in (None, each.name)]
    if name is not None and not found:
        raise failure(f"error: there is no role {name}")
    if settings.as_json:
        print_json({"roles": [role_json(each) for each in found]})
        return
    rows = (
        (printable(it.name), "\n".join(map(str, it.grants)), "built in" if it.built_in else None)
        for it in found
    )
    print_table(("name", "grants", "note"), rows)


@app.client_command("grant", "kvraft role grant billing 'read price/'")
@name_argument
@grants_argument
@middleware_option
@idempotent_option
@once_option
@election_option
@celery_beat_option
@apscheduler_option
def grant(
    settings: Settings,
    name: str,
    grants: tuple[str, ...],
    *,
    middleware: tuple[str, ...],
    idempotent: tuple[str, ...],
    once: tuple[str, ...],
    election: tuple[str, ...],
    celery_beat: tuple[str, ...],
    apscheduler: tuple[str, ...],
) -> None:
    """Add grants to a role.

    The options, such as --idempotent, add all grants that one of the Python integrations needs.
    """
    parsed = _gathered(grants, middleware, idempotent, once, election, celery_beat, apscheduler)
    with settings.client() as kv:
        kv.access.update_role(name, grant=parsed)
    _print_change(settings, f"role {name} has gained", "granted", parsed)


@app.client_command("revoke", "kvraft role revoke billing 'read price/'")
@name_argument
@click.argument(
    "grants",
    nargs=-1,
    required=True,
    metavar="GRANT",
    help="Verbs and their target in one argument, such as 'read,write item/'. See `kvraft role set "
    "--help`.",
)
def revoke(settings: Settings, name: str, grants: tuple[str, ...]) -> None:
    """Remove grants from a role. Watches that lose their right end at once.

    Give each grant as `kvraft role list` shows it. To narrow a grant, use `kvraft role set`.
    """
    parsed = [each for text in grants for each in Grant.parse(text)]
    with settings.client() as kv:
        change = kv.access.update_role(name, revoke=parsed)
    _print_change(settings, f"role {name} has lost", "revoked", parsed)
    warn_of(change)


@app.client_command("remove", "kvraft role remove billing")
@name_argument
def remove_role(settings: Settings, name: str) -> None:
    """Remove a role, also from the users that have it."""
    with settings.client() as kv:
        change = kv.access.remove_role(name)
    print_done(settings, f"role {name} removed", {"done": "removed"})
    warn_of(change)


def grant_json(given: Grant) -> dict[str, Any]:
    """Return a grant as JSON: its text form, verb and range. `end` is null if it is unbounded."""
    fields: dict[str, Any] = {"text": str(given), "verb": given.verb}
    if given.verb in RANGED_VERBS:
        fields |= bytes_json("start", given.start)
        fields |= {"end": None} if given.end is None else bytes_json("end", given.end)
    return fields


def role_json(role: Role) -> dict[str, Any]:
    grants = [grant_json(each) for each in role.grants]
    return {"name": role.name, "grants": grants, "built_in": role.built_in}


def _gathered(*given: tuple[str, ...]) -> list[Grant]:
    """Return the distinct grants that a command's GRANT arguments and integration options name.

    `given` holds the GRANT arguments, followed by the values of each option, in the same order as
    `expansions` below.
    """
    expansions: tuple[Callable[[str], list[Grant]], ...] = (
        Grant.parse,
        integrations.of_middleware,
        integrations.of_idempotent,
        integrations.of_once,
        integrations.of_election,
        integrations.of_celery_beat,
        integrations.of_apscheduler,
    )
    pairs = zip(expansions, given, strict=True)
    found = [each for expand, texts in pairs for text in texts for each in expand(text)]
    if not found:
        raise click.BadParameter("give a GRANT, or an option such as --idempotent NAME")
    return list(dict.fromkeys(found))


def _print_change(settings: Settings, start: str, done: str, grants: list[Grant]) -> None:
    """Print the changed grants in normalised form, which shows whether a target is a prefix."""
    answer = {"done": done, "grants": [grant_json(each) for each in grants]}
    print_done(settings, f"{start}: {', '.join(map(str, grants))}", answer)
