"""The sync client sends a write with a request ID without checking the connection first."""

import re
import threading
from collections import Counter
from urllib.request import urlopen

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.harness.waiting import until
from tests.support.client.moved_clock import Clock

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, http=True) as cluster:
        yield cluster.start()


def requests_of(cluster, puts):
    """Return the nodes' request counts by method, once the cached metrics show that many puts."""
    return until(lambda: (counts := scraped(cluster))["KVService/Put"] >= puts and counts)


def scraped(cluster):
    counts = Counter()
    for node in cluster.nodes:
        with urlopen(f"http://{node.http}/metrics") as page:
            text = page.read().decode()
        for method, count in re.findall(r'_requests_total\{.*method="(.+?)".* (\d+)', text):
            counts[method] += int(count)
    return counts


def test_the_nodes_receive_one_call_for_each_write(cluster):
    clock = Clock()
    with Client(cluster.endpoints, clock=clock, timeout=30) as kv:
        kv.put("k", "v")
        before = requests_of(cluster, puts=1)
        for _ in range(20):
            clock.ahead_s += 1
            kv.put("k", "v")

    counts = requests_of(cluster, puts=21) - before
    # A leader election would add a few calls. A probe before each write would add twenty.
    assert counts.total() < 30, counts


def test_a_write_into_a_dead_connection_is_applied_once(cluster):
    """The relay drops the write, and the connection breaks only after the client has sent it."""
    clock = Clock()
    leader = cluster.leader()
    others = [node.endpoint for node in cluster.nodes if node != leader]
    with (
        Relay(leader.endpoint) as relay,
        Client([relay.endpoint, *others], clock=clock, timeout=30) as kv,
    ):
        kv.update("count", "value += 1")
        relay.silent.add(leader.endpoint)
        clock.ahead_s += 1

        def kill_once_sent():
            until(lambda: b"count" in relay.dropped)
            leader.kill()

        killer = threading.Thread(target=kill_once_sent)
        killer.start()
        written = kv.update("count", "value += 1")
        killer.join()

        assert kv.metrics().retried_unknown >= 1
        assert (written.entry.value, kv.get("count").version) == (b"2", 2)
