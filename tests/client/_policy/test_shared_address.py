"""One address that leads to several nodes, of which one is cut off."""

import asyncio
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise

import pytest

from kvraft_client import AsyncClient, Client, KvraftError
from kvraft_client._policy.redial import PAUSE_FIRST_S, PAUSE_MAX_S, QUICK_DIALS, Redials
from kvraft_client._policy.retry import RetrySettings
from tests.harness.relay import Relay
from tests.harness.waiting import until
from tests.support.client.fake_members import FakeCluster
from tests.support.client.fake_node import NO_QUORUM
from tests.support.client.fixtures import connect_on_both_streams, idle_until

pytestmark = pytest.mark.tier("slow")

connect = connect_on_both_streams("release")


@pytest.fixture
def nodes():
    cluster = FakeCluster()
    yield [cluster.join(name) for name in ("n1", "n2")]
    cluster.stop()


@pytest.fixture
def shared(nodes):
    """The first connection goes to n1."""
    with Relay(nodes[0].endpoint) as made:
        yield made


@pytest.mark.tier("release")
def test_a_client_leaves_a_node_without_a_quorum(nodes, shared, connect):
    n1, n2 = nodes
    kv = connect(shared, timeout=30)
    kv.put("k", "1")
    n1.cut_off()
    shared.offer(n1.endpoint, n1.endpoint, n2.endpoint)

    assert kv.put("k", "2").version == 2

    assert len(n2.named("Put")) == 1
    # gRPC's asyncio API keeps the socket of a closed channel until its calls are collected.
    idle_until(kv, lambda: gc.collect() >= 0 and list(shared.open.values()) == [n2.endpoint])


def test_stale_reads_do_not_keep_a_client_on_a_node_without_a_quorum(nodes, shared, connect):
    n1, n2 = nodes
    kv = connect(shared, timeout=30)
    kv.put("k", "1")
    n1.has_quorum, n1.script["Put"] = False, [NO_QUORUM] * 10_000
    shared.offer(n2.endpoint)

    def has_moved():
        kv.get("k")
        return n2.named("Get")

    with suppress(KvraftError):
        kv.put("k", "2", timeout=0.15)
    until(has_moved)


def test_silent_nodes_are_tried_at_the_same_time(nodes, shared, connect):
    """A single health check has to get past three connections that never respond."""
    n1, n2 = nodes
    kv = connect(shared, timeout=30)
    kv.put("k", "1")
    config = kv.kv._caller.config
    object.__setattr__(config, "retry", RetrySettings(probe_s=3_600, attempt_s=0.2))
    shared.silent.add(n1.endpoint)
    shared.offer(n1.endpoint, n1.endpoint, n2.endpoint)

    assert kv.get("k") == "1"


def test_a_call_in_flight_finishes_on_the_replaced_connection(nodes, shared):
    n1, n2 = nodes
    may_answer = threading.Event()
    n1.script["Limits"] = [lambda *_: may_answer.wait(30) and None]
    with Client(shared.endpoint, timeout=30) as kv, ThreadPoolExecutor() as pool:
        object.__setattr__(kv._caller.config, "retry", RetrySettings(attempt_s=30))
        slow = pool.submit(kv.limits)
        until(lambda: n1.named("Limits"))
        n1.cut_off()
        shared.offer(n2.endpoint)
        kv.put("k", "v")
        kv.put("k", "w")
        with pytest.raises(TimeoutError):
            slow.result(0.2)
        may_answer.set()

        slow.result()
        assert n2.named("Limits") == []
        until(lambda: list(shared.open.values()) == [n2.endpoint])


def test_a_watch_follows_the_calls_to_the_new_connection(nodes, shared):
    n1, n2 = nodes

    async def run():
        async with AsyncClient(shared.endpoint, timeout=30) as kv, kv.watch("k") as watch:
            n1.cut_off()
            shared.offer(n2.endpoint)
            await kv.put("k", "1")
            assert (await watch.next(30)).entry == "1"
            second = asyncio.ensure_future(watch.next(30))  # a watch resumes only while it is read
            await asyncio.to_thread(until, lambda: n2.named("Watch"), 10.0)
            await kv.put("k", "2")
            assert (await second).entry == "2"

    asyncio.run(run())


def test_a_connection_is_kept_while_no_node_is_better(nodes, shared, connect):
    n1, n2 = nodes
    kv = connect(shared, timeout=30)
    kv.put("k", "1")
    first = set(shared.open)
    for each in nodes:
        each.cut_off()
    shared.offer(n2.endpoint)

    def has_tried_twice():
        with pytest.raises(KvraftError):
            kv.get("k", timeout=0.5)
        return len(n2.named("Status")) >= 2

    until(has_tried_twice)

    idle_until(kv, lambda: gc.collect() >= 0 and set() < set(shared.open) <= first)
    assert n1.streams == 1


def test_a_node_of_another_cluster_is_not_better(nodes, shared, connect):
    other = FakeCluster(cluster_id=8)
    stranger = other.join("n1")
    kv = connect(shared, timeout=30)
    kv.put("k", "1")
    nodes[0].cut_off()
    shared.offer(stranger.endpoint, nodes[1].endpoint)
    try:
        assert kv.put("k", "2").version == 2
    finally:
        other.stop()

    assert {name for name, _ in stranger.calls} <= {"Status"}


def test_concurrent_calls_share_the_new_connections(nodes, shared):
    n1, n2 = nodes

    async def run():
        async with AsyncClient(shared.endpoint, timeout=30) as kv:
            await kv.put("k", "1")
            n1.cut_off()
            shared.offer(n1.endpoint, *[n2.endpoint] * 100)
            await asyncio.gather(*(kv.put("k", "2") for _ in range(40)))

    asyncio.run(run())
    assert len(shared.dialed) < 10


@pytest.mark.parametrize("endpoints", [1, 3])
def test_new_connections_become_rare_during_a_long_outage(endpoints):
    redials, times = Redials(), [0.0]
    redials.suspect(0.0, endpoints)
    for _ in range(QUICK_DIALS + 10):
        times.append(redials.due_at)
        redials.suspect(times[-1], endpoints)
        redials.dialed(times[-1], endpoints)

    pauses = [(later - earlier) / endpoints for earlier, later in pairwise(times)]
    assert pauses[:QUICK_DIALS] == pytest.approx([PAUSE_FIRST_S] * QUICK_DIALS)
    assert pauses[-3:] == pytest.approx([PAUSE_MAX_S] * 3)
    redials.trust()
    assert not redials.is_suspect
