"""Deadlines and cancelled calls: every wait is bounded, and nobody hears a call twice."""

import asyncio
import logging

import grpc
import pytest

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.commands import Outcome, Put, Reason
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import cluster_pb2, kv_pb2
from tests.support.nodes.grpc_wire import Wire, failing

PUT = kv_pb2.PutRequest(key=b"k", value=b"v")


def answer_by(now: float, timeout: float | None) -> float:
    return RequestContext("test", None, now, timeout).deadline(ServiceLimits())


@pytest.mark.parametrize(
    ("remaining", "allowed"),
    [
        (None, 4.95),  # the default of 5 s, less 50 ms
        (10.0, 9.85),  # less 1 %, by which gRPC rounds up at most, and 50 ms
        (0.2, 0.2 * 0.99 * 0.9),  # less 10 %, which is less than 50 ms
        (0.5, 0.5 * 0.99 * 0.9),
        (1e6, 29.95),  # cut to 30 s
    ],
)
def test_the_node_must_answer_before_the_deadline(remaining, allowed) -> None:
    assert answer_by(100.0, remaining) == pytest.approx(100.0 + allowed)


@pytest.mark.parametrize("remaining", [0.0, -1.0])
def test_a_request_that_arrives_too_late_is_not_started(remaining) -> None:
    with pytest.raises(CallError) as caught:
        answer_by(100.0, remaining)
    assert (caught.value.reason, caught.value.outcome) == (Reason.DEADLINE, Outcome.NOT_APPLIED)


@pytest.mark.asyncio
async def test_the_deadline_of_the_wire_reaches_the_node(wire: Wire) -> None:
    begun = wire.node.now()
    await wire.kv.Put(PUT, timeout=2.0)
    await wire.kv.Put(PUT)
    await wire.kv.Put(PUT, timeout=3_600)
    await wire.kv.Get(kv_pb2.GetRequest(key=b"k"), timeout=2.0)
    took = wire.node.now() - begun
    deadlines = [deadline for _, deadline in wire.node.submitted] + wire.node.barriers
    for deadline, wanted in zip(deadlines, (1.95, 4.95, 29.95, 1.95), strict=True):
        assert wanted - 0.03 <= deadline - begun <= wanted + took


@pytest.mark.asyncio
@pytest.mark.parametrize("given", [4.001, 9.991, 10.001, 20.0])
async def test_a_timeout_that_grpc_rounds_up_is_still_kept(wire: Wire, given) -> None:
    """It travels in steps of 10 ms above 1 s, and of 100 ms above 10 s."""
    begun = wire.node.now()
    await wire.kv.Put(PUT, timeout=given)
    took = wire.node.now() - begun
    assert wire.node.submitted[0][1] - begun <= given - 0.05 + took


@pytest.mark.asyncio
async def test_a_call_past_its_deadline_reaches_no_node(wire: Wire, monkeypatch) -> None:
    # The client gives up at its deadline, so the server's view of one is made to have passed.
    gateway = wire.server.services.gateway
    context = gateway.context("test", None, 0.0)
    monkeypatch.setattr(gateway, "context", lambda *_: context)
    failed = await failing(wire.kv.Put(PUT))
    assert (failed.code, failed.info.reason) == (grpc.StatusCode.DEADLINE_EXCEEDED, "DEADLINE")
    assert failed.metadata["outcome"] == "NOT_APPLIED"
    assert wire.node.submitted == []


@pytest.mark.asyncio
async def test_the_answer_of_a_node_that_runs_out_of_time_arrives(wire: Wire) -> None:
    """The node answers at the deadline it was given, which is before that of the client."""
    node, left = wire.node, []

    def late(command, deadline, done, *_) -> None:
        left.extend([call.time_remaining(), deadline - node.now()])
        done(RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, "proposed, no answer yet"))

    node.submit = late
    call = wire.kv.Put(PUT, timeout=20.0)
    failed = await failing(call)
    of_the_client, of_the_node = left
    assert of_the_node < of_the_client - 0.04
    assert (failed.code, failed.info.reason) == (
        grpc.StatusCode.DEADLINE_EXCEEDED,
        "UNKNOWN_RESULT",
    )
    assert failed.metadata["outcome"] == "UNKNOWN"


@pytest.mark.asyncio
@pytest.mark.parametrize("method", ["Put", "Get"])
async def test_a_late_result_of_a_cancelled_call_is_dropped(wire: Wire, method, caplog) -> None:
    wire.node.hold = True
    request = PUT if method == "Put" else kv_pb2.GetRequest(key=b"k")
    call = getattr(wire.kv, method)(request)
    await wire.node.until_held(1)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    # The server hears of it by another message: a later call on the channel comes behind it.
    await wire.cluster.Status(cluster_pb2.StatusRequest())
    with caplog.at_level(logging.DEBUG):
        wire.node.release()  # must neither raise nor be heard
        wire.node.hold = False
        answer = await wire.kv.Get(kv_pb2.GetRequest(key=b"k"))
    assert answer.HasField("entry") == (method == "Put")
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []
    assert [type(command) for command, _ in wire.node.submitted] == [Put] * (method == "Put")


@pytest.mark.asyncio
async def test_a_client_that_gives_up_at_its_deadline_frees_the_call(wire: Wire) -> None:
    wire.node.hold = True
    while not wire.node.held:  # a busy machine may need longer for it to arrive
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await wire.kv.Put(PUT, timeout=0.05)
        assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    wire.node.release()
    wire.node.hold = False
    assert (await wire.kv.Get(kv_pb2.GetRequest(key=b"k"))).entry.value == b"v"
