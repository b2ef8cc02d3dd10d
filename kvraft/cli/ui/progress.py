"""Shows the progress of a long pass over keys."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvraft.cli.ui.exit_status import print_stderr
from kvraft.cli.ui.output import progress_bar
from kvraft.formats.printable import count_of_keys

LINE_S = 5.0
"""Interval between the progress lines that replace the bar if stderr is not a terminal."""


@contextmanager
def progress(label: str, total: int) -> Iterator[Callable[[], None]]:
    """Show the progress of one pass; yield a function to call for each key."""
    done, line_at, has_bar = 0, time.monotonic() + LINE_S, sys.stderr.isatty()
    with progress_bar(total) as advance_bar:

        def advance() -> None:
            nonlocal done, line_at
            done += 1
            advance_bar(1, label)
            if not has_bar and time.monotonic() >= line_at:
                line_at = time.monotonic() + LINE_S
                print_stderr(f"{label}: {done} of {count_of_keys(total)}")

        yield advance
