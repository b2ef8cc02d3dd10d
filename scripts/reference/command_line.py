"""Generates the CLI reference from the `--help` output of every command."""

from collections.abc import Iterator
from typing import Any

import typer
from typer.core import TyperGroup
from typer.main import get_command

from kvraft.cli.app import app
from scripts.reference.markdown import fenced

WIDTH = 100


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield "# Command line"
    yield (
        "Each section shows the `--help` output of one command. The options of `kvraft serve` are "
        "the [node settings](settings.md)."
    )
    root = get_command(app)
    context = typer.Context(root, info_name="kvraft", terminal_width=WIDTH, **root.context_settings)
    yield from _sections(root, context)


def _sections(command: Any, context: typer.Context) -> Iterator[str]:
    words = context.command_path.split()
    yield f"{'#' * max(2, len(words))} {context.command_path}"
    yield fenced("text", command.get_help(context))
    if isinstance(command, TyperGroup):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            yield from _sections(child, typer.Context(child, info_name=name, parent=context))
