"""Runs the `kvraft` command with a simulated slow disk.

Usage: `python -m kvraft_chaos.cluster.slow_disk serve ...`.

The environment variable KVRAFT_CHAOS_DISK names a file that holds a delay in milliseconds. Every
fsync first waits for that delay. This needs neither root privileges nor a special block device.
The process also records what it has synced, for `power_failure`.
"""

import os
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from kvraft import platforms
from kvraft.cli.main import main
from kvraft_chaos.cluster.power_failure import SyncRecords

CONTROL = "KVRAFT_CHAOS_DISK"
LONGEST_MS = 60_000


def delay_s(control: Path) -> float:
    """Read the configured fsync delay from a file. Return it in seconds, or 0 if reading fails."""
    try:
        text = control.read_text(encoding="ascii").strip()
    except OSError:
        return 0.0
    return min(int(text), LONGEST_MS) / 1000 if text.isdecimal() else 0.0


def slowed[**Arguments](
    sync: Callable[Arguments, None], control: Path
) -> Callable[Arguments, None]:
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
        # Wrapping `os.fsync` would delay nothing on macOS, which syncs with `fcntl`.
        platforms.sync = slowed(platforms.sync, Path(named))


def sync_records(control: Path) -> SyncRecords:
    """Return the records of the process that has this control file."""
    return SyncRecords(control.with_suffix(".synced"))


def record_syncs() -> None:
    """Record this process's fsync calls. Nodes on macOS sync in another way, and record nothing."""
    if sys.platform == "linux" and (named := os.environ.get(CONTROL)):
        records = sync_records(Path(named))
        os.fsync, os.fdatasync = records.recording(os.fsync), records.recording(os.fdatasync)


if __name__ == "__main__":
    slow_down()
    record_syncs()
    main()
