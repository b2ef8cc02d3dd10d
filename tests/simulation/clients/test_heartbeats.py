"""Nodes send heartbeats to the clients that wait, and a client trusts only a stream's own node."""

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.v1.watch_pb2 import WatchResponse
from kvraft_client import KvraftError, OutcomeUnknown
from kvraft_client._policy.heartbeats import Origin, Pulses
from kvraft_sim.clients.silence import SILENCES, SilenceTrial
from kvraft_sim.cluster.grpc_proxy import GrpcProxy
from kvraft_sim.cluster.rpc import Grpc, SimulatedCall
from kvraft_sim.runtime.randomness import RandomStream
from tests.support.client.simulated_cluster import put, shipped_cluster, watching

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def cluster():
    with shipped_cluster() as cluster:
        yield cluster


@pytest.fixture
def proxy(cluster):
    """A proxy that sends every stream to the follower B, until a test changes that."""
    cluster.grpc = GrpcProxy(cluster.world, RandomStream(1, "proxy"))
    cluster.grpc.only = "B"
    return cluster.grpc


@pytest.fixture
def traffic(cluster, monkeypatch):
    """Run the cluster for some seconds, and count the streams and messages of each method."""
    counts = Counter()

    def count(step):
        original = getattr(SimulatedCall, step)

        def counted(call, argument):
            counts[step, call.path.rpartition("/")[2]] += 1
            original(call, argument)

        monkeypatch.setattr(SimulatedCall, step, counted)

    def during(seconds):
        counts.clear()
        cluster.world.run(seconds)
        return counts.copy()

    for step in "begin", "send", "answer":
        count(step)
    return during


def crowd(cluster, size):
    """Return what each of `size` watchers sees, on nodes limited to one heartbeat a second."""
    world, limits = cluster.world, ServiceLimits(heartbeats_per_s=1)
    cluster.grpc = Grpc(world.scheduler, world.front, world.nodes, limits=limits)
    seen = [watching(cluster, *cluster.connect(first="A"))[1] for _ in range(size)]
    world.run(size + 1)
    return seen


def waiting(cluster, process, kv):
    other, holder = cluster.connect()
    cluster.result(other.begin(lambda: holder.lock("job", ttl=600).acquire()))
    process.begin(lambda: kv.lock("job", ttl=600).acquire())
    cluster.world.until(lambda: len(cluster.requests("job")) == 2)


@pytest.mark.tier("test")
@pytest.mark.parametrize(("count", "carrier"), [(1, "Watch"), (5, "Pipeline")])
def test_all_watches_share_one_heartbeat_which_ends_with_them(cluster, traffic, count, carrier):
    process, kv = cluster.connect()
    watches = [watching(cluster, process, kv)[0] for _ in range(count)]
    cluster.world.run(1.2)
    assert traffic(2.6) == {("answer", carrier): 3}
    for each in watches:
        process.loop.run(each.close)
    assert traffic(2.0) == {}


def test_a_waiter_gets_heartbeats_also_after_it_has_moved(cluster, traffic):
    waiting(cluster, *cluster.connect())
    cluster.world.run(0.3)
    assert traffic(2.6) == {("answer", "Pipeline"): 3}
    cluster.world["A"].pause()
    cluster.world.run(3.0)
    assert traffic(3.0).keys() == {("answer", "Acquire")}


def test_a_client_that_does_not_ask_gets_no_heartbeat(cluster, traffic, monkeypatch):
    monkeypatch.setattr("kvraft_client._backends.base.with_heartbeats", lambda given: given)
    process, kv = cluster.connect()
    watching(cluster, process, kv)
    waiting(cluster, process, kv)
    cluster.world.run(0.3)
    assert traffic(3.0) == {("begin", "Status"): 3, ("send", "Status"): 6, ("answer", "Status"): 3}


def test_an_unread_watch_is_not_silent_and_heartbeats_do_not_delay_its_events(cluster, traffic):
    (process, kv), writer = cluster.connect(), cluster.connect()
    watch = cluster.result(process.begin(kv.watch("k").__aenter__))
    for value in "12":
        put(cluster, *writer, value)
        assert traffic(3.0).keys() == {("answer", "Watch")}
    assert watch.outage is None
    events = [cluster.result(process.begin(lambda: watch.next(0.001))) for _ in range(2)]
    assert [each.entry.value for each in events] == [b"1", b"2"]


def test_a_crowd_gets_fewer_heartbeats_and_fails_over_with_few_probes(cluster, traffic):
    seen = crowd(cluster, 5)
    cluster.world.run(5.0)  # past the progress notifications, which come every 10 s
    assert traffic(5.85) == {("answer", "Watch"): 5}
    cluster.world["A"].pause()
    # A client asks the silent node, a witness and the new leader.
    assert traffic(8.0)["begin", "Status"] <= 3 * len(seen)
    put(cluster, *cluster.connect(first="B"), "news")
    cluster.world.until(lambda: all(seen), 0.2)


def test_a_waiter_in_a_crowd_moves_before_its_request_expires(cluster, traffic):
    crowd(cluster, 8)
    waiting(cluster, *cluster.connect())
    cluster.world.lead("B")
    cluster.world["A"].pause()
    assert traffic(4.0)["begin", "Acquire"] == 1


