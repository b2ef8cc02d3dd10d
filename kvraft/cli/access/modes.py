"""`kvraft access status|whoami|check|dry-run|refused|on|off`."""

import shlex
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.access.roles import grant_json, role_json
from kvraft.cli.access.tokens import expiry, time_text, token_json
from kvraft.cli.ui.exit_status import failure, print_stderr
from kvraft.cli.ui.options import Commands, Settings, endpoints_of
from kvraft.cli.ui.output import print_done, print_json, print_table
from kvraft.formats.printable import printable
from kvraft.problems import Code
from kvraft_client.access import Mode, Refusal, Refusals
from kvraft_client.errors import InvalidRequest

NO_USER = "(none)"

app = Commands(name="access", help="Switch access control on or off, and see what it refuses.")


@app.client_command("status", "kvraft access status")
def status(settings: Settings) -> None:
    """Show the access mode, the administrators, and what would prevent `kvraft access on`.

    The output also names the tokens that expire soon, and the time at which the last administrator
    credential expires, unless one never does.
    """
    with settings.client() as kv:
        found = kv.access.status()
    if settings.as_json:
        tokens = [{"user": it.user, **token_json(it.token)} for it in found.expiring_tokens]
        expiries = {"admins_expire": time_text(found.admins_expire), "expiring_tokens": tokens}
        print_json(asdict(found) | expiries)
        return
    _print_fields(mode=found.mode, users=found.users, admins=", ".join(found.admins) or NO_USER)
    if found.admins_expire is not None:
        _print_fields(**{"admins expire": expiry(found.admins_expire)})
    for user, token in ((it.user, it.token) for it in found.expiring_tokens):
        label = f" ({token.label})" if token.label else ""
        _print_fields(expiring=f"token {token.id} of {user}{label} at {expiry(token.expires)}")
    for each in found.obstacles:
        _print_fields(obstacle=each)
    _print_fields(unconfirmed=", ".join(found.pending_members))


@app.client_command("whoami", "kvraft access whoami --token-file billing.token")
def whoami(settings: Settings) -> None:
    """Show the user and the rights that the cluster sees in your credential."""
    with settings.client() as kv:
        found = kv.access.whoami()
    if settings.as_json:
        print_json({**asdict(found), "grants": [grant_json(each) for each in found.grants]})
        return
    _print_fields(
        user=found.user or NO_USER,
        token=found.token_id,
        roles=", ".join(found.roles),
        grants=", ".join(map(str, found.grants)),
        mode=found.mode,
    )


@app.client_command("check", "kvraft access check billing write item/456")
@click.argument("name", metavar="USER", help="The user's name.")
@click.argument(
    "right",
    nargs=-1,
    required=True,
    metavar="RIGHT",
    help="A verb and its target, as in `kvraft role set`.",
)
def check(settings: Settings, name: str, right: tuple[str, ...]) -> None:
    """Show the grants that give a user a right. Exit status 2 if the user lacks the right.

    The answer does not depend on the access mode.
    """
    with settings.client() as kv:
        found = kv.access.check(name, right[0] if len(right) == 1 else shlex.join(right))
    if settings.as_json:
        print_json({**asdict(found), "roles": [role_json(each) for each in found.roles]})
    elif not found.allowed:
        click.echo(printable(f"not allowed: {found.message}"))
    for role in () if settings.as_json else found.roles:
        click.echo(printable(f"allowed by role {role.name}: {', '.join(map(str, role.grants))}"))
    if not found.allowed:
        raise Exit(2)


@app.client_command("dry-run", "kvraft access dry-run")
def dry_run(settings: Settings) -> None:
    """Allow every request, but record those that access control would refuse.

    `kvraft access refused` lists them. The command is refused while access control is on.
    """
    _switch(settings, "dry-run", "dry run: every request is allowed; see `kvraft access refused`")


@app.client_command("refused", "kvraft access refused -o json")
def refused(settings: Settings) -> None:
    """List the requests that the nodes have refused, or would have refused in a dry run.

    Each node lists the requests that it has received since it started, or since the access mode
    last changed. `-o json` prints {"refusals": [...]}. Exit status 1 if a member did not respond.
    """
    found = _refusals(settings)
    if settings.as_json:
        print_json({**asdict(found), "refusals": [_refusal_json(each) for each in found.refusals]})
    elif found.refusals:
        rows = (
            (it.count, it.node, printable(it.user or NO_USER), it.address, _lack_of(it))
            for it in sorted(found.refusals, key=lambda each: -each.count)
        )
        print_table(("count", "node", "user", "last from", "lacks"), rows)
    else:
        click.echo("no refusals")
    if found.dropped:
        print_stderr(
            f"warning: {found.dropped} more requests are not listed, because the lists are full"
        )
    if found.unanswered:
        names = ", ".join(found.unanswered)
        raise failure(f"error: the list is incomplete, because {names} did not respond")


@app.client_command("on", "kvraft access on --token-file admin.token")
def switch_on(settings: Settings) -> None:
    """Refuse every request that lacks a credential or a right.

    The command is refused unless your credential belongs to an administrator, or if a peer port
    would bypass access control. Try `kvraft access dry-run` first.

    A member that lags or is cut off serves its local data to anybody until it has applied the
    switch. The command names such members, and `kvraft status` warns until they have applied it.
    """
    _switch(settings, "on", "access control is on")


@app.client_command("off", "kvraft access off")
def switch_off(settings: Settings) -> None:
    """Allow every request. Users, roles and tokens are kept."""
    _switch(settings, "off", "access control is off")


def _switch(settings: Settings, mode: Mode, done: str) -> None:
    with settings.client() as kv:
        pending = kv.access.set_mode(mode)
    print_done(settings, done, {"mode": mode, **({"pending_members": pending} if pending else {})})
    if pending:
        print_stderr(f"warning: {Code.ACCESS_UNCONFIRMED.of(members=', '.join(pending))}")


def _refusals(settings: Settings) -> Refusals:
    """Collect the refused requests from the endpoints, and then from the remaining members.

    The remaining members are contacted at their advertised addresses.
    """
    with settings.client() as kv:
        found = kv.access.refusals()
        members = kv.members(consistency="serializable") if found.unanswered else []
    if others := [it.endpoint for it in members if it.name in found.unanswered and it.endpoint]:
        endpoints = ",".join([endpoints_of(settings.endpoints), *others])
        # The client rejects an address to which the credential would travel in clear text.
        with suppress(InvalidRequest), replace(settings, endpoints=endpoints).client() as kv:
            return kv.access.refusals()
    return found


def _lack_of(refusal: Refusal) -> str:
    return printable(refusal.message) if refusal.missing is None else str(refusal.missing)


def _refusal_json(refusal: Refusal) -> dict[str, Any]:
    missing = refusal.missing
    return {**asdict(refusal), "missing": None if missing is None else grant_json(missing)}


def _print_fields(**fields: object) -> None:
    for name, value in fields.items():
        if value not in (None, ""):
            click.echo(printable(f"{name}: {value}"))
