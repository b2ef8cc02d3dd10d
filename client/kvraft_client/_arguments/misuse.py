"""Warnings about legal calls that are probably a mistake. A certain mistake raises an error."""

import sys
import warnings
from types import FrameType

from kvraft_client._arguments.wording import is_on_command_line

_OURS = "kvraft_client"


class MisleadingUse(UserWarning):
    """A warning about code that is valid but probably does not do what you intend.

    For example, `ttl=30000` causes this warning because times are in seconds, not milliseconds. The
    warning's message shows the correct code.

    To make your tests fail on these warnings, call `warnings.simplefilter("error",
    kvraft_client.MisleadingUse)`.
    """


def warn(text: str) -> None:
    """Issue a MisleadingUse warning, attributed to the application line that called this
    package.
    """
    level, frame = 1, sys._getframe()  # noqa: SLF001 - as `warnings` itself does
    while frame.f_back is not None and _package(frame) == _OURS:
        level, frame = level + 1, frame.f_back
    warnings.warn(text, MisleadingUse, stacklevel=level)


def looks_like_ms(seconds: float) -> bool:
    """Return whether a duration in seconds was probably meant as milliseconds.

    A duration is suspicious if it is a multiple of 1,000, below one million, and not a whole number
    of hours.
    """
    return 1_000 <= seconds < 1_000_000 and seconds % 1_000 == 0 and seconds % 3_600 != 0


class CheckedSeconds(float):
    """A checked or computed number of seconds, which causes no warning about milliseconds."""


def check_unit(what: str, given: object, seconds: float) -> float:
    """Warn if a duration that was `given` as a bare number `looks_like_ms`.

    The command line warns itself, because only it knows whether the user wrote a unit.

    Returns:
        `seconds`, in a form that causes no warning if the client passes it to another call.
    """
    if not looks_like_ms(seconds):
        return seconds
    has_unit = hasattr(given, "total_seconds") or type(given).__name__ == "timedelta64"
    if not (has_unit or isinstance(given, CheckedSeconds) or is_on_command_line()):
        warn(
            f"{what}={seconds:g} is {seconds / 60:.0f} minutes: times are in seconds, not in "
            f"milliseconds. Write {seconds / 1_000:g} if you meant milliseconds"
        )
    return CheckedSeconds(seconds)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
