"""Processes and links of a chaos cluster, with stand-ins for the nodes."""

import os
import signal
import socket
import sys

import pytest

from kvraft import config
from kvraft.cli.process_status import PROCESSES, status_of
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.observer import ClusterError, NodeClient, NodeError
from kvraft_chaos.cluster.topology import NODES, around, client_link, peer_link, peer_links
from kvraft_chaos.machine import free_ports
from kvraft_chaos.proxy.toxiproxy_client import ProxySpec, ToxiproxyError, embedded_server
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

SLEEPER = (sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)")
FAILING = (sys.executable, "-c", "import sys; sys.exit('no space on the moon')")


@pytest.fixture
def proxies():
    with embedded_server() as server:
        yield server


@pytest.fixture
def sleepers(tmp_path, proxies, monkeypatch):
    monkeypatch.setattr(ChaosCluster, "wait_ready", lambda _self: 0.0)
    with ChaosCluster(tmp_path / "nodes", proxies, command=SLEEPER) as cluster:
        yield cluster


def state(pid):
    return status_of(PROCESSES / str(pid)).state


def gone(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


def test_every_pair_has_two_links_and_every_node_a_client_link(sleepers, proxies):
    expected = [peer_link(a, b) for a, b in peer_links()] + [client_link(n) for n in NODES]
    assert len(expected) == 9
    assert proxies.names() == sorted(expected)
    for a, b in peer_links():
        assert proxies.show(peer_link(a, b))["upstream"] == sleepers.nodes[b].peer_listen


def test_a_refusal_of_the_toxiproxy_server_is_quoted(proxies):
    with pytest.raises(ToxiproxyError, match=r'DELETE /proxies/none: \{"error": "proxy not found"'):
        proxies.delete("none")


def test_a_client_connects_again_at_the_call_after_a_refusal():
    (port,) = free_ports(1)
    with NodeClient("n1", f"127.0.0.1:{port}") as client:
        with pytest.raises(NodeError, match="UNAVAILABLE"):
            client.status(30)
        with socket.create_server(("127.0.0.1", port)), pytest.raises(NodeError, match="DEADLINE"):
            client.status(0.05)  # it waits for the silent server, instead of failing at once


def test_isolating_a_node_cuts_its_four_links():
    assert sorted(around("n1")) == ["n1-to-n2", "n1-to-n3", "n2-to-n1", "n3-to-n1"]


def test_nodes_connect_only_through_their_own_links(sleepers, proxies):
    for name in NODES:
        settings = config.load(sleepers.arguments(name), {})
        assert settings.name == name
        assert settings.advertise == proxies.show(client_link(name))["listen"]
        dialled = {peer: f"{a.host}:{a.port}" for peer, a in settings.dial.items()}
        assert dialled == {
            peer: proxies.show(peer_link(name, peer))["listen"] for peer in NODES if peer != name
        }
        assert f"{settings.listen.host}:{settings.listen.port}" == sleepers.nodes[name].listen


def test_kill_restart_pause_and_resume_act_on_the_process(sleepers):
    first = sleepers.nodes["n1"].process.pid
    sleepers.pause("n1")
    until(lambda: state(first) == "T", what="stopped")
    sleepers.resume("n1")
    until(lambda: state(first) in "SRD", what="running")
    sleepers.kill("n1")
    assert gone(first)
    with pytest.raises(ClusterError, match="n1 is not running"):
        sleepers.kill("n1")
    sleepers.restart("n1")
    assert sleepers.nodes["n1"].process.pid != first
    with pytest.raises(ClusterError, match="n1 is already running"):
        sleepers.start("n1")


def test_stopping_also_ends_paused_and_unresponsive_nodes(tmp_path, proxies, monkeypatch):
    monkeypatch.setattr(ChaosCluster, "wait_ready", lambda _self: 0.0)
    monkeypatch.setattr("kvraft_chaos.cluster.local.STOP_SECONDS", 0.5)
    stubborn = (
        "import signal,time; signal.signal(15, signal.SIG_IGN); print(flush=True); time.sleep(60)"
    )
    with ChaosCluster(tmp_path, proxies, command=(sys.executable, "-c", stubborn)) as cluster:
        nodes = list(cluster.nodes.values())
        until(lambda: all(node.log.stat().st_size for node in nodes), what="all are up")
        pids = [node.process.pid for node in nodes]
        os.kill(pids[0], signal.SIGSTOP)
    assert all(gone(pid) for pid in pids)
    assert proxies.names() == []


def test_a_node_that_ends_by_itself_is_reported_with_its_last_log_lines(tmp_path, proxies):
    with pytest.raises(ClusterError, match=r"n\d exited with status 1\nno space on the moon"):
        ChaosCluster(tmp_path, proxies, command=FAILING).__enter__()
    assert proxies.names() == []


def test_two_clusters_share_one_server_by_their_prefix(tmp_path, proxies, monkeypatch):
    monkeypatch.setattr(ChaosCluster, "wait_ready", lambda _self: 0.0)
    proxies.populate([ProxySpec("someone-elses", "127.0.0.1:0", "127.0.0.1:9")])
    with ChaosCluster(tmp_path, proxies, command=SLEEPER, prefix="second-") as cluster:
        assert cluster.link("n1-to-n2") in proxies.names()
    assert proxies.names() == ["someone-elses"]


def test_a_wiped_node_rejoins_once(sleepers):
    directory = sleepers.nodes["n2"].directory
    directory.mkdir()
    (directory / "identity").write_text("n2")
    (directory / "wal").mkdir()
    with pytest.raises(ClusterError, match="cannot wipe n2"):
        sleepers.wipe("n2")
    sleepers.kill("n2")
    sleepers.wipe("n2")
    assert list(directory.iterdir()) == []
    assert sleepers.arguments("n2")[-1] == "--rejoin"
    assert sleepers.without_disk() == ["n2"], "nobody has heard of it yet"
    (directory / "identity").write_text("n2, rejoining")
    assert "--rejoin" not in sleepers.arguments("n2"), "its directory remembers"


def test_repairing_restores_everything_except_a_node_that_ended_by_itself(sleepers, proxies):
    stopped, dead = sleepers.nodes["n1"].process.pid, sleepers.nodes["n3"].process
    sleepers.holds.take("down n2", "somebody who forgot")
    sleepers.kill("n2")
    sleepers.pause("n1")
    proxies.cut_silent(*around("n1"))
    proxies.set_enabled("n1-to-n2", enabled=False)
    os.kill(dead.pid, signal.SIGKILL)
    until(lambda: dead.poll() is not None, what="n3 ended")
    sleepers.repair()
    until(lambda: state(stopped) in "SRD", what="n1 runs")
    assert [name for name in NODES if sleepers.running(name)] == ["n1", "n2"]
    assert sleepers.holds.active() == []
    assert all(proxies.show(name)["enabled"] for name in proxies.names())
    assert not any(proxies.toxics(name) for name in proxies.names())
    with pytest.raises(ClusterError, match="n3 exited with status -9"):
        sleepers.check_alive()
    sleepers.holds.take("down n3", "a full disk")
    sleepers.check_alive()
