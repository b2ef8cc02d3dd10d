"""What each fault does to a recorded cluster; overlapping faults do not heal each other."""

import asyncio
import threading
from contextlib import suppress
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Unsupported
from kvraft_chaos.cluster.topology import NODES, around, client_link
from kvraft_chaos.nemesis.plan import FAULTS, instrumentation_for, unsupported
from kvraft_chaos.nemesis.processes import PAUSE_MS, LoopClient, Rejoin
from tests.harness.waiting import until
from tests.support.chaos.fake_target import FakeTarget

FIVE = ("n1", "n2", "n3", "n4", "n5")
ANYWHERE = [
    name
    for name, fault in FAULTS.items()
    if fault.family not in ("disk", "clock") and fault is not Rejoin
]
"""The faults that need no disk or clock."""


class FakeClient:
    def __init__(self, name):
        self.name, self.paused = name, False

    def pause(self):
        self.paused = True

    def resume(self):
        self.paused = False


def injected(name, cluster, **arguments):
    fault = FAULTS[name]()
    fault.inject(cluster, arguments)
    return fault


@pytest.mark.parametrize(
    ("name", "arguments", "silent"),
    [
        ("isolate-leader", {}, set(around("n1"))),
        ("isolate-follower", {}, set(around("n2"))),
        ("halves", {"side": ["n3"]}, set(around("n3"))),
        ("one-way", {"node": "n1", "direction": "out"}, {"n1-to-n2", "n1-to-n3"}),
        ("one-way", {"node": "leader", "direction": "in"}, {"n2-to-n1", "n3-to-n1"}),
        ("bridge", {"order": ["n2", "n1", "n3"]}, {"n1-to-n3", "n3-to-n1"}),
        ("disconnect", {"node": "n1"}, {client_link("n1"), *around("n1")}),
        ("ring", {"order": ["n1", "n2", "n3"]}, {"n2-to-n1", "n3-to-n2", "n1-to-n3"}),
    ],
)
def test_a_partition_cuts_exactly_its_links(name, arguments, silent):
    cluster = FakeTarget()
    fault = injected(name, cluster, **arguments)
    assert cluster.proxies.silent() == silent
    fault.heal(cluster)
    assert cluster.state() == FakeTarget().state()


def test_five_nodes_are_split_into_halves_and_joined_by_a_bridge():
    cluster = FakeTarget(FIVE)
    injected("halves", cluster, side=["n1", "n2"])
    assert len(cluster.proxies.silent()) == 12
    assert "n1-to-n2" not in cluster.proxies.silent()
    cluster = FakeTarget(FIVE)
    injected("bridge", cluster, order=["n3", "n1", "n2", "n4", "n5"])
    assert len(cluster.proxies.silent()) == 8
    assert not [link for link in cluster.proxies.silent() if "n3" in link]


@pytest.mark.parametrize(
    ("name", "arguments", "kind", "attributes"),
    [
        ("delay", {"latency_ms": 30, "jitter_ms": 9}, "latency", {"latency": 30, "jitter": 9}),
        ("bandwidth", {"kb_per_s": 7}, "bandwidth", {"rate": 7}),
        ("resets", {"after_ms": 80}, "reset_peer", {"timeout": 80}),
        (
            "slicing",
            {"bytes": 64, "pause_us": 500},
            "slicer",
            {"average_size": 64, "size_variation": 32, "delay": 500},
        ),
    ],
)
def test_a_slow_link_has_its_toxic_in_both_directions(name, arguments, kind, attributes):
    cluster = FakeTarget()
    injected(name, cluster, node="n2", where="clients", **arguments)
    toxics = cluster.proxies.links[client_link("n2")].values()
    assert sorted(toxics, key=str) == [
        (kind, "downstream", attributes),
        (kind, "upstream", attributes),
    ]
    injected(name, cluster, node="all", where="peers", **arguments)
    peers = {link: toxics for link, toxics in cluster.proxies.links.items() if link.startswith("n")}
    assert all(len(toxics) == 2 for toxics in peers.values())


def test_half_open_drops_only_the_answers():
    cluster = FakeTarget()
    injected("half-open", cluster, node="n3", where="clients")
    assert [*cluster.proxies.links["client-to-n3"].values()] == [
        ("timeout", "downstream", {"timeout": 0})
    ]


