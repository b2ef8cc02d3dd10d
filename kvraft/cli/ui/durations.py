"""Options that take a duration: a number of seconds, or a time with units."""

from collections.abc import Callable
from contextlib import suppress
from math import isnan

import click

from kvraft.cli.ui.exit_status import note
from kvraft.formats.duration import EXAMPLES, milliseconds_in
from kvraft_client._arguments.conversions import duration_hint
from kvraft_client._arguments.misuse import looks_like_ms
from kvraft_client._arguments.wording import worded

TIME = "TIME"
"""The placeholder of a duration on the help pages."""
EXPLANATION = f"{TIME} is a number of seconds, or has units: {EXAMPLES}."
LONGEST_S = 1e9
"""The client's bound of a TTL or a timeout, about 30 years."""


def period_s(given: str | float) -> float:
    """Parse a duration that is positive and finite, such as a TTL or a timeout."""
    if not 0 < (seconds := _seconds(given)) <= LONGEST_S:
        raise click.BadParameter(
            f"expected a positive number of seconds, up to 1e9 (30 years), got {given}"
            + worded(duration_hint(seconds))
        )
    return seconds


def at_least(least_s: float) -> Callable[[str | float], float]:
    """Return a parser for durations with a minimum."""

    def parse(given: str | float) -> float:
        if (seconds := _seconds(given)) < least_s:
            raise click.BadParameter(f"expected {least_s:g} or more seconds, got {given}")
        return seconds

    return parse


def _seconds(given: str | float) -> float:
    if not isinstance(given, str):  # click also passes an option's default value
        return given
    if (milliseconds := milliseconds_in(given)) is not None:
        return float(milliseconds / 1_000)
    if looks_like_ms(seconds := _bare(given)):
        note(
            f"{seconds:g} means {seconds / 60:.0f} minutes, because a number without a unit is in "
            f"seconds: write {seconds:g}ms if you meant milliseconds, or else {seconds:g}s"
        )
    return seconds


def _bare(text: str) -> float:
    with suppress(ValueError):
        if not isnan(seconds := float(text)):
            return seconds
    raise click.BadParameter(f"{text!r} is not a number of seconds, or a time such as {EXAMPLES}")
