"""Whether a node runs, and who stands in its way, as `/proc` tells it."""

import os
from dataclasses import replace

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, describe, start, stop
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.node_metadata import NodeMetadata

pytestmark = pytest.mark.tier("slow")

PID = 4_000_000
STAT = "{} (a) b) {} 1 1 1 0 -1 {} 0 0 0 0 0 0 0 0 20 0 {} 0 7"


@pytest.fixture
def node(monkeypatch, tmp_path):
    """A node of another user, started some time ago."""

    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "kill", refuse)
    monkeypatch.setattr(local_cluster, "PROCESSES", tmp_path / "proc")
    (tmp_path / "proc/self").mkdir(parents=True)
    node = describe(tmp_path, 3, None).nodes[0]
    node.directory.mkdir()
    (node.directory / "pid").write_text(f"{PID}\n")
    return node


def run(node, words=None, state="S", flags=0, threads=1):
    process = local_cluster.PROCESSES / str(PID)
    process.mkdir(parents=True, exist_ok=True)
    (process / "stat").write_text(STAT.format(PID, state, flags, threads))
    words = ["python", "serve", "--data-dir", str(node.data)] if words is None else words
    (process / "cmdline").write_text("\0".join(words))


def test_a_node_of_another_user_runs_and_is_not_stopped(node):
    """A process that we may not signal still counts as a running node."""
    run(node)

    assert node.pid() == PID
    with pytest.raises(ClusterError, match=f"process {PID}, which belongs to another user"):
        stop([node])


@pytest.mark.parametrize(
    "found",
    [{"words": ["sleep", "9"]}, {"state": "Z"}, {"words": [], "flags": 0x208040}],
    ids=["another program", "ended", "a thread of the kernel"],
)
def test_its_number_may_belong_to_something_else_now(node, found):
    """After a reboot, another process or a kernel thread can have the PID of a stopped node."""
    run(node, **found)

    assert node.pid() is None


@pytest.mark.parametrize(("program", "pid"), [(None, PID), ([], PID), (["sleep", "9"], None)])
def test_a_node_runs_until_its_last_thread_has_exited(node, program, pid):
    """Until then, it holds its ports. Only the other threads show which program it is."""
    run(node, program)
    process = local_cluster.PROCESSES / str(PID)
    (process / "task/1").mkdir(parents=True)
    (process / "cmdline").rename(process / "task/1/cmdline")
    run(node, [], state="Z", threads=2)

    assert node.pid() == pid


def use(node, cluster_id=0, **standing):
    """Leave what a node has on its disk after a start."""
    path = str(node.data)
    directory = DataDirectory.open(OsDisk(), path, node.name, rejoin=False, new_disk_id=1)
    directory.save_identity(replace(directory.identity, cluster_id=cluster_id))
    if standing:
        directory.facts.save(NodeMetadata(**standing))
    directory.close()


@pytest.fixture
def spawned(monkeypatch):
    """The nodes that were started, in place of their processes."""
    nodes = []
    monkeypatch.setattr(local_cluster, "check_ports", lambda _nodes: None)
    monkeypatch.setattr(local_cluster, "_spawn", lambda *given: nodes.append(given[1]))
    return nodes


@pytest.mark.parametrize("case", ["removed", "started once without", "about to rejoin"])
def test_a_cluster_without_the_data_of_two_of_three_nodes_does_not_start(tmp_path, spawned, case):
    """A rejoin needs a majority, so the command refuses at once and explains how to restore."""
    cluster = describe(tmp_path, 3, None)
    first, left, _ = cluster.nodes
    use(left, cluster_id=7, members={"n2": 1})
    if case == "started once without":
        use(first)
    elif case == "about to rejoin":
        use(first, cluster_id=7, members={"n2": 1})

    with pytest.raises(ClusterError, match="n1 and n3 would start without data") as refused:
        start(cluster, rejoin=["n1"] if case == "about to rejoin" else [])

    assert f"snapshot save --data-dir {left.data} FILE" in str(refused.value)
    assert first.data.exists() == (case != "removed")
    assert spawned == []


def test_nodes_say_themselves_what_is_wrong_with_their_directories(tmp_path, spawned):
    """Such as a volume that is not mounted: nobody should begin a new cluster for that."""
    cluster = describe(tmp_path, 3, None)
    linked, strange, left = cluster.nodes
    use(left, cluster_id=7, members={"n3": 1})
    linked.directory.mkdir()
    linked.data.symlink_to(tmp_path / "volume")
    (strange.data / "data").mkdir(parents=True)

    assert start(cluster) == spawned == list(cluster.nodes)


def test_a_first_start_that_was_cut_short_goes_on(tmp_path, spawned):
    """One node knows the cluster already, another only what it voted for."""
    cluster = describe(tmp_path, 3, None)
    use(cluster.nodes[0], cluster_id=7, members={"n1": 1})
    use(cluster.nodes[1], members={"n1": 1})

    assert start(cluster) == spawned == list(cluster.nodes)
