"""`kvraft outcome`: find out whether a command was applied."""

from contextlib import suppress
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.data.conditional import print_unmet, unmet_json
from kvraft.cli.data.replies import reply_json
from kvraft.cli.ui.exit_status import printing_result
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import entry_json, print_entries, print_json
from kvraft.formats.printable import printable
from kvraft_client._policy.request_ids import Identity, KeyIdentity, SessionIdentity
from kvraft_client._results.outcomes import Applied, Fate, Refused
lazy from kvraft_client._wire.requests import key_identity

CONDITIONS = frozenset({"CONDITION", "CONFLICT"})
"""The error reasons with which the store rejects a write whose condition is false."""

app = Commands()


def _unix_time(text: str) -> float:
    with suppress(ValueError):
        if 0 <= (seconds := float(text.removeprefix("@"))) <= INT64_MAX:
            return seconds
    raise click.BadParameter(f"{text!r} is not a Unix time in seconds, such as 1799503320.25")


@app.client_command("outcome", "kvraft outcome --idempotency-key order-17")
@click.option("--idempotency-key", metavar="K", help="The idempotency key that the command used.")
@click.option(
    "--sent-at",
    type=_unix_time,
    metavar="T",
    help="Unix time of the first attempt with the idempotency key, from the error message; it may "
    "have a fraction. Without it, a key of which the store has no record has an unknown outcome.",
)
@click.option(
    "--session",
    type=click.IntRange(min=1, max=INT64_MAX),
    metavar="ID",
    help="Session ID from the error message.",
)
@click.option(
    "--sequence",
    type=click.IntRange(min=1, max=INT64_MAX),
    metavar="N",
    help="Sequence number from the error message.",
)
def outcome(
    settings: Settings,
    *,
    idempotency_key: str | None,
    sent_at: float | None,
    session: int | None,
    sequence: int | None,
) -> None:
    """Determine whether a command with an unknown outcome (exit status 3) was applied.

    The result is final: if the store has not received the command, it will reject any delayed copy.
    Ask on the same machine and within ten minutes, because the store then forgets idempotency keys.
    Exit status: 0 applied, 2 condition false, 1 refused or never applied, 3 still unknown.
    """
    identity = _identity(idempotency_key, sent_at, session, sequence)
    with settings.client() as kv:
        fate = kv.outcome(identity)
    with printing_result("the outcome is known"):
        if settings.as_json:
            print_json(fate_json(fate))
        else:
            _print_fate(fate)
    if not isinstance(fate, Applied):
        raise Exit(2 if isinstance(fate, Refused) and fate.reason in CONDITIONS else 1)


def _identity(
    key: str | None, sent_at: float | None, session: int | None, sequence: int | None
) -> Identity:
    if key is not None and session is None and sequence is None:
        return KeyIdentity(key_identity(key).key, sent_at)
    if key is None and sent_at is None and session is not None and sequence is not None:
        return SessionIdentity(session, sequence)
    raise click.BadParameter("give --idempotency-key K, or --session ID and --sequence N")


def fate_json(fate: Fate) -> dict[str, Any]:
    if isinstance(fate, Applied):
        return {
            "outcome": "applied",
            "revision": fate.revision,
            "result": reply_json(fate.result),
            "reply_omitted": fate.reply_omitted,
        }
    if isinstance(fate, Refused):
        return {
            "outcome": "refused",
            "reason": fate.reason,
            "message": fate.message,
            "entry": entry_json(fate.current),
            "unmet": None if fate.unmet is None else unmet_json(fate.unmet, None, None),
        }
    return {"outcome": "never_applied"}


def _print_fate(fate: Fate) -> None:
    if isinstance(fate, Applied):
        click.echo(f"applied, at revision {fate.revision}")
    elif isinstance(fate, Refused):
        click.echo(f"not applied: {printable(fate.message)} [{fate.reason}]")
        if fate.unmet is not None:
            print_unmet(fate.unmet, None, None)
        elif fate.current is not None:
            print_entries([fate.current])
    else:
        click.echo(
            "never applied, and never will be: run the command again with a new idempotency key"
        )
