"""Generates the CLI reference from the `--help` output of every command."""

from collections.abc import Iterator
from typing import Any

import click

from kvraft.cli.app import app
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.run_options import catalogue
from kvraft_chaos.workloads.catalogue import WORKLOADS
from scripts.reference.markdown import fenced, table

WIDTH = 100


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield "# Command line"
    yield (
        "Each section shows the `--help` output of one command. The options of `kvraft serve` are "
        "the [node settings](settings.md)."
    )
    context = click.Context(app, info_name="kvraft", terminal_width=WIDTH, **app.context_settings)
    yield from _sections(app, context)
    yield from _chaos_catalogue()


def _chaos_catalogue() -> Iterator[str]:
    yield "## Chaos workloads"
    yield "These are the values of `kvraft chaos run --workload`."
    rows = ((f"`{it.name}`", str(it.clients), it.sentence) for it in WORKLOADS.values())
    yield table(("workload", "clients", "what they do, and what must hold"), rows)
    yield "## Chaos faults"
    yield "These are the values of `kvraft chaos run --faults`."
    faults = catalogue()["faults"]
    yield table(("fault", "effect"), ((f"`{it['name']}`", str(it["sentence"])) for it in faults))
    yield "## Negative controls"
    yield "These are the values of `kvraft chaos run --negative`."
    rows = ((f"`{it.name}`", it.sentence, f"`{it.workload}`") for it in NEGATIVES.values())
    yield table(("negative control", "bug", "workload"), rows)


def _sections(command: Any, context: click.Context) -> Iterator[str]:
    words = context.command_path.split()
    yield f"{'#' * max(2, len(words))} {context.command_path}"
    yield fenced("text", command.get_help(context))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            yield from _sections(child, click.Context(child, info_name=name, parent=context))
