"""Runs the `kvraft` command with a simulated slow disk.

Usage: `python -m kvraft_chaos.slow_disk serve ...`.

The environment variable KVRAFT_CHAOS_DISK names a file that holds a delay in milliseconds. Every
fsync first waits for that delay. This needs neither root privileges nor a special block device.
"""

import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import ParamSpec

from kvraft.cli.main import main

CONTROL = "KVRAFT_CHAOS_DISK"
LONGEST_MS = 60_000

Arguments = ParamSpec("Arguments")


def delay_s(control: Path) -> float:
    """Read the configured fsync delay from a file. Return it in seconds, or 0 if reading fails."""
    try:
        text = control.read_text(encoding="ascii").strip()
    except OSError:
        return 0.0
    return min(int(text), LONGEST_MS) / 1000 if text.isdecimal() else 0.0


def slowed(sync: Callable[Arguments, None], control: Path) -> Callable[Arguments, None]:
    """Wrap an fsync function so that each call first waits for the currently configured delay."""
    # used for waiting, as time.sleep fails with some libfaketime versions
    never = threading.Event()

    def slow(*given: Arguments.args, **named: Arguments.kwargs) -> None:
        wait_s = delay_s(control)
        if wait_s:
            never.wait(wait_s)
        sync(*given, **named)

    return slow


def slow_down() -> None:
    """Delay this process's fsync calls, if KVRAFT_CHAOS_DISK names a file that holds the delay."""
    named = os.environ.get(CONTROL)
    if named:
        control = Path(named)
        os.fsync = slowed(os.fsync, control)
        if hasattr(os, "fdatasync"):  # macOS lacks it
            os.fdatasync = slowed(os.fdatasync, control)


if __name__ == "__main__":
    slow_down()
    main()
