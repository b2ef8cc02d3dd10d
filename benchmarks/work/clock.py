"""The virtual clock of the counting process."""

import time
from functools import partial
from operator import getitem

_NOW = [1000.0]
now = partial(getitem, _NOW, 0)
"""Returns the virtual time. Like a real clock, it executes no bytecodes."""


def advance_to(moment: float) -> None:
    _NOW[0] = moment


def install() -> None:
    """Replace this process's clocks. Modules that were imported earlier may keep the real ones."""
    time.monotonic = time.time = now
    time.thread_time = float  # always zero, so that no node considers itself busy
