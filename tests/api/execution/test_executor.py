"""Every kind of owner runs a long response alike, and no owner can stall another's response."""

import asyncio
from collections import Counter

import pytest

from kvraft.api.common.errors import CallError, invalid
from kvraft.api.common.requests import LINEARIZABLE
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.execution.executor import CommandCall, long_read
from kvraft.api.execution.long_responses import LARGE_BYTES, PATIENCE, EncodedResponse, LongResponse
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Put, Reason
from kvraft.v1 import error_pb2, kv_pb2, lease_pb2
from tests.harness.waiting import eventually
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio

VALUE = kv_pb2.GetResponse(entry=kv_pb2.Entry(key=b"k", value=b"v"))


@pytest.fixture
def services(node: ScriptedNode, monkeypatch) -> Services:
    """Services on which every slice is one step long."""
    monkeypatch.setattr(node.scheduler, "should_yield", lambda: True)
    return Services(node)


def context(services):
    return services.gateway.context("test", None, 30.0)


def long(services, steps, *, size=0, error=None, log=None, name=""):
    """Return a response that notes each of its steps in `log`."""

    def build(space):
        space.expected_bytes = size
        for _ in range(steps):
            yield
            if log is not None:
                log.append(name)
        if error is not None:
            raise error
        return EncodedResponse([VALUE.SerializeToString()])

    return LongResponse(build, services.limits)


def as_read(response):
    return long_read(response, LINEARIZABLE, ANY_USER)


def as_write(response):
    return CommandCall(Put(b"k", b"v"), lambda *_: response)


async def messages(*given):
    for each in given:
        yield each


def pipelined(services, work, send):
    """Run `work` as call 1 of a pipeline, with an ordinary put behind it."""
    services.pipelines.begin["get"] = lambda _: work
    calls = [kv_pb2.PipelineCall(id=1, get={}), kv_pb2.PipelineCall(id=2, put={"key": b"other"})]
    requests = messages(kv_pb2.PipelineRequest(calls=calls))
    return services.pipelines.serve(requests, context(services), send)


async def replies_to(services, work):
    replies = []

    async def send(response):
        replies.extend(response.replies)

    await pipelined(services, work, send)
    return replies


@pytest.mark.parametrize("kind", [as_read, as_write])
@pytest.mark.parametrize("size", [0, LARGE_BYTES])
async def test_a_pipeline_sends_a_long_response_once_and_complete(services, kind, size):
    put, reply = await replies_to(services, kind(long(services, 20, size=size)))

    assert (put.id, reply) == (2, kv_pb2.PipelineReply(id=1, get=VALUE))


@pytest.mark.parametrize(
    ("kind", "reason", "outcome"),
    [
        (as_read, Reason.INVALID, Outcome.NOT_APPLIED),
        (as_write, Reason.UNKNOWN_RESULT, Outcome.UNKNOWN),
    ],
)
async def test_a_late_failure_does_not_deny_an_applied_write(services, kind, reason, outcome):
    def work():
        return kind(long(services, 20, error=invalid("late")))

    with pytest.raises(CallError) as failed:
        await services.calls.run(context(services), work(), kv_pb2.GetResponse)
    _, reply = await replies_to(services, work())

    assert (failed.value.reason, failed.value.outcome) == (reason, outcome)
    assert error_pb2.ErrorInfo.FromString(reply.error.details[0].value).reason == reason.value


async def test_a_bug_in_a_later_slice_reaches_the_owner(services):
    work = as_read(long(services, 3, error=ZeroDivisionError()))

    with pytest.raises(ZeroDivisionError):
        await services.calls.run(context(services), work, kv_pb2.GetResponse)


async def test_a_closed_pipeline_frees_its_long_response(services):
    steps, is_freed = [], asyncio.Event()

    def endless(space):
        space.expected_bytes = LARGE_BYTES
        try:
            while True:
                steps.append((yield))
        finally:
            is_freed.set()

    work = as_read(LongResponse(endless, services.limits))
    task = asyncio.create_task(pipelined(services, work, lambda _: asyncio.sleep(0)))
    await eventually(lambda: len(steps) > 3)
    task.cancel()
    await asyncio.wait([task])

    assert is_freed.is_set()


