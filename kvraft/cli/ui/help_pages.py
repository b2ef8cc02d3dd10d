"""Help pages in plain text, with one word for each option's value.

typer's own pages need rich, and show types and ranges that error messages name when they matter.
"""

import difflib
from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath
from typing import Any

from typer.core import TyperCommand, TyperGroup

from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.suggestions import meaning

EVERYWHERE = "Cluster and output"
"""Heading of the options shared by all cluster commands, shown only by `kvraft --help`."""
SENTENCE = 1_000
"""Maximum length of first sentences, so that none is cut."""


class Page(TyperCommand):
    """A command with a short help page."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the words after the command."""
        _note_repeated(self, ctx, args)
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the usage after the command's name."""
        return ["[OPTIONS]", *map(_placeholder, _arguments_of(self, ctx))]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """Write arguments and options, and mention the shared ones."""
        own, shared = options_of(self, ctx)
        write_section(formatter, "Arguments", _arguments_of(self, ctx))
        write_section(formatter, "Options", own)
        if shared:
            names = ", ".join(each.opts[0] for each in shared)
            formatter.write_paragraph()
            formatter.write_text(f"Connection and output (see kvraft --help): {names}")

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        """Write the example on one line, so that it can be copied."""
        del ctx
        formatter.write(f"\n{self.epilog}\n" if self.epilog else "")


class Group(TyperGroup):
    """A group of commands that suggests the right name for a misspelt one."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the options before the command."""
        _note_repeated(self, ctx, args)
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command named by the first word."""
        name, known = args[0], self.list_commands(ctx)
        if name not in known and not ctx.resilient_parsing:
            close = difflib.get_close_matches(name.lower(), known, n=1)
            meant = meaning(name.lower(), known) or next(iter(close), None)
            if meant and not meant.startswith("kvraft "):
                meant = f"{ctx.command_path} {meant}"
            ctx.fail(f"No such command {name!r}" + (f": did you mean '{meant}'?" if meant else ""))
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Write the complete first sentence about each command."""
        found = ((name, self.get_command(ctx, name)) for name in self.list_commands(ctx))
        rows = [(name, each.get_short_help_str(SENTENCE)) for name, each in found if each]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


def _note_repeated(command: Any, ctx: Any, args: list[str]) -> None:
    """Say which options are given twice: the last one replaces the others.

    Shared options are exempt, because an alias may set them.
    """
    own, _ = options_of(command, ctx)
    _, _, given = command.make_parser(ctx).parse_args(args=[*args])
    for each, times in Counter(given).items():
        if times > 1 and each in own and not (each.multiple or each.is_flag):
            note(f"{each.opts[0]} is given {times} times, and only the last one counts")


def write_section(formatter: Any, title: str, parameters: Iterable[Any]) -> None:
    """Write a list of parameters, unless it is empty."""
    rows = [(_named(each), _explained(each)) for each in parameters]
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def options_of(command: Any, ctx: Any) -> tuple[list[Any], list[Any]]:
    """Return the command's own options, and the shared ones."""
    options = [each for each in _shown(command, ctx) if not _is_argument(each)]
    shared = [each for each in options if getattr(each, "rich_help_panel", None) == EVERYWHERE]
    return [each for each in options if each not in shared], shared


def _arguments_of(command: Any, ctx: Any) -> list[Any]:
    return [each for each in _shown(command, ctx) if _is_argument(each)]


def _shown(command: Any, ctx: Any) -> list[Any]:
    return [each for each in command.get_params(ctx) if not getattr(each, "hidden", False)]


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _placeholder(argument: Any) -> str:
    name = f"{argument.metavar}{'...' if argument.nargs == -1 else ''}"
    return name if argument.required else f"[{name}]"


def _named(parameter: Any) -> str:
    if _is_argument(parameter):
        return str(parameter.metavar)
    names = ", ".join(sorted(parameter.opts, key=len))
    return f"{names} {parameter.metavar}" if parameter.metavar else names


def _explained(parameter: Any) -> str:
    """Return a parameter's help, with its default if that is informative."""
    text, default = parameter.help or "", parameter.default
    if isinstance(default, float):
        default = f"{default:g}"
    shown = (
        isinstance(default, int | str | PurePath)
        and not isinstance(default, bool)
        and default != ""
    )
    if parameter.required and not _is_argument(parameter):
        return f"{text} [required]"
    return f"{text} [default: {default}]" if shown else text
