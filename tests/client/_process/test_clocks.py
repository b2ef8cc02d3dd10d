"""The clock by which a client counts its leases."""

import runpy
import time

import pytest

from kvraft_client._process import platforms


@pytest.mark.parametrize("boot_time", [8, None])
def test_the_clock_counts_time_while_the_machine_was_suspended(monkeypatch, boot_time):
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)  # as on macOS
    if boot_time is not None:
        monkeypatch.setattr(time, "CLOCK_BOOTTIME", boot_time, raising=False)
    asked = time.CLOCK_MONOTONIC if boot_time is None else boot_time
    monkeypatch.setattr(time, "clock_gettime", {asked: 9.0}.__getitem__)
    monkeypatch.setattr(time, "monotonic", lambda: 1.0)

    assert runpy.run_path(platforms.__file__)["boot_time"]() == 9.0
