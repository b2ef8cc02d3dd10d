"""The real client leaves silent and deposed nodes on evidence, and stays with slow nodes."""

import asyncio
from contextlib import suppress

import pytest

from kvraft_client import KvraftError, NoQuorum, OutcomeUnknown
from kvraft_client._policy.silence import OVERDUE_S, STATUS_DUE_S, UNREACHABLE_PAUSE_S
from kvraft_client._wire.rpc import STATUS
from kvraft_sim.clients.silence import SILENCES, SilenceTrial
from kvraft_sim.cluster.rpc import SimulatedCall
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.runtime.randomness import RandomStream
from tests.support.client.simulated_cluster import put, shipped_cluster, watching

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def cluster():
    with shipped_cluster() as cluster:
        yield cluster


@pytest.fixture
def streams(monkeypatch):
    """The node and the method of each gRPC stream that a client opens."""
    opened, begin = [], SimulatedCall.begin

    def noted(call, timeout_s):
        opened.append((call.channel.link.node, call.path.rpartition("/")[2]))
        begin(call, timeout_s)

    monkeypatch.setattr(SimulatedCall, "begin", noted)
    return opened


@pytest.mark.parametrize("of_leader", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", SILENCES)
def test_every_client_is_served_soon_after_the_election(cluster, fault, of_leader):
    trial = SilenceTrial(cluster.world, cluster.grpc, RandomStream(1, fault), "trial")
    trial.run(fault, of_leader=of_leader)
    assert cluster.world.violations == []


def test_a_call_leaves_an_isolated_follower_with_the_longest_election_timeout(cluster):
    process, kv = cluster.connect(first="A")
    put(cluster, process, kv)
    cluster.world.lead("B")
    cluster.world["A"].engine()._elections._drawn_timeout = 1.0
    cluster.world.run(0.2)
    cluster.world.cut_off("A")
    put(cluster, process, kv, limit=1.2)


def test_a_watch_leaves_a_silent_node_as_soon_as_a_heartbeat_is_due(cluster, streams):
    process, kv = cluster.connect(first="A")
    watching(cluster, process, kv)
    cluster.world.lead("B")
    cluster.world["A"].pause()
    streams.clear()
    cluster.world.until(lambda: ("A", "Status") in streams, 1.0)
    asked_at = cluster.world.now
    cluster.world.until(lambda: any(node != "A" for node, _ in streams), 1.0)
    assert STATUS_DUE_S <= cluster.world.now - asked_at < OVERDUE_S - 0.02


@pytest.mark.parametrize("is_found_elsewhere", [False, True])
def test_a_watch_resumes_when_its_heartbeat_reaches_a_rebooted_machine(cluster, is_found_elsewhere):
    process, kv = cluster.connect(first="A")
    _, seen = watching(cluster, process, kv)
    cluster.world.lead("B")
    cluster.world.crash("A", power=True)
    cluster.world.restart("A")
    if is_found_elsewhere:  # as if a second channel of the client had reached the new process
        cluster.world.front.links[process.name, "A"].process = cluster.world["A"].process
    put(cluster, *cluster.connect(first="B"), "news")
    cluster.world.until(lambda: seen == [b"news"], 2.0)


def test_a_write_after_a_pause_does_not_wait_for_its_idle_stream_to_close(cluster):
    process, kv = cluster.connect()
    put(cluster, process, kv)
    cluster.world["A"].pause()
    cluster.world.run(2.1)
    put(cluster, process, kv, limit=0.5)


def test_a_second_silent_node_does_not_delay_the_evidence():
    with shipped_cluster(5) as cluster:
        process, kv = cluster.connect(first="A")
        _, seen = watching(cluster, process, kv)
        cluster.world["A"].pause()
        cluster.world[kv._caller.addresses[1][0]].pause()
        cluster.world.until(lambda: not cluster.world.leads("A"))
        leader = cluster.world.leader()
        put(cluster, *cluster.connect(first=leader), "news")
        cluster.world.until(lambda: seen == [b"news"], 1.5)


def test_a_slow_connection_is_used_while_the_next_endpoint_is_tried(cluster):
    process, kv = cluster.connect(first="A", timeout=3.0)
    for link in cluster.world.front.links.values():
        link.delay = (0.7, 0.7) if link.node == "A" else (5.0, 5.0)
    kv._caller.uniform = lambda: 0.0  # The first probe gets its shortest limit, 1 s.
    assert cluster.result(process.begin(lambda: kv.get("k"))) is None


def test_a_watch_leaves_a_node_that_only_this_client_cannot_reach_but_not_twice_in_a_row(cluster):
    process, kv = cluster.connect()
    watch, seen = watching(cluster, process, kv)
    writer = cluster.connect()
    cluster.world.front.links[process.name, "A"].cut = True
    put(cluster, *writer, "first")
    assert cluster.world.until(lambda: seen == [b"first"], 5.0) < UNREACHABLE_PAUSE_S
    cluster.world.front.heal()
    cluster.world.front.links[process.name, watch._address[0]].cut = True
    put(cluster, *writer, "second")
    cluster.world.run(5.0)
    assert seen == [b"first"]


def test_a_write_without_a_request_id_keeps_its_timeout_while_the_watch_leaves(cluster, streams):
    process, kv = cluster.connect(exactly_once=False)
    _, seen = watching(cluster, process, kv)
    put(cluster, process, kv, "before")
    cluster.world["A"].pause()
    begun, write = cluster.world.now, process.begin(lambda: kv.put("once", ""))
    cluster.world.until(lambda: not cluster.world.leads("A"))
    put(cluster, *cluster.connect(first=cluster.world.leader()), "after")
    cluster.world.until(lambda: seen == [b"before", b"after"], 1.0)
    with pytest.raises(OutcomeUnknown):
        cluster.result(write)
    assert cluster.world.now - begun == pytest.approx(5.0, abs=0.1)
    assert cluster.result(process.begin(lambda: kv.get("once"))) is None


def test_the_status_of_a_silent_node_is_a_timeout(cluster):
    process, kv = cluster.connect(first="A")
    put(cluster, process, kv)
    cluster.world["A"].pause()
    frozen, *_ = cluster.result(process.begin(lambda: kv.status(timeout=1.5)))
    assert frozen.error.startswith("DEADLINE_EXCEEDED")


def test_a_node_without_a_quorum_still_says_so(cluster):
    process, kv = cluster.connect()
    put(cluster, process, kv)
    cluster.world["B"].pause()
    cluster.world["C"].pause()
    with pytest.raises(NoQuorum):
        cluster.result(process.begin(lambda: kv.get("k")))


def test_a_rarely_used_client_with_a_short_timeout_passes_a_frozen_node(cluster):
    cluster.world["B"].pause()
    process, kv = cluster.connect(first="B", timeout=0.5)
    for _ in range(2):
        put(cluster, process, kv)
        cluster.world.run(2.5)


def slow_disks(world):
    for node in world.nodes.values():
        node.speed.extra = 1.5


def slow_disk_of_the_leader(world):
    world["A"].speed.extra = 1.5


def distant_nodes(world):
    for link in world.network.links.values():
        link.delay = (0.05, 0.05)


def distant_client(world):
    for link in world.front.links.values():
        link.delay = (0.2, 0.25)


@pytest.mark.parametrize(
    "slow_down", [slow_disks, slow_disk_of_the_leader, distant_nodes, distant_client]
)
@pytest.mark.tier("release")
def test_a_slow_cluster_causes_no_more_node_changes_than_without_the_checks(slow_down, streams):
    def changes():
        with shipped_cluster() as cluster:
            process, kv = cluster.connect(timeout=20)

            async def write():
                while True:
                    with suppress(KvraftError):
                        await kv.put("k", "")
                    await asyncio.sleep(0.3)

            put(cluster, process, kv)
            watching(cluster, process, kv)
            streams.clear()
            slow_down(cluster.world)
            process.begin(write)
            cluster.world.run(8.0)
            metrics = kv.metrics()
            return metrics.attempts - metrics.calls, sum(it != "Status" for _, it in streams)

    retries, reopened = changes()
    with MUTANTS["client_ignores_other_nodes_evidence"].apply():
        retries_before, reopened_before = changes()
    assert retries <= retries_before
    assert reopened <= reopened_before


def test_a_late_response_from_a_member_that_is_no_endpoint_is_only_a_timeout(cluster):
    cluster.grpc.addresses = lambda _: ["A:1"]
    process, kv = cluster.connect()
    cluster.world["B"].pause()
    asking = process.begin(lambda: kv._caller.ask("B:1", STATUS, STATUS.request(), 0.3))
    assert cluster.result(asking).code == "DEADLINE_EXCEEDED"
