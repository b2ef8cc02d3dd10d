"""`--if CONDITION`: parses conditions, and prints the clause that was false."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import reduce
from operator import and_
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.ui.arguments import bytes_of
from kvraft.cli.ui.exit_status import note, printing_result
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import entry_json, print_entries, print_json
from kvraft.formats.printable import printable
from kvraft_client._results.base import Replayable
from kvraft_client._text.named_values import Values
from kvraft_client.errors import EARLIER, ConditionFailed, Conflict, InvalidRequest
lazy from kvraft_client._results.writes import Unmet
lazy from kvraft_client._text.syntax import format_condition, parse_condition
lazy from kvraft_client.conditions import All, AnyOf, Clause, Condition, Not, Target


def condition_of(
    texts: Sequence[str], key: str | None = None, values: Values | None = None
) -> Condition | None:
    """Combine all `--if` conditions with AND. `key` is the default key for their comparisons."""
    if not texts:
        return None

    own = None if key is None else bytes_of(key)
    with naming_option("--if"):
        return reduce(and_, [parse_condition(text, own, values=values) for text in texts])


@contextmanager
def naming_option(option: str) -> Iterator[None]:
    """Prefix the option's name to the message of an InvalidRequest."""
    try:
        yield
    except InvalidRequest as error:
        error.args = (f"{option}: {error}",)
        raise


@contextmanager
def reporting_false_condition(
    settings: Settings, when: Condition | None, key: str | None
) -> Iterator[None]:
    """If a write's condition is false, print the false clause and its keys; exit with status 2."""
    try:
        yield
    except ConditionFailed as failed:
        with printing_result("the condition was false"):
            if settings.as_json:
                print_json({"unmet": unmet_json(failed.unmet, when, key)})
            else:
                print_unmet(failed.unmet, when, key)
        note_if_earlier(failed)
        raise Exit(2) from failed


def note_if_earlier(answer: Replayable | Conflict) -> None:
    """Tell the user if a reused idempotency key returned a stored result instead of writing."""
    if answer.replayed:
        note(EARLIER)


def clauses_of(condition: Condition | None) -> list[Clause]:
    """Return a condition's clauses from left to right, the order in which the store numbers
    them.
    """
    match condition:
        case Clause():
            return [condition]
        case All() | AnyOf():
            return [clause for part in condition.parts for clause in clauses_of(part)]
        case Not():
            return clauses_of(condition.part)
    return []


def clause_text(clauses: list[Clause], index: int, key: str | None) -> str | None:
    if index >= len(clauses):
        return None

    return format_condition(clauses[index], None if key is None else bytes_of(key))


def unmet_json(unmet: Unmet, when: Condition | None, key: str | None) -> dict[str, Any]:
    """Describe a false condition as JSON. Clauses are numbered from 0."""
    shown: dict[str, Any] = {
        "clause": unmet.clause,
        "text": clause_text(clauses_of(when), unmet.clause, key),
        "mismatched": list(unmet.mismatched),
        "entries": None if unmet.entries_omitted else [*map(entry_json, unmet.entries)],
    }
    if unmet.entries_omitted:
        shown["entries_omitted"] = True
    return shown


def print_unmet(unmet: Unmet, when: Condition | None, key: str | None) -> None:
    clauses = clauses_of(when)
    blamed = clause_text(clauses, unmet.clause, key) or f"clause {unmet.clause}"
    click.echo(f"condition false: {printable(blamed.encode())}", err=True)
    for index in unmet.mismatched:
        text = clause_text(clauses, index, key) or f"clause {index}"
        click.echo(f"cannot be evaluated: {printable(text.encode())}", err=True)
    if unmet.entries_omitted:
        click.echo(
            "the entries were too large to store with the result of the first attempt", err=True
        )
        return
    named = {clause.key for clause in clauses if clause.target is not Target.COUNT}
    for absent in sorted(named - {entry.key for entry in unmet.entries}):
        click.echo(f"absent: {printable(absent)}", err=True)
    if unmet.entries:
        print_entries(unmet.entries)
