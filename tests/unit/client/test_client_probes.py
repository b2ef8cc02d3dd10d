"""Which calls follow a probe of the endpoint, and how simultaneous calls share one probe."""

import asyncio

import pytest

from kvraft_client import AsyncClient, Client, Unreachable
from kvraft_client._async.attempts import AttemptError, SharedAttempts
from kvraft_client._backends import aio
from kvraft_client._policy.failures import Failure
from tests.harness.waiting import until
from tests.support.client.moved_clock import Clock

DOWN = AttemptError(Failure("UNAVAILABLE", "refused", "a:1", sent=False))
# On a busy machine, a late probe or write is rightly followed by another status request.
pytestmark = pytest.mark.usefixtures("patient")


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
    calls = await begun(SharedAttempts(endpoint.ask), 1.0, 1.0, 0.9)
    endpoint.answers.put_nowait(DOWN)
    found = await asyncio.gather(*calls, return_exceptions=True)

    assert [type(each) for each in found] == [AttemptError] * 3
    assert endpoint.asked == 1


@pytest.mark.asyncio
async def test_the_error_of_a_short_probe_does_not_count_for_other_callers():
    endpoint = Endpoint()
    calls = await begun(SharedAttempts(endpoint.ask), 0.1, 1.0)
    endpoint.answers.put_nowait(DOWN)

    with pytest.raises(AttemptError):
        await calls[0]
    assert await calls[1] is False


@pytest.mark.asyncio
async def test_cancelling_the_first_caller_leaves_the_others_without_an_answer():
    endpoint = Endpoint()
    probes = SharedAttempts(endpoint.ask)
    first, second = await begun(probes, 1.0, 1.0)
    first.cancel()

    assert await second is False
    endpoint.answers.put_nowait(None)
    assert await probes.ask("a:1", 1.0) is True
    assert endpoint.asked == 2


@pytest.mark.asyncio
async def test_each_caller_waits_for_the_probe_until_its_own_deadline():
    (first, second) = await begun(SharedAttempts(Endpoint().ask), 5.0, 0.01)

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