@pytest.mark.parametrize("of_leader", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", SILENCES)
def test_every_client_behind_a_proxy_is_served_again(cluster, proxy, fault, of_leader):
    SilenceTrial(cluster.world, proxy, RandomStream(1, fault), "t").run(fault, of_leader=of_leader)
    assert cluster.world.violations == []


@pytest.mark.tier("test")
def test_streams_leave_a_frozen_follower_although_only_another_follower_responds(cluster, proxy):
    process, kv = cluster.connect()
    _, seen = watching(cluster, process, kv)
    put(cluster, process, kv, "before")
    cluster.world["B"].pause()
    proxy.only = "C"
    put(cluster, process, kv, "after", limit=2.0)
    cluster.world.until(lambda: seen == [b"before", b"after"], 0.5)


def test_new_streams_that_reach_a_frozen_node_move_alone(cluster, proxy):
    process, kv = cluster.connect()
    _, first = watching(cluster, process, kv)
    cluster.world["C"].pause()
    proxy.only, second = "C", kv.watch("k")
    tasks = [process.begin(second.__aenter__), process.begin(lambda: kv.get("k"))]
    cluster.world.run(0.1)
    proxy.only = "A"
    cluster.world.until(lambda: all(each.done() for each in tasks), 1.0)
    put(cluster, process, kv, "news")
    cluster.world.until(lambda: first == [b"news"], 0.2)
    assert kv.metrics().watch_resumes == 1


def test_rare_calls_with_a_short_timeout_leave_a_frozen_node(cluster, proxy):
    process, kv = cluster.connect(timeout=0.15)
    put(cluster, process, kv)
    cluster.world["B"].pause()
    proxy.only = "C"
    for _ in range(2):
        with suppress(KvraftError):
            put(cluster, process, kv)
        cluster.world.run(2.0)
    assert put(cluster, process, kv, "news").value == b"news"


def test_a_write_without_a_request_id_stays_while_later_calls_move(cluster, proxy):
    process, kv = cluster.connect(exactly_once=False)
    put(cluster, process, kv)
    cluster.world["B"].pause()
    proxy.only = "A"
    begun, write = cluster.world.now, process.begin(lambda: kv.put("once", ""))
    cluster.world.run(1.0)
    put(cluster, process, kv, limit=0.2)
    with pytest.raises(OutcomeUnknown):
        cluster.result(write)
    assert cluster.world.now - begun == pytest.approx(5.0, abs=0.1)
    assert cluster.result(process.begin(lambda: kv.get("once"))) is None


def test_slow_disks_reopen_no_stream_although_another_node_gets_the_probes(cluster, proxy, traffic):
    process, kv = cluster.connect(timeout=20)

    async def write():
        while True:
            await kv.put("k", "")
            await asyncio.sleep(0.3)

    put(cluster, process, kv)
    proxy.only = "C"
    for node in cluster.world.nodes.values():
        node.speed.extra = 1.5
    process.begin(write)
    assert traffic(8.0)["begin", "Pipeline"] == 0


def test_a_watch_reports_an_outage_while_the_proxy_has_only_its_frozen_node(cluster, proxy):
    watch, _ = watching(cluster, *cluster.connect())
    cluster.world["B"].pause()
    cluster.world.until(lambda: watch.outage is not None, 3.0)
    assert 2.0 < watch._stale_s < 3.0
    cluster.world["B"].resume()
    cluster.world.until(lambda: watch.outage is None, 0.5)


def test_the_patience_of_an_idle_watch_counts_from_the_failure(cluster):
    process, kv = cluster.connect()
    event = process.begin(kv.watch("k", patience=2).next)
    cluster.world.run(3.0)
    cluster.world.crash("A", power=False)
    put(cluster, *cluster.connect(), "news")
    assert cluster.result(event).entry.value == b"news"


@pytest.mark.parametrize(("role", "limit_s"), [("call", 2.0), ("watch", 4.5)])
def test_a_stream_that_never_responds_moves_although_only_one_node_is_known(
    cluster, proxy, role, limit_s
):
    process, kv = cluster.connect()
    watching(cluster, process, kv)
    cluster.world["C"].pause()
    proxy.only = "C"
    task = process.begin(kv.watch("k").__aenter__ if "watch" in role else lambda: kv.get("k"))
    cluster.world.run(0.05)
    proxy.only = "B"
    cluster.world.until(task.done, limit_s)
    assert task.exception() is None


def test_a_client_probes_later_while_another_client_of_its_process_gets_responses():
    clock = [0.0]
    now, beat = partial(clock.__getitem__, 0), {"node": "A", "interval_ms": 900}
    own, other, foreign = (Origin(Pulses(it, now), now) for it in ("a:1", "a:1", "b:1"))

    def overload_wait_s(origin, at):
        clock[0] = at
        origin.received(WatchResponse(heartbeat=beat))
        return own.pulse.overload_wait_s

    assert (
        overload_wait_s(own, 0.0)
        == overload_wait_s(other, 0.8)
        == overload_wait_s(foreign, 1.0)
        == 0
    )
    assert (
        0
        < overload_wait_s(other, 1.0)
        < overload_wait_s(other, 1.5)
        < overload_wait_s(other, 60.0)
        == 3
    )


def test_a_process_that_has_stalled_gets_time_to_read_its_heartbeats(cluster, traffic):
    process, kv = cluster.connect()
    watching(cluster, process, kv)
    cluster.world.front.links[process.name, "A"].mute = True
    process.loop.pause()
    cluster.world.run(1.5)
    process.loop.resume()
    assert traffic(1.0)["begin", "Status"] == 0
    assert traffic(2.0)["begin", "Status"] > 0
