"""`kvraft verify`: check a history from an application or a chaos run."""

import json
import math
from enum import StrEnum
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.testing.chaos import NO_VERDICT, STATUS, chaos_module, errors_as_no_verdict
from kvraft.cli.ui.help_pages import Page
from kvraft.cli.ui.options import Commands, ValueChoice
from kvraft.cli.ui.output import print_json
from kvraft.formats.text_file import STDIN


class Model(StrEnum):
    REGISTER = "register"
    BANK = "bank"
    LOCK = "lock"


class VerdictCommand(Page):
    """Usage errors exit with status 3, because status 1 means that the history is invalid."""

    error_status = NO_VERDICT


app = Commands()


@app.reporting_command("verify", "kvraft verify history.jsonl --model register", cls=VerdictCommand)
@click.argument(
    "history",
    type=click.Path(path_type=Path),
    metavar="HISTORY.jsonl",
    help="A file with one JSON event per line, or a Jepsen history; - reads stdin.",
)
@click.option(
    "--model",
    type=ValueChoice(Model, case_sensitive=False),
    required=True,
    metavar="|".join(Model),
    help="The consistency model to check the history against.",
)
@click.option(
    "--initial",
    metavar="VALUE",
    help="Initial value of every register: a number, a string, or nil.",
)
def verify(history: Path, *, model: Model, initial: str | None, as_json: bool) -> None:
    """Check a recorded history of operations against a consistency model.

    docs/testing-your-program.md describes the models and how to record a history. Exit status: 0
    valid, 1 invalid, 2 unknown (the checker ran out of time or memory, or could not check some
    operations), 3 no verdict (bad input).

    A Jepsen history (history.edn, history.txt or a log file) can be checked against two models.
    With register, a read of nil means that the register was absent, whereas Jepsen's own checker
    accepts nil in any state. With lock, each lock is a non-reentrant mutex without a lease.
    """
    with errors_as_no_verdict():
        state = None if initial is None else _initial_state(initial)
        events = chaos_module("history.events").load(STDIN if history == Path("-") else history)
        models = chaos_module("checkers.user_histories")
        findings = models.judge(events, model.value, initial=state)
        findings += models.not_compared(events, model.value)
        findings = chaos_module("verdict.violations").with_calls(findings, events)
        strange = models.not_judged(events, model.value)
        verdicts = [each.verdict for each in findings]
        if models.not_judged(events, model.value, on_judged_keys=True):
            verdicts.append(chaos_module("checkers.verdict").Verdict.UNKNOWN)
        worst = chaos_module("checkers.verdict").worst(verdicts)
        unanswered = sum(1 if each.type == "invoke" else -1 for each in events)
        if as_json:
            documents = [each.as_json() for each in findings]
            verdict = {"verdict": worst.value, "model": model.value, "findings": documents}
            print_json({**verdict, "not_judged": strange, "unanswered": unanswered})
        else:
            click.echo(worst.value)
            for each in findings:
                click.echo("\n    ".join((f"  {each.checker}: {each.sentence}", *each.calls)))
            if unanswered:
                click.echo(
                    f"  the last call of {unanswered} processes has no response: the history may "
                    "be incomplete"
                )
            for f, times in strange.items():
                click.echo(
                    f"  not judged: {times} of {f!r}, which is not a {model.value} operation"
                )
    raise Exit(STATUS[worst.value])


def _initial_state(text: str) -> Any:
    """Parse `--initial`, the value that every register has before the history starts."""
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        value = None if text == "nil" else text.removeprefix(":")
    if isinstance(value, list | dict) or (isinstance(value, float) and math.isnan(value)):
        problem = f"--initial must be a number, a string or nil, got {text!r}"
        raise chaos_module("history.events").HistoryError(problem)
    return chaos_module("checkers.register").holding(value)
