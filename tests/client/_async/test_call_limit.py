"""Bursts of calls wait inside the client, and time spent there is not blamed on a node."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc
import pytest

from kvraft_client import AsyncClient, Client, DeadlineExceeded
from kvraft_client._policy.failures import Effect, Failure
from kvraft_client._policy.retry import Attempts, RetrySettings
from tests.harness.waiting import LIMIT_S, eventually, until
from tests.support.client.fake_node import bare
from tests.support.client.moved_clock import Clock

TIMEOUT = Failure("DEADLINE_EXCEEDED", "no response in time", "a:1", sent=True)


@pytest.fixture
def node(start, monkeypatch, patient):
    """A node that holds its first two reads and writes, which are all that a client admits."""
    for kind in ("_sync", "_async"):
        monkeypatch.setattr(f"kvraft_client.{kind}.call_limit.ADMITTED_MAX", 2)
    node = start()
    node.answers = threading.Event()
    for method in ("Get", "Put"):
        node.script[method] += 2 * [lambda *_: node.answers.wait(LIMIT_S) and None]
    yield node
    node.answers.set()


@pytest.mark.asyncio
@pytest.mark.parametrize("method", ["Get", "Put"])
async def test_a_burst_waits_in_the_client_but_keepalives_do_not(node, method):
    async with AsyncClient(node.endpoint, timeout=LIMIT_S, sessions=False) as kv:
        lease = await kv.leases.grant(60)
        call = kv.get if method == "Get" else partial(kv.put, value="v")
        burst = [asyncio.create_task(call(f"{number}")) for number in range(8)]
        await eventually(lambda: len(node.named(method)) >= 2)
        with pytest.raises(DeadlineExceeded, match="earlier calls"):
            await call("late", timeout=0.01)
        await kv.leases.keep_alive(lease.lease_id)
        assert len(node.named(method)) == 2

        for each in burst[1], burst[3]:
            each.cancel()
        node.answers.set()
        await asyncio.gather(burst[0], burst[2], *burst[4:])
        assert {each.key for each in node.named(method)} == {b"%d" % it for it in range(8)} - {b"3"}
        for call_limit in kv._caller._reads, kv._caller.sessionless:
            assert not call_limit.admitted
            assert not call_limit._waiting


@pytest.mark.asyncio
async def test_reads_that_need_no_quorum_pass_those_that_wait_for_one(node):
    async with AsyncClient(node.endpoint, timeout=LIMIT_S) as kv:
        burst = asyncio.gather(*(kv.get("k") for _ in range(4)))
        await eventually(lambda: len(node.named("Get")) == 2)
        assert await kv.get("k", consistency="serializable", timeout=5) is None
        assert len(node.named("Get")) == 3
        node.answers.set()
        await burst
        assert not kv._caller._local_reads.admitted


@pytest.mark.asyncio
async def test_closing_a_client_ends_its_waiting_writes_as_not_applied(node):
    kv = AsyncClient(node.endpoint, timeout=LIMIT_S, sessions=False)
    burst = asyncio.gather(*(kv.put("k", "v") for _ in range(8)), return_exceptions=True)
    await eventually(lambda: len(node.named("Put")) == 2)
    await kv.close()
    assert [error.outcome for error in await burst] == 2 * ["UNKNOWN"] + 6 * ["NOT_APPLIED"]


@pytest.mark.asyncio
@pytest.mark.parametrize("method", ["Acquire", "Release"])
async def test_a_burst_of_lock_calls_waits_in_the_client(node, method):
    node.script[method] += 2 * [lambda *_: node.answers.wait(LIMIT_S) and None]

    async def hold(name):
        async with kv.lock(name, ttl=60):
            pass

    async with AsyncClient(node.endpoint, timeout=LIMIT_S) as kv:
        call_limit = kv._caller.sessionless if method == "Acquire" else kv._caller._others
        burst = asyncio.gather(*map(hold, "abcde"))
        await eventually(lambda: len(call_limit._waiting) == 3)
        assert len(node.named(method)) <= 2
        node.answers.set()
        await burst
        assert not call_limit.admitted


@pytest.mark.asyncio
async def test_waiters_for_a_lock_leave_the_admission(node):
    async def hold():
        async with kv.lock("job", ttl=60):
            pass

    async with AsyncClient(node.endpoint, timeout=LIMIT_S) as kv:
        async with kv.lock("job", ttl=60):
            waiters = asyncio.gather(*(hold() for _ in range(4)))
            await eventually(lambda: len(node.named("Acquire")) == 5)
        await waiters


def test_threads_wait_for_admission_too(node):
    with Client(node.endpoint, timeout=LIMIT_S) as kv, ThreadPoolExecutor(8) as pool:
        first = [pool.submit(kv.get, "k") for _ in range(2)]
        until(lambda: len(node.named("Get")) == 2)
        later = [pool.submit(kv.get, "k") for _ in range(30)]
        until(lambda: len(kv._caller._reads._waiting) == 6)
        assert len(node.named("Get")) == 2
        node.answers.set()
        assert [each.result() for each in first + later] == 32 * [None]


@pytest.mark.parametrize(("stall_s", "failovers"), [(0, 1), (100, 0)])
def test_a_timeout_during_a_stall_of_the_client_causes_no_failover(
    start, connect, patient, monkeypatch, stall_s, failovers
):
    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda *_: LIMIT_S)
    nodes, clock = start(2), Clock()
    kv = connect(*nodes, clock=clock, timeout=200)
    kv.get("k")
    used, other = sorted(nodes, key=lambda each: not each.named("Get"))

    def time_out(request, context):
        clock.ahead_s += stall_s
        bare(grpc.StatusCode.DEADLINE_EXCEEDED)(request, context)

    used.script["Get"].append(time_out)
    kv.get("k")
    assert len(other.named("Get")) == failovers


def test_a_client_that_is_always_late_still_leaves_a_dead_node():
    attempts = Attempts(Effect.READ, 0.0, 60.0, RetrySettings())
    excused = [attempts.excuses(TIMEOUT, now + attempts.limit(now) + 1) for now in (0.0, 3.0)]
    assert excused == [True, False]


@pytest.mark.parametrize(("admitted_at", "is_excused"), [(5.0, False), (9.9, True)])
def test_a_timeout_is_excused_if_the_wait_has_shortened_the_attempt(admitted_at, is_excused):
    attempts = Attempts(Effect.READ, 0.0, 10.0, RetrySettings())
    attempts.has_queued = True
    assert attempts.excuses(TIMEOUT, admitted_at + attempts.limit(admitted_at)) == is_excused
