"""Every frontend still gives the recorded responses, statuses and trailers for every method.

After an intended change, a run with `KVRAFT_REGENERATE=1` writes the records again, and
the reviewer reads their diff.
"""

import hashlib
import json
import os
import re
from functools import cache

import grpc
import pytest

from kvraft.node.in_memory import InMemoryEnvironment, MemoryNode, SimulatedEnvironment
from tests.harness.paths import DATA
from tests.support.nodes.closed_node import closed_node
from tests.support.recorded.observers import Observer
from tests.support.recorded.script import SCRIPTS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

FRONTENDS = ("nghttp2", "grpcio", "in-process", "pipeline", "http")
VOLATILE = re.compile(
    r"(cluster|member|session).?id|id|leader|digest|hash|chunk|blob|address|secret|sha256|entries"
    r"|.*index|.*(time|remaining|age|created|at|unix).?ms|(total|remaining).?bytes",
    re.IGNORECASE,
)
"""The fields that depend on the time, on random numbers or on the machine."""
RANDOM_LEASES = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign")
"""Without a lease in the request, these methods choose one, and name a key after it."""
STEP_S = 0.002
"""The time that passes on the node's clock before each call."""
LONGEST = 1_500
"""A longer observation is recorded as its beginning and its digest."""


class SteppedEnvironment(InMemoryEnvironment):
    """An environment whose clock advances only between calls.

    With a real clock, the speed of the machine would change the responses: they round a lease's
    remaining time to seconds, and omit an age of 0 ms.
    """

    limits = SimulatedEnvironment.limits
    time_s = 0.0

    def now(self):
        return self.time_s

    def on_submit(self):
        self.wake()


class FailingNode(MemoryNode):
    failure = None

    def __init__(self):
        super().__init__(SteppedEnvironment)

    def submit(self, command, deadline, done, connection=""):
        if self.failure is None:
            super().submit(command, deadline, done, connection)
        else:
            done(self.failure)

    def read_barrier(self, deadline, done, reads=1):
        if self.failure is None:
            super().read_barrier(deadline, done, reads)
        else:
            done(self.failure)


def masked(value, also):
    if isinstance(value, list):
        return [masked(each, also) for each in value]
    if not isinstance(value, dict):
        return value
    return {
        key: "*" if isinstance(it, str | int) and is_volatile(key, also) else masked(it, also)
        for key, it in value.items()
    }


@cache
def is_volatile(key, also):
    return key in also or VOLATILE.fullmatch(key)


def text_of(call, seen):
    is_random = call.path in RANDOM_LEASES and "lease" not in map(str, call.request)
    seen = masked(seen, ("key", "lease") if is_random else ())
    text = json.dumps(seen, sort_keys=True, separators=(",", ":"))
    if len(text) <= LONGEST:
        return text
    return f"{text[:200]}... sha256 {hashlib.sha256(text.encode()).hexdigest()[:16]}"


async def observations(script, frontend):
    """Yield each call that the frontend offers, with its observation.

    The other calls are made too, so that all frontends meet the same states.
    """
    async with closed_node(node_type=FailingNode) as closed:
        address = await closed.address("grpcio" if frontend == "grpcio" else "nghttp2")
        options = [("grpc.max_receive_message_length", -1)]
        with grpc.insecure_channel(address, options) as channel:
            observer = Observer(closed, channel)
            observe = {
                "pipeline": observer.in_pipeline,
                "in-process": observer.in_process,
                "http": observer.over_http,
            }.get(frontend, observer.over_grpc)
            for call in script():
                closed.node.environment.time_s += STEP_S
                closed.node.failure = call.failure
                is_served = call.label and closed.serves(frontend, call.path)
                if frontend == "pipeline" and isinstance(call.request, bytes):
                    is_served = False
                if is_served:
                    yield call, text_of(call, await observe(call))
                elif frontend == "http":  # the recorded refusals are counted by client address
                    await observer.over_grpc(call)
                else:
                    await observer.unobserved(call)


@pytest.mark.parametrize("name", SCRIPTS)
async def test_responses_are_as_recorded(name):
    by_call = {}
    for frontend in FRONTENDS:
        async for call, text in observations(SCRIPTS[name], frontend):
            by_text = by_call.setdefault(f"{call.path} {call.label}", {})
            by_text.setdefault(text, []).append(frontend)
    lines = []
    for title, by_text in by_call.items():
        lines += [title, *(f"  {' '.join(who)}: {text}" for text, who in by_text.items())]
    record = DATA / "recorded" / f"{name}.txt"
    if os.environ.get("KVRAFT_REGENERATE") == "1":
        record.write_text("\n".join([*lines, ""]))
    assert lines == record.read_text().splitlines()
