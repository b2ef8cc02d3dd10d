"""Lets the command line name its own options where a message names Python arguments."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

_rewordings: list[Callable[[str], str]] = []


@contextmanager
def on_command_line(reword: Callable[[str], str]) -> Iterator[None]:
    """Pass the advice of all clients of this process through `reword`, during a `with` block."""
    _rewordings.append(reword)
    try:
        yield
    finally:
        _rewordings.remove(reword)


def is_on_command_line() -> bool:
    """Return whether the arguments of calls come from the command line."""
    return bool(_rewordings)


def worded(advice: str) -> str:
    """Return advice that names arguments, such as `pass ttl=`, in the user's terms.

    `advice` must not contain the user's data, which could be mistaken for an argument.
    """
    return _rewordings[-1](advice) if _rewordings else advice
