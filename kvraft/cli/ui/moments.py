"""Options that take a moment: a time, an age or a revision."""

from collections.abc import Callable
from typing import Any

import click

from kvraft_client._text.moments import FORMS, Moment, as_moment
from kvraft_client.errors import InvalidRequest

MOMENT = "MOMENT"
"""The placeholder of a moment on the help pages."""
MOMENT_EXPLANATION = f"{MOMENT} is {FORMS}."


def moment_option[F: Callable[..., Any]](
    name: str, text: str, *, required: bool = False
) -> Callable[[F], F]:
    """Declare an option whose value is a `Moment`. `text` is its help."""
    return click.option(name, type=_moment, metavar=MOMENT, required=required, help=text)


def _moment(text: str) -> Moment:
    try:
        return as_moment(text)
    except InvalidRequest as error:
        raise click.BadParameter(str(error)) from error
