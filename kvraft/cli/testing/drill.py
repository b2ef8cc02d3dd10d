"""`kvraft drill NAME`: demonstrate a failure on a temporary cluster."""

import os
import sys
from contextlib import ExitStack
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.testing.chaos import chaos_module
from kvraft.cli.ui.exit_status import INTERRUPTED
from kvraft.cli.ui.options import Commands
from kvraft.cli.ui.output import print_json
lazy from kvraft_chaos.drills.output import Drill

app = Commands()


@app.reporting_command("drill", "kvraft drill last-seat")
@click.argument("name", required=False, metavar="NAME", help="The drill to run; --list shows all.")
@click.option("--list", "show", is_flag=True, help="List all drills.")
@click.option("--no-input", is_flag=True, help="Do not wait for a key press before each step.")
def drill(name: str | None, *, show: bool, no_input: bool, as_json: bool) -> None:
    """Demonstrate how a failure affects a naive program and a program that uses kvraft.

    The drill starts three temporary nodes on free ports behind a fault proxy, and removes them
    afterwards. Other clusters are not affected. `-o json` prints one line at the end, and all other
    output to stderr. Exit status: 0 if the naive program failed as predicted and the store kept
    every guarantee, otherwise 1.
    """
    drills: dict[str, Drill] = chaos_module("drills.run", status=1).DRILLS
    if show:
        _list(drills, as_json=as_json)
        return
    if name not in drills:
        missing = "give NAME, or --list" if name is None else f"there is no drill {name!r}"
        raise click.BadParameter(f"{missing}: {', '.join(drills)}")
    raise Exit(_play(drills[name], wait=not no_input, as_json=as_json))


def _list(drills: dict[str, Drill], *, as_json: bool) -> None:
    if as_json:
        print_json([{"drill": each.name, "question": each.question} for each in drills.values()])
        return
    width = max(len(name) for name in drills)
    for each in drills.values():
        click.echo(f"{each.name:<{width}}  {each.question}")


def _play(drill: Drill, *, wait: bool, as_json: bool) -> int:
    output, runs = chaos_module("drills.output"), chaos_module("drills.run")
    with ExitStack() as stack:
        waiting: dict[str, Any] = {}
        if wait and sys.stdin.isatty():
            waiting["wait"] = stack.enter_context(output.keyboard())
        out = output.Output(sys.stderr if as_json else sys.stdout, **waiting)
        try:
            report = runs.run(drill, out)
        except runs.NO_CLUSTER as error:
            click.echo(f"kvraft: error: cannot start the drill's cluster: {error}", err=True)
            return 1
    if as_json:
        print_json(report.as_json())
    if report.interrupted:  # exit at once, because threads may be blocked in calls forever
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(INTERRUPTED)
    return 0 if report.passed else 1