def test_half_open_between_peers_drops_the_messages_of_the_node():
    cluster = FakeTarget()
    fault = injected("half-open", cluster, node="n3", where="peers")
    drop = ("timeout", "upstream", {"timeout": 0})
    cut = {link for link, toxics in cluster.proxies.links.items() if drop in toxics.values()}
    assert cut == {link for link, _ in fault.cuts} == {"n3-to-n1", "n3-to-n2"}
    fault.heal(cluster)
    assert not any(cluster.proxies.links.values())


def test_swizzle_clog_disconnects_and_reconnects_one_node_after_another():
    cluster = FakeTarget()
    fault = injected("swizzle-clog", cluster, clog=["n1", "n2", "n3"], unclog=["n2", "n3", "n1"])
    seen = []
    for tick in range(1, 8):
        seen.append({name for name in NODES if cluster.proxies.links[client_link(name)]})
        clogged = {link for name in seen[-1] for link in (*around(name), client_link(name))}
        assert cluster.proxies.silent() == clogged, "a link is clear when both its ends are"
        fault.tick(cluster, tick)
    assert seen == [{"n1"}, {"n1", "n2"}, set(NODES), {"n1", "n3"}, {"n1"}, set(), set()]


def test_a_restart_storm_restarts_one_node_after_another():
    cluster = FakeTarget()
    fault = injected("restart-storm", cluster)
    for tick in range(1, 5):
        fault.tick(cluster, tick)
    assert cluster.killed == ["n1", "n2", "n3", "n1", "n2"]
    assert cluster.up == set(NODES)


def test_a_role_means_its_current_node_or_else_the_first_node():
    cluster = FakeTarget(leader="n3")
    assert injected("kill", cluster, node="leader").affected == ("n3",)
    assert injected("pause", cluster, node="follower").affected == ("n1",)
    cluster.leading = None
    assert injected("pause", cluster, node="leader").affected == ("n1",)


def test_a_node_stays_down_until_its_last_fault_is_healed():
    cluster = FakeTarget()
    one, all_of_them = injected("kill", cluster, node="n1"), injected("kill-all", cluster)
    one.heal(cluster)
    assert cluster.up == set()
    all_of_them.heal(cluster)
    assert cluster.up == set(NODES)


def test_a_node_stays_paused_until_the_last_pause_ends_or_it_restarts():
    cluster = FakeTarget()
    first, second = injected("pause", cluster, node="n1"), injected("pause", cluster, node="n1")
    second.heal(cluster)
    assert cluster.paused == {"n1"}
    kill = injected("kill", cluster, node="n1")
    first.heal(cluster)
    with pytest.raises(Unsupported, match="n1 is not running"):
        injected("pause", cluster, node="n1")
    kill.heal(cluster)
    assert (cluster.up, cluster.paused) == (set(NODES), set())


def test_healing_does_not_start_a_node_that_ended_by_itself():
    cluster = FakeTarget()
    cluster.up.remove("n2")
    fault = FAULTS["kill"]()
    with pytest.raises(ClusterError, match="n2 exited unexpectedly"):
        fault.inject(cluster, {"node": "n2"})
    fault.heal(cluster)
    assert "n2" not in cluster.up


def test_a_fault_that_failed_half_way_heals_what_it_did():
    cluster = FakeTarget()
    cluster.proxies.broken = {"n3-to-n1"}
    fault = FAULTS["isolate-leader"]()
    with pytest.raises(OSError, match="n3-to-n1"):
        fault.inject(cluster, {})
    assert cluster.proxies.silent() != set()
    fault.heal(cluster)
    assert cluster.state() == FakeTarget().state()


def test_an_error_in_healing_one_link_does_not_stop_the_others():
    cluster = FakeTarget()
    fault = injected("isolate-leader", cluster)
    cluster.proxies.broken = {"n1-to-n3"}
    with pytest.raises(OSError, match="n1-to-n3"):
        fault.heal(cluster)
    assert cluster.proxies.silent() == {"n1-to-n3"}


def victims(active, *names):
    return {node for fault in active if fault.name in names for node in fault.affected}


def toxics_of(cluster, fault):
    mine = f"{fault.name}-{fault._number}-"
    return {
        (link, toxic)
        for link, toxics in cluster.proxies.links.items()
        for toxic in toxics
        if toxic.startswith(mine)
    }


