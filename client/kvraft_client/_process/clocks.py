"""Clocks that keep working when a test freezes time."""

import sys
import time
from contextlib import suppress

from kvraft_client._process import platforms
from kvraft_client.errors import InvalidRequest

boot_time = platforms.boot_time
"""The clock for leases and timeouts, which keeps counting while the machine is suspended."""


def offset_s() -> float:
    """Return the correction to add to a gRPC timeout when a test has faked `time.time`.

    gRPC's Python code computes the deadline from `time.time()`, but its C core compares the
    deadline with the real clock. Without the correction, every call in a test with frozen time
    would time out immediately.
    """
    real = platforms.wall_time()
    # The time-machine library also fakes `clock_gettime`, so ask that library for the real time.
    machine = sys.modules.get("time_machine")
    if machine is not None:
        # time-machine raises ValueError if it is not currently faking the time.
        with suppress(ValueError):
            real = machine.escape_hatch.time.time()
    try:
        offset = real - time.time()
        return offset if abs(offset) > 1 else 0.0
    except (TypeError, StopIteration) as error:
        raise InvalidRequest(
            "a test has replaced time.time with a mock that returns no number, but gRPC needs the "
            "time: give the mock a return_value, or patch only the module under test"
        ) from error