async def test_large_responses_grow_one_after_another_beside_the_smallest(services):
    log = []
    sizes = {"first": 3 * LARGE_BYTES, "second": 3 * LARGE_BYTES, "smallest": LARGE_BYTES}
    responses = [
        long(services, 3 if name == "smallest" else 10, size=size, log=log, name=name)
        for name, size in sizes.items()
    ]
    await asyncio.gather(
        *(services.calls.run(context(services), as_read(each), object) for each in responses)
    )

    assert Counter(log[:7])["smallest"] == 3
    assert log[-10:] == ["second"] * 10


async def test_an_owner_that_stops_asking_does_not_stall_other_large_responses(services):
    log = []
    stalled = services.calls.start(
        context(services), as_read(long(services, 9, size=LARGE_BYTES, log=log))
    )
    await eventually(lambda: stalled.outcome)
    assert stalled.respond(None) is None
    other = as_read(long(services, 9, size=LARGE_BYTES))
    response = await asyncio.wait_for(services.calls.run(context(services), other, object), 30)
    stalled.close()

    assert response.SerializeToString() == VALUE.SerializeToString()
    assert len(log) == 1


@pytest.mark.parametrize(("is_stranger", "in_flight"), [(False, 5), (True, 1)])
async def test_a_keepalive_stream_is_judged_once(
    node, services, monkeypatch, is_stranger, in_flight
):
    judged, responses = [], asyncio.Queue()

    def would_refuse(*_):
        judged.append(None)
        return is_stranger

    monkeypatch.setattr(services.access_controller, "would_refuse", would_refuse)
    node.hold = True
    requests = messages(*[lease_pb2.KeepAliveRequest(lease_id=1)] * 5)
    handler = services.methods["/kvraft.v1.LeaseService/KeepAlive"].handler
    task = asyncio.create_task(handler(requests, context(services), responses.put))
    await node.until_held(in_flight)
    held, node.hold = len(node.held), False
    node.release()
    await task

    assert (held, responses.qsize(), len(judged)) == (in_flight, 5, 1)


async def test_a_busy_pipeline_still_completes_a_long_response(node):
    """The stream is always in the middle of sending when the scheduler offers a slice."""
    node.scheduler.should_yield = lambda: False
    services = Services(node)
    services.pipelines.begin["get"] = lambda _: as_read(long(services, 20))
    answered, is_sending = set(), asyncio.Semaphore(0)

    async def requests():
        for call_id in range(2, 100):
            calls = [kv_pb2.PipelineCall(id=call_id, put={"key": b"k"})]
            if call_id == 3:
                calls.append(kv_pb2.PipelineCall(id=1, get={}))
            yield kv_pb2.PipelineRequest(calls=calls)
            await is_sending.acquire()
            if 1 in answered:
                return
        raise AssertionError("the long response made no progress")

    async def send(response):
        answered.update(each.id for each in response.replies)
        is_sending.release()
        for _ in range(10):
            await asyncio.sleep(0)

    await services.pipelines.serve(requests(), context(services), send)

    assert 1 in answered


async def test_a_pipeline_whose_client_does_not_read_grows_only_one_large_response(services):
    grown, answered, reads = [], set(), asyncio.Event()
    services.pipelines.begin["get"] = lambda request: as_read(
        long(services, 3, size=LARGE_BYTES, log=grown, name=request.key)
    )
    calls = [kv_pb2.PipelineCall(id=each, get={"key": b"%d" % each}) for each in range(1, 9)]

    async def send(response):
        await reads.wait()
        answered.update(each.id for each in response.replies)

    requests = messages(kv_pb2.PipelineRequest(calls=calls))
    task = asyncio.create_task(services.pipelines.serve(requests, context(services), send))
    await eventually(lambda: grown.count(b"1") == 3)
    for _ in range(len(calls) * PATIENCE * 2):
        await asyncio.sleep(0)
    begun = set(grown)
    reads.set()
    await task

    assert (begun, answered) == ({b"1", b"2"}, set(range(1, 9)))
