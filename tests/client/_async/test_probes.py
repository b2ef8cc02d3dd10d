"""Which calls follow a probe of the endpoint, and how simultaneous calls share one probe."""

import asyncio
import gc
from types import SimpleNamespace

import pytest

from kvraft_client import AsyncClient, Client, ClientClosed, Unreachable
from kvraft_client._async.attempts import AttemptError, SharedAttempts
from kvraft_client._backends import aio
from kvraft_client._policy.failures import Failure
from tests.harness.waiting import until
from tests.support.client.moved_clock import Clock

DOWN = AttemptError(Failure("UNAVAILABLE", "refused", "a:1", sent=False))
STATE = SimpleNamespace(checks_in_background=True)
# On a busy machine, a late probe or write is rightly followed by another status request.
pytestmark = pytest.mark.usefixtures("patient")


@pytest.mark.tier("slow")
@pytest.mark.asyncio
async def test_a_hundred_simultaneous_writes_cause_one_probe(start, monkeypatch):
    monkeypatch.setattr(aio, "QUIET_S", 0.0)  # any pause is one
    node = start()
    async with AsyncClient(node.endpoint, timeout=60) as kv:
        await kv.put("k", "v")
        before = len(node.named("Status"))
        await asyncio.gather(*(kv.put(f"k/{number}", "v") for number in range(100)))

        assert len(node.named("Status")) == before + 1


class Endpoint:
    """One that answers when it is told to."""

    def __init__(self):
        self.asked = 0
        self.answers = asyncio.Queue()

    async def ask(self, address, limit_s):
        self.asked += 1
        if (error := await self.answers.get()) is not None:
            raise error


async def begun(probes, *limits):
    calls = [asyncio.create_task(probes.ask("a:1", each)) for each in limits]
    await asyncio.sleep(0)  # they run until they wait
    return calls


@pytest.mark.asyncio
async def test_all_callers_get_the_error_of_a_shared_probe():
    endpoint = Endpoint()
    calls = await begun(SharedAttempts(STATE, endpoint.ask), 1.0, 1.0, 0.9)
    endpoint.answers.put_nowait(DOWN)
    found = await asyncio.gather(*calls, return_exceptions=True)

    assert [type(each) for each in found] == [AttemptError] * 3
    assert endpoint.asked == 1


@pytest.mark.asyncio
async def test_the_error_of_a_short_probe_does_not_count_for_other_callers():
    endpoint = Endpoint()
    calls = await begun(SharedAttempts(STATE, endpoint.ask), 0.1, 1.0)
    endpoint.answers.put_nowait(DOWN)

    with pytest.raises(AttemptError):
        await calls[0]
    assert await calls[1] is False


@pytest.mark.asyncio
async def test_a_probe_outlasts_the_cancellation_of_its_sender():
    endpoint = Endpoint()
    first, second = await begun(SharedAttempts(STATE, endpoint.ask), 1.0, 1.0)
    first.cancel()
    await asyncio.wait([first])
    endpoint.answers.put_nowait(None)

    assert await second is True
    assert endpoint.asked == 1


@pytest.mark.asyncio
@pytest.mark.parametrize("is_closed", [False, True])
async def test_the_error_of_an_abandoned_probe_is_not_logged(is_closed, caplog):
    endpoint = Endpoint()
    probes = SharedAttempts(STATE, endpoint.ask)
    (call,) = await begun(probes, 1.0)
    call.cancel()
    await asyncio.wait([call])
    endpoint.answers.put_nowait(ClientClosed("closed") if is_closed else AttemptError(DOWN.failure))
    await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
    del call
    gc.collect()  # asyncio logs an unretrieved exception when it frees the task

    assert not probes.is_asking("a:1")
    assert not caplog.records


@pytest.mark.asyncio
async def test_each_caller_waits_for_the_probe_until_its_own_deadline():
    (first, second) = await begun(SharedAttempts(STATE, Endpoint().ask), 5.0, 0.01)

    with pytest.raises(AttemptError, match="in time"):
        await second
    first.cancel()


def calls_of_writes_after_pauses(node, **options):
    """Return the methods that the node receives for three writes, each after a minute's pause."""
    clock = Clock()
    with Client(node.endpoint, clock=clock, **options) as kv:
        kv.put("k", "v")
        node.calls.clear()
        for _ in range(3):
            clock.ahead_s += 60
            kv.put("k", "v")
        return [name for name, _ in node.calls]


@pytest.mark.parametrize("sessions", [True, False])
def test_a_write_with_a_request_id_is_one_call(start, sessions):
    assert calls_of_writes_after_pauses(start(), sessions=sessions) == ["Put"] * 3


def test_a_write_without_a_request_id_follows_a_probe(start):
    assert calls_of_writes_after_pauses(start(), exactly_once=False) == ["Status", "Put"] * 3


def test_a_write_follows_a_probe_if_no_stream_would_show_a_lost_connection(start):
    assert calls_of_writes_after_pauses(start(pipeline=False)) == ["Status", "Put"] * 3


def test_a_write_after_the_last_node_has_died_is_not_applied(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("k", "v")
        node.stop()
        until(lambda: not kv._caller.channels.get(node.endpoint).is_ready())

        with pytest.raises(Unreachable):
            kv.put("k", "w", timeout=0.2)
