"""The responses of real nodes are true, in situations that random faults seldom create."""

import sys
import threading
import time
from contextlib import contextmanager
from itertools import islice

import pytest

from kvraft_chaos.cluster.local import ChaosCluster, Instrumentation
from kvraft_chaos.cluster.observer import NodeError
from kvraft_chaos.nemesis.plan import FAULTS
from kvraft_client import Client, Outcome, actions, operations

pytestmark = pytest.mark.tier("test")

PATIENCE_S = 30.0


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, proxies):
    directory = tmp_path_factory.mktemp("acknowledgements") / "nodes"
    options = {"prefix": "acknowledgements-", "instrumentation": Instrumentation(disks=True)}
    with ChaosCluster(directory, proxies, **options) as cluster:
        yield cluster


@pytest.fixture
def kv(nodes):
    with Client([nodes.endpoint(name) for name in nodes.names], timeout=PATIENCE_S) as client:
        client.put("connected", "")
        yield client


@contextmanager
def slow_followers(nodes, *sync_ms):
    """Every majority contains a slow disk, even if the leader changes. Yields the leader."""
    leader = nodes.wait_for_leader()
    for name, ms in zip(sorted(set(nodes.names) - {leader}), sync_ms, strict=True):
        nodes.disk(name).slow(ms)
    try:
        yield leader
    finally:
        nodes.repair()


def test_no_write_is_acknowledged_before_a_majority_has_synced_it(nodes, kv):
    """With unequal delays, a write arrives during an fsync that does not cover that write."""
    with slow_followers(nodes, 200, 290):
        for number in range(12):
            begun = time.monotonic()
            kv.put("synced", str(number))
            assert time.monotonic() - begun >= 0.2  # a busy machine cannot break a lower bound


def test_a_timeout_never_reports_an_applied_write_as_refused(nodes, kv):
    with slow_followers(nodes, 700, 700) as leader, nodes.direct(leader) as direct:
        direct.status(PATIENCE_S)
        with pytest.raises(NodeError) as raised:
            direct.put("late", "applied", 0.5)
    kv.put("later", "")

    assert raised.value.outcome is Outcome.UNKNOWN or kv.get("late") is None


def test_every_node_applies_a_repeated_request_once(nodes):
    for name in nodes.names:
        with Client(nodes.endpoint(name), timeout=PATIENCE_S) as kv:
            for _ in range(2):
                kv.delete(name, idempotency_key=f"{name}-delete")
                kv.put(name, "0", idempotency_key=f"{name}-put")
                kv.cas(name, "1", expect_value="0", idempotency_key=f"{name}-cas")
                kv.update(name, actions.add(1), idempotency_key=f"{name}-update")
                add = operations.update(name, actions.add(1))
                kv.txn(then=[add], idempotency_key=f"{name}-txn")
                assert kv.get(name).value == b"3"


def test_a_watch_replays_a_history_of_many_responses(kv):
    written = [kv.put("watched", bytes(50_000)).mod_revision for _ in range(20)]
    with kv.watch("watched", start_revision=written[0]) as watch:
        limit = threading.Timer(PATIENCE_S, watch.close)  # a lost event must not hang the test
        limit.start()
        seen = [event.revision for event in islice(watch, len(written))]
        limit.cancel()

    assert seen == written


def test_a_power_failure_loses_unsynced_data_but_no_acknowledged_write(nodes, kv):
    kv.put("kept", "acknowledged")
    nodes.pause("n1")
    segment = max((nodes.nodes["n1"].directory / "wal").glob("*.log"))
    with segment.open("ab") as file:
        file.write(b"never synced")

    fault = FAULTS["kill-all"]()
    fault.inject(nodes, {})
    assert (b"never synced" in segment.read_bytes()) == (sys.platform != "linux")
    fault.heal(nodes)

    nodes.wait_ready()
    assert kv.get("kept").value == b"acknowledged"