def check_overlap(cluster, active, ticks):
    """Check that the cluster is affected by exactly the active faults."""
    assert cluster.up == set(cluster.names) - victims(active, "kill", "kill-all")
    shut = [fault for fault in active if fault.name == "flapping" and ticks[fault] % 2 == 0]
    assert cluster.proxies.disabled == {
        link for fault in shut for node in fault.affected for link in around(node, cluster.names)
    }
    theirs = set()
    for fault in active:
        if fault.name != "swizzle-clog":
            assert toxics_of(cluster, fault) == fault.at_first
        theirs |= toxics_of(cluster, fault)
    assert sum(map(len, cluster.proxies.links.values())) == len(theirs)


@pytest.mark.tier("slow")
@settings(max_examples=60)
@given(seed=st.integers(0, 1 << 32), nodes=st.sampled_from([NODES, FIVE]))
def test_overlapping_faults_never_heal_each_other_and_leave_nothing(seed, nodes):
    chance, cluster = Random(seed), FakeTarget(nodes)
    cluster.clients = [FakeClient("a"), FakeClient("b")]
    ticks = {}
    for _ in range(40):
        act = chance.randrange(4)
        if act <= 1 and len(ticks) < 6:
            fault = FAULTS[chance.choice(ANYWHERE)]()
            with suppress(Unsupported):  # a pause of a killed node
                fault.inject(cluster, fault.draw(chance, nodes))
            fault.at_first = toxics_of(cluster, fault)
            ticks[fault] = 0
        elif act == 2 and ticks:
            fault = chance.choice(list(ticks))
            fault.heal(cluster)
            del ticks[fault]
        else:
            for fault, before in ticks.items():
                ticks[fault] = before + 1
                fault.tick(cluster, before + 1)
        check_overlap(cluster, list(ticks), ticks)
    for fault in ticks:
        fault.heal(cluster)
    assert cluster.state() == FakeTarget(nodes).state()
    assert not any(client.paused for client in cluster.clients)


@pytest.mark.parametrize("name", sorted(FAULTS.keys() - ANYWHERE))
def test_faults_of_disks_and_clocks_need_a_cluster_that_has_them(name):
    cluster = FakeTarget()
    fault = FAULTS[name]()
    with pytest.raises(Unsupported, match="cannot be controlled"):
        fault.inject(cluster, FAULTS[name].draw(Random(1), NODES))
    fault.heal(cluster)
    assert cluster.state() == FakeTarget().state()


def test_pause_client_is_skipped_without_clients():
    with pytest.raises(Unsupported, match="no client that can be paused"):
        FAULTS["pause-client"]().inject(FakeTarget(), {"client": 1})


def test_a_client_on_an_event_loop_is_paused_and_resumed():
    loop, ticks = asyncio.new_event_loop(), []

    def tick():
        ticks.append(None)
        loop.call_later(0.005, tick)

    loop.call_soon(tick)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    client, held = LoopClient("loop", loop), threading.Event()
    try:
        until(lambda: len(ticks) > 3, what="it runs")
        client.pause()
        loop.call_soon_threadsafe(held.set)
        count = len(ticks)
        assert not held.wait(0.1), "what came after the pause is not done"
        assert len(ticks) <= count + 1
        client.resume()
        assert held.wait(5)
        until(lambda: len(ticks) > count + 3, what="it goes on")
    finally:
        client.resume()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_every_fault_has_a_description_and_valid_random_arguments():
    for name, fault in FAULTS.items():
        assert fault.name == name
        assert fault.sentence
        assert fault.family != "other"
        assert not fault.sentence.endswith(".")
        for seed in range(30):
            drawn = fault.draw(Random(seed), NODES)
            assert drawn.keys() == fault.takes.keys()
            for key, argument in fault.takes.items():
                assert argument.problem(drawn[key], NODES) is None
    assert FAULTS["pause"].shortest_ms == FAULTS["pause-client"].shortest_ms == PAUSE_MS > 2_000


def test_nodes_are_instrumented_only_for_supported_faults(monkeypatch):
    monkeypatch.setattr("kvraft_chaos.cluster.wall_clock.library", lambda: None)
    assert unsupported(FAULTS).keys() == {"clock-jump"}
    assert not instrumentation_for(["clock-jump", "kill"]).clocks
    assert instrumentation_for(["slow-disk"]).disks
    assert not instrumentation_for(["kill"]).disks
