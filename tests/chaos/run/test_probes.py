"""A probe's timeouts and outcomes, with a node whose response time is simulated."""

from types import SimpleNamespace

import grpc
import pytest

from kvraft_chaos.run import probes
from kvraft_chaos.workloads.script import Call
from kvraft_client._wire.pipeline import CallFailed

pytestmark = pytest.mark.asyncio


class Channel:
    def __init__(self, code=grpc.StatusCode.DEADLINE_EXCEEDED):
        self.code = code
        self.now = self.round_trip_s = 0.0
        self.timeouts = []

    def unary_unary(self, _path, _encode, decode):
        async def call(_request, **options):
            self.timeouts.append(options["timeout"])
            self.now += min(self.round_trip_s, 0.9 * options["timeout"])
            if self.round_trip_s > options["timeout"]:
                raise CallFailed(self.code, "too late")
            return decode(b"")

        return call


@pytest.mark.parametrize("code", ["DEADLINE_EXCEEDED", "UNAVAILABLE", "UNKNOWN"])
async def test_the_timeout_follows_the_round_trip(monkeypatch, code):
    channel = Channel(grpc.StatusCode[code])
    monkeypatch.setattr(probes, "time", SimpleNamespace(monotonic=lambda: channel.now))
    probe = probes.Probe(channel)

    for seconds in (0.01, 0.4, 0.4, 9, 0.01, 0.01):
        channel.round_trip_s = seconds
        await probe.perform(Call("get", "k"))

    assert channel.timeouts == pytest.approx([2, 0.3, 0.6, 1.6, 2, 0.3])


@pytest.mark.parametrize(
    ("call", "outcome"), [(Call("get", "k"), "fail"), (Call("grant", "k", {"ttl_ms": 1}), "info")]
)
async def test_a_timeout_leaves_only_a_write_unknown(call, outcome):
    channel = Channel()
    channel.round_trip_s = 9

    answer = await probes.Probe(channel).perform(call)

    assert (answer.type, answer.error) == (outcome, "NO_RESPONSE: too late")
    assert len(channel.timeouts) == 1
