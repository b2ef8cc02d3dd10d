"""`kvraft token create|list|revoke`."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TextIO

import click

from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.durations import TIME, period_s
from kvraft.cli.ui.exit_status import failure, print_stderr
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_done, print_json, print_table
from kvraft.formats.duration import UNITS_MS
from kvraft.formats.printable import printable
from kvraft_client.access import AccessChange, Token, UserRemoval

app = Commands(name="token", help="Manage the tokens with which clients identify themselves.")


@app.client_command("create", "kvraft token create billing --ttl 90d --file billing.token")
@click.argument("name", metavar="USER", help="The user's name.")
@click.option("--ttl", type=period_s, metavar=TIME, help="Lifetime. Default: unlimited.")
@click.option(
    "--label", default="", metavar="TEXT", help="A note that says where the token is used."
)
@click.option(
    "--file",
    type=path_of,
    metavar="FILE",
    help="Write the token to this new file, which only you can read, instead of stdout.",
)
def create_token(
    settings: Settings, name: str, *, ttl: float | None, label: str, file: Path | None
) -> None:
    """Create a token for a user, and print it. The token cannot be shown again.

    Clients take the token from $KVRAFT_TOKEN, or from a file that $KVRAFT_TOKEN_FILE names.
    `-o json` prints {"id": ..., "token": ..., "expires": ...}.
    """
    with _new_file(file) as opened, settings.client() as kv:
        made = kv.access.create_token(name, ttl=ttl, label=label)
        if opened is not None:
            opened.write(f"{made.secret}\n")
    expiry = "never expires" if made.expires is None else f"expires at {time_text(made.expires)}"
    done = f"token {made.id} of {name} {expiry}"
    answer = {"id": made.id, "expires": time_text(made.expires)}
    if file is not None:
        print_done(settings, f"{done}; it is in {file}", {**answer, "file": str(file)})
    elif settings.as_json:
        print_json({**answer, "token": made.secret})
    else:
        print_stderr(f"{done}; it cannot be shown again")
        click.echo(made.secret)


@app.client_command("list", "kvraft token list billing")
@click.argument("name", required=False, metavar="USER", help="List only this user's tokens.")
def list_tokens(settings: Settings, name: str | None) -> None:
    """List tokens without their secrets; `-o json` prints {"tokens": [...]}."""
    with settings.client() as kv:
        users = [each for each in kv.access.users() if name in (None, each.name)]
    if name is not None and not users:
        raise failure(f"error: there is no user {name}")
    tokens = [(user.name, each) for user in users for each in user.tokens]
    if settings.as_json:
        print_json({"tokens": [{"user": user, **token_json(each)} for user, each in tokens]})
        return
    print_table(
        ("id", "user", "label", "created", "expires"),
        (
            (it.id, printable(user), printable(it.label), time_text(it.created), expiry(it.expires))
            for user, it in tokens
        ),
    )


@app.client_command("revoke", "kvraft token revoke 7")
@click.argument(
    "token_id",
    metavar="ID",
    help="The token's ID, from `kvraft token list` or `kvraft access whoami`.",
)
def revoke_token(settings: Settings, token_id: str) -> None:
    """Revoke a token. Watches that use the token end at once."""
    if not re.fullmatch("[0-9]{1,18}", token_id):
        raise click.BadParameter(
            "give the token's ID, not the token: `kvraft access whoami` shows the ID of the token "
            "in $KVRAFT_TOKEN"
        )
    with settings.client() as kv:
        change = kv.access.revoke_token(int(token_id))
    print_done(settings, f"token {token_id} revoked", {"done": "revoked"})
    warn_of(change)


def warn_of(change: AccessChange | UserRemoval) -> None:
    """Print a warning if the change removed the last administrator credential without an expiry."""
    if change.warning:
        print_stderr(f"warning: {change.warning}")


def token_json(token: Token) -> dict[str, Any]:
    return {
        "id": token.id,
        "label": token.label,
        "created": time_text(token.created),
        "expires": time_text(token.expires),
        "expired": token.expires is not None and token.expires <= datetime.now(UTC),
    }


def expiry(at: datetime | None) -> str:
    """Format an expiry time together with the time that remains, such as "(in 3d)"."""
    if at is None:
        return "never"
    left_ms = (at - datetime.now(UTC)).total_seconds() * 1_000
    if left_ms <= 0:
        return "expired"
    unit = next((each for each in "dhm" if left_ms >= 2 * UNITS_MS[each]), "s")
    return f"{time_text(at)} (in {round(left_ms / UNITS_MS[unit])}{unit})"


def time_text(at: datetime | None) -> str | None:
    return None if at is None else at.strftime("%Y-%m-%dT%H:%M:%SZ")


@contextmanager
def _new_file(path: Path | None) -> Iterator[TextIO | None]:
    """Create a private file before the token exists, and remove the file if the block fails."""
    if path is None:
        yield None
        return
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        text = f"error: no token was created, because {path} cannot be created: {error.strerror}"
        if isinstance(error, FileExistsError):
            text += "; to replace a token file, use a new name, and then rename the file"
        raise failure(text) from error
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as opened:
            yield opened
    except BaseException:
        path.unlink()
        raise
