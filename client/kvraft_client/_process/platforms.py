"""The differences between Linux, macOS and Windows that concern the client.

Each function checks for the feature that it needs. Checks of `sys.platform` are for type checkers.
"""

import errno
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path


def _suspend_aware_clock() -> Callable[[], float]:
    clock = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    if clock is not None and hasattr(time, "clock_gettime"):
        return partial(time.clock_gettime, clock)
    return time.monotonic


boot_time = _suspend_aware_clock()
"""A monotonic clock in seconds that includes time during which the machine was suspended.

On Linux and macOS, `time.monotonic` excludes that time, so after a suspend an expired lease would
still appear valid. Linux uses CLOCK_BOOTTIME here, macOS uses CLOCK_MONOTONIC, and Windows uses
`time.monotonic`.
"""


def wall_time() -> float:
    """Return the time of day. Except on Windows, a mock of `time.time` does not affect it."""
    if sys.platform != "win32" and hasattr(time, "clock_gettime"):
        return time.clock_gettime(time.CLOCK_REALTIME)
    return time.time()


def register_fork_hooks(**hooks: Callable[[], None]) -> None:
    """Pass hooks to `os.register_at_fork`. Windows has no fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)


def names_a_directory(path: str) -> bool:
    """Return whether a path ends with a separator. Windows has two separators."""
    return path.endswith((os.sep, os.altsep or os.sep))


def sync_file(descriptor: int) -> None:
    """Make a file durable. On macOS, `fsync` alone leaves the data in the drive's cache."""
    os.fsync(descriptor)
    with suppress(ImportError):  # Windows
        import fcntl  # noqa: PLC0415

        if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
            try:
                fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            except OSError as error:  # Network file systems may not support the request.
                if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.ENOTTY):
                    raise


def sync_directory(path: Path) -> None:
    """Make a rename in a directory durable, if the system can do that."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except PermissionError:  # Windows cannot open directories.
        return
    try:
        sync_file(descriptor)
    except OSError as error:
        # Some network file systems do not support fsync on a directory.
        if error.errno != errno.EINVAL:
            raise
    finally:
        os.close(descriptor)
