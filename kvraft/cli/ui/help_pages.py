"""Plain-text help pages, with a one-word placeholder for each option's value.

click's own pages clutter each option with its type and range, and repeat the shared options.
"""

from collections.abc import Iterable
from pathlib import PurePath
from typing import Any

import click

from kvraft.cli.ui.durations import EXPLANATION, TIME
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.moments import MOMENT, MOMENT_EXPLANATION
from kvraft.cli.ui.suggestions import command_advice

SENTENCE = 1_000
"""Length limit for a command's summary, high enough that no first sentence is truncated."""


class SharedOption(click.Option):
    """An option of all client commands, such as --endpoints. Only `kvraft --help` explains it."""


class Page(click.Command):
    """A command with a plain-text help page."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        _note_repeated(self, ctx, args)
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        del ctx
        return ["[OPTIONS]", *map(_placeholder, _arguments_of(self))]

    def format_arguments(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        del ctx
        write_section(formatter, "Arguments", _arguments_of(self))

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's options. Those that all commands share are only listed by name."""
        own, shared = options_of(self, ctx)
        write_section(formatter, "Options", own)
        for placeholder, explanation in ((TIME, EXPLANATION), (MOMENT, MOMENT_EXPLANATION)):
            if any(each.metavar == placeholder for each in (*own, *_arguments_of(self))):
                formatter.write_paragraph()
                formatter.write_text(explanation)
        if shared:
            names = ", ".join(each.opts[0] for each in shared)
            formatter.write_paragraph()
            formatter.write_text(f"Connection and output (see kvraft --help): {names}")

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help page's example command on one line, so that it can be copied."""
        del ctx
        formatter.write(f"\n{self.epilog}\n" if self.epilog else "")


class Group(click.Group):
    """A group of commands that suggests the right name for a misspelt one."""

    def __init__(self, name: str | None = None, **attributes: Any) -> None:
        super().__init__(name, no_args_is_help=False, **attributes)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in the order of their definition."""
        del ctx
        return [*self.commands]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        _note_repeated(self, ctx, args)
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: click.Context, args: list[str]) -> Any:
        name, known = args[0], self.list_commands(ctx)
        if name not in known and not ctx.resilient_parsing:
            advice = command_advice(_words_of(ctx), args, known)
            ctx.fail(f"No such command {name!r}" + (f": {advice}" if advice else ""))
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands, each with its summary."""
        found = ((name, self.get_command(ctx, name)) for name in self.list_commands(ctx))
        rows = [(name, summary(each)) for name, each in found if each]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


def _words_of(ctx: click.Context) -> list[str]:
    """Return the words between `kvraft` and the current command."""
    return [] if ctx.parent is None else [*_words_of(ctx.parent), str(ctx.info_name)]


def _note_repeated(command: click.Command, ctx: click.Context, args: list[str]) -> None:
    """Warn about a repeated option, whose last value replaces the earlier values.

    Shared options are exempt, because a shell alias may set them.
    """
    own, _ = options_of(command, ctx)
    _, _, given = command.make_parser(ctx).parse_args(args=[*args])
    for each in own:
        if (times := given.count(each)) > 1 and not (each.multiple or each.is_flag):
            note(f"{each.opts[0]} is given {times} times, and only the last one counts")


def summary(command: click.Command) -> str:
    """Return the untruncated first sentence of a command's help."""
    return command.get_short_help_str(SENTENCE)


def write_section(formatter: click.HelpFormatter, title: str, parameters: Iterable[Any]) -> None:
    rows = [(_named(each), _explained(each)) for each in parameters]
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def options_of(
    command: click.Command, ctx: click.Context
) -> tuple[list[click.Option], list[click.Option]]:
    """Return a command's own options, and the shared ones."""
    options = [each for each in command.get_params(ctx) if isinstance(each, click.Option)]
    shared: list[click.Option] = [each for each in options if isinstance(each, SharedOption)]
    return [each for each in options if each not in shared], shared


def _arguments_of(command: click.Command) -> list[click.Parameter]:
    return [*filter(_is_argument, command.params)]


def _is_argument(parameter: click.Parameter) -> bool:
    return isinstance(parameter, click.Argument)


def _placeholder(argument: Any) -> str:
    name = f"{argument.metavar}{'...' if argument.nargs == -1 else ''}"
    return name if argument.required else f"[{name}]"


def _named(parameter: Any) -> str:
    if _is_argument(parameter):
        return str(parameter.metavar)
    names = ", ".join(sorted(parameter.opts, key=len))
    return f"{names} {parameter.metavar}" if parameter.metavar else names


def _explained(parameter: Any) -> str:
    text, default = parameter.help or "", parameter.default
    if isinstance(default, float):
        default = f"{default:g}{'s' if parameter.metavar == TIME else ''}"
    shown = (
        isinstance(default, int | str | PurePath)
        and not isinstance(default, bool)
        and default != ""
    )
    if parameter.required and not _is_argument(parameter):
        return f"{text} [required]"
    return f"{text} Default: {default}." if shown else text
