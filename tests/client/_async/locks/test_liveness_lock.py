"""A process replaces a liveness lock that expires while a run is starting."""

import threading
import time

import pytest

from kvraft_client import Client
from kvraft_client.idempotency import Runs


@pytest.mark.parametrize("readings_before", [0, 1, 2])
def test_a_run_starts_although_the_liveness_lock_has_just_expired(start, readings_before):
    caller, stalls, stalled_s = threading.current_thread(), [], 0.0

    def clock():
        nonlocal stalled_s
        if stalls and threading.current_thread() is caller:
            stalled_s += stalls.pop(0)
        return time.monotonic() + stalled_s

    with Client(start().endpoint, clock=clock, timeout=120) as kv:
        runs = Runs(kv, ttl=60)
        first = runs.begin("job", "first")
        stalls += [0] * readings_before + [60]

        second = runs.begin("job", "second")

        assert second.mark.token > first.mark.token
        assert kv.check_fence(*second.fences[0])
