"""The synchronous client leaves a frozen node on evidence, and stays on a slow link."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_chaos.proxy.toxiproxy_client import ProxySpec, embedded_server
from kvraft_client import Client
from kvraft_client._policy.retry import RetrySettings
from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.harness.releases import LAST_RELEASE
from tests.harness.tiers import sampled
from tests.harness.waiting import LIMIT_S, until
from tests.support.client.fixtures import switch_pings_off, use_grpcio

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LARGE = b"v" * (1 << 20)


@pytest.fixture(params=sampled(["socket", "grpcio"], "socket"))
def connect(request, monkeypatch):
    """Make clients that have no fallback: no ping, and no time limit for one attempt."""
    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda _self, _effect, left_s: left_s)
    switch_pings_off(monkeypatch)
    if request.param == "grpcio":
        use_grpcio(monkeypatch)
    return lambda endpoints: Client(endpoints, timeout=LIMIT_S)


def stream_readers():
    return {each for each in threading.enumerate() if each.name == "kvraft stream"}


@pytest.mark.parametrize("release", [None, pytest.param(LAST_RELEASE, marks=pytest.mark.long)])
def test_a_call_a_waiter_and_a_watch_leave_a_frozen_leader(tmp_path, connect, release):
    before = stream_readers()
    with (
        Cluster(tmp_path, release=release) as cluster,
        ThreadPoolExecutor() as pool,
        connect(cluster.start().endpoints) as holder,
        connect(cluster.endpoints) as waiter,
        connect(cluster.endpoints) as watcher,
    ):
        held, wanted = holder.lock("job", ttl=600).acquire(), waiter.lock("job", ttl=600)
        granted = pool.submit(wanted.acquire)
        until(lambda: holder.describe_lock("job").waiters)
        with watcher.watch("k") as watch:
            leader = cluster.leader()
            leader.pause()
            holder.put("k", "news")
            held.release()
            assert watch.next(LIMIT_S).entry.value == b"news"
        granted.result(LIMIT_S).release()
        until(lambda: stream_readers() <= before, what="the end of the resumed waiter's thread")
        leader.resume()


def test_a_watch_finds_the_new_leader_behind_a_load_balancer(start, connect):
    old, new = start(2)
    with Relay(old.endpoint) as relay, connect(relay.endpoint) as kv, kv.watch("k") as watch:
        relay.offer(new.endpoint)
        relay.silent.add(old.endpoint)
        new.store.leader, new.store.term = new.name, new.store.term + 1
        new.store.put(b"k", b"news")
        assert watch.next(LIMIT_S).entry.value == b"news"


@pytest.mark.tier("release")
def test_a_large_value_on_a_slow_link_moves_neither_its_call_nor_a_watch(start, connect):
    nodes = start(2)
    with embedded_server() as proxies:
        slow = proxies.populate([ProxySpec("slow", "127.0.0.1:0", nodes[0].endpoint)])["slow"]
        with connect([slow, nodes[1].endpoint]) as kv, kv.watch("k") as watch:
            for direction in ("upstream", "downstream"):
                proxies.add_toxic("slow", "bandwidth", direction, {"rate": 350})
            kv.put("k", LARGE)
            assert watch.next(LIMIT_S).entry.value == LARGE
            assert kv.metrics().watch_resumes == 0
    assert {name for name, _ in nodes[1].calls} == {"Status"}, "it is only a witness"
