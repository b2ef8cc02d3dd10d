"""The interface through which a migration shows its progress."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple


class Reporter(NamedTuple):
    note: Callable[[str], None]
    """Shows a remark that does not stop the migration."""
    progress: Callable[[str, int], AbstractContextManager[Callable[[], None]]]
    """Takes the label of a pass and its number of keys, and yields a function to call per key."""
