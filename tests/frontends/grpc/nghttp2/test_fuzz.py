"""Mutated conversations never crash the frontend, and leave nothing behind.

`make soak` runs the test for a given time and with new seeds. The seeds determine the bytes that
are sent, but not the timing.
"""

import asyncio
import gc
import os
import sys
import time
from array import array
from collections import Counter
from itertools import count

import pytest

from kvraft.frontends.grpc.nghttp2.connection import Connection
from kvraft.frontends.grpc.nghttp2.flushing import LINGER_S
from kvraft.node.loop import NodeLoop
from kvraft.node.memory import resident_bytes, return_gaps
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.net.raw_http2 import call
from tests.support.nodes.frontend_fuzzer import Fuzzer
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.tier("slow")

SECONDS = float(os.environ.get("KVRAFT_FUZZ_SECONDS", "0"))
FIRST_SEED = int(os.environ.get("KVRAFT_FUZZ_SEED", time.time_ns() // 1_000 if SECONDS else 0))
CONNECTIONS = 20
ROUNDS = 25
"""Number of rounds between two samples of the memory. The regular test runs only this many."""
LIMITS = {"buffer_bytes": 1 << 20, "calls": 100, "streams": 20, "budget_s": 0.002}
"""Small limits, so that evictions, refusals and postponed work are common."""
clear_caches = getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache
"""Empties Python's attribute cache, whose slow filling would look like a leak."""


async def play_rounds(seeds, counts):
    """Fuzz a new node, so that the growth of its store does not count as a leak."""
    async with serving(**LIMITS) as served:
        fuzzer, tasks = Fuzzer(served), asyncio.all_tasks()
        for _ in range(ROUNDS):
            played = [next(seeds) for _ in range(CONNECTIONS)]
            await asyncio.gather(*map(fuzzer.play, played))
            served.node.hold = False
            served.node.release()
            try:
                await served.disconnect_all()
                client = await served.connect()
                client.send(call(1, "KVService/Get", kv_pb2.GetRequest(key=b"small")))
                assert (await client.reply(1)).status == 0
            except BaseException as error:
                error.add_note(f"the seeds of this round start at KVRAFT_FUZZ_SEED={played[0]}")
                raise
        await served.disconnect_all()
        await asyncio.sleep(LINGER_S)
        await eventually(lambda: not has_connections(served), limit_s=2)
        assert len(asyncio.all_tasks() - tasks) <= 3, "only periodic tasks may remain"
        counts += fuzzer.counts
        counts["evictions"] += served.budget.evictions
        counts["unary calls"] += sum(sum(m.ends.values()) for m in served.services.traffic.methods)


def has_connections(served):
    """Return whether anything still refers to a closed connection, or to one of its streams."""
    gc.collect()
    return any(type(o) is Connection and o._router is served.router for o in gc.get_objects())


def growth(samples):
    """Compare the last third of the samples with the second. The first is the warm-up."""
    third = len(samples) // 3
    return min(samples[-third:]) - min(samples[third:-third])


@pytest.mark.timeout(SECONDS + 300)
def test_mutated_conversations_leave_nothing_behind(caplog):
    caplog.set_level("ERROR")  # pytest keeps every record
    seeds, counts = count(FIRST_SEED), Counter()
    sizes, blocks = array("d"), array("q")  # lists would add allocations
    began = shown = time.monotonic()
    while not sizes or time.monotonic() < began + SECONDS:
        with asyncio.Runner(loop_factory=NodeLoop) as runner:
            runner.run(play_rounds(seeds, counts))
        gc.collect()
        clear_caches()
        return_gaps()
        sizes.append(resident_bytes() / (1 << 20))
        blocks.append(sys.getallocatedblocks())
        if time.monotonic() >= shown + SECONDS / 20:
            shown = time.monotonic()
            sys.stdout.write(
                f"{shown - began:6.0f} s: {sizes[-1]:.1f} MiB, {blocks[-1]} allocations\n"
            )
            sys.stdout.flush()
    totals = ", ".join(f"{number} {name}" for name, number in counts.items())
    sys.stdout.write(f"seeds from {FIRST_SEED}: {totals}\n")

    assert min(counts["evictions"], counts["unary calls"], counts["mutations"]) > 0
    if len(sizes) >= 12:
        assert growth(sizes) < 8
        assert growth(blocks) < 2_000
