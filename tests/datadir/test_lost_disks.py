"""Lost, damaged and exchanged disks."""

import os
import re
import shlex
import shutil

import grpc
import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError
from kvraft.storage.segment import FORMAT, MARK
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS, DEFRAGMENT
from kvraft_client import Client
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft
from tests.support.processes.dev_clusters import kill, start
from tests.support.processes.registration import until_registered

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LEAP = 1 << 32


def write(cluster: Cluster, count: int, mark: str = "k") -> None:
    with Client(cluster.endpoints, timeout=10.0) as client:
        for number in range(count):
            client.put(f"{mark}/{number}", f"value {number}".encode())


def read(cluster: Cluster, mark: str = "k") -> dict[str, bytes]:
    with Client(cluster.endpoints, timeout=10.0) as client:
        return {entry.key.decode(): entry.value for entry in client.list(f"{mark}/")}


def refused(node: Node, *options: str) -> str:
    """Start a node that must exit with status 1, and return the log of this attempt."""
    before = node.log
    node.start(*options)
    assert node.exit_status() == 1
    return node.log.removeprefix(before)


def test_a_wiped_disk_without_rejoin_is_refused_by_name(cluster: Cluster) -> None:
    write(cluster, 20)
    victim = cluster.nodes[2]
    victim.kill()
    shutil.rmtree(victim.data)
    victim.start()
    assert re.search("n3.*different disk.*--rejoin", victim.logged("different disk"))
    assert not victim.is_leader()
    victim.kill()
    assert len(read(cluster)) == 20


def test_a_cluster_starts_without_its_wiped_node_and_explains_how_it_rejoins(dev_cluster):
    start(cluster := dev_cluster)
    write(cluster, 20)
    local_cluster.stop(list(cluster.nodes))
    victim, *others = cluster.nodes
    shutil.rmtree(victim.data)
    with pytest.raises(ClusterError, match=r"n1 is refused.*kvraft cluster start (.*)") as told:
        start(cluster)
    assert [victim.pid() is None, *(node.pid() is None for node in others)] == [True, False, False]

    words = shlex.split(str(told.value).partition("kvraft ")[2])
    begun = kvraft(*words)
    assert begun.exit_code == 0, begun.stderr
    kill(others[:1])
    assert len(read(cluster)) == 20, "it carries the majority now"


def test_rejoining_a_majority_of_the_nodes_is_refused(dev_cluster):
    start(cluster := dev_cluster)
    for names, why in (
        (["n1"], "n1 is running"),
        (["n9"], "one of n1, n2, n3"),
    ):
        with pytest.raises(ClusterError, match=why):
            local_cluster.start(cluster, rejoin=names)
    local_cluster.stop(list(cluster.nodes))
    with pytest.raises(ClusterError, match="cannot use --rejoin for 2 of 3 nodes"):
        local_cluster.start(cluster, rejoin=["n1", "n2"])
    assert all(node.data.exists() for node in cluster.nodes)


def test_a_node_that_was_absent_at_the_start_joins_without_a_flag(machines: Cluster) -> None:
    """It has never voted, so it needs no flag."""
    first, second, late = machines
    first.start()
    second.start()
    begin = "bootstrap", "--without", late.name, "--endpoints", first.endpoint
    until(lambda: kvraft(*begin).exit_code == 0)
    write(machines, 20)
    late.start()
    with late.client() as client:
        client.put("k/late", b"through the late one")
    until_registered(late, first)
    second.kill()
    assert len(read(machines)) == 21, "it carries the majority now"


def test_a_leader_whose_snapshot_has_rotted_still_brings_a_lost_disk_back(cluster: Cluster) -> None:
    with Client(cluster.endpoints, timeout=20.0) as client:
        for number in range(24):  # more than the log keeps for slow followers
            client.put(f"k/{number}", bytes(900_000))
    leader = cluster.leader()
    with grpc.insecure_channel(leader.endpoint, CHANNEL_OPTIONS) as channel:
        channel.unary_unary(DEFRAGMENT)(b"", timeout=60.0)
    (snapshot,) = leader.data.glob("snapshots/*.snapshot")
    with snapshot.open("r+b") as file:
        file.seek(snapshot.stat().st_size // 2)
        file.write(b"rot")
    victim = next(node for node in cluster.nodes if node is not leader)
    victim.kill()

    victim.wipe()
    victim.start()

    with Client(victim.endpoint, timeout=60.0) as client:
        until(lambda: client.status()[0].role in ("follower", "leader"))
        until(lambda: sum(1 for _ in client.list("k/")) == 24)
    # After an election, another node sends its snapshot, and only the scrubber finds the damage.
    until(lambda: f"{snapshot} is damaged" in leader.log, 120.0)
    assert leader.is_running


def test_a_lost_disk_rejoins_and_then_carries_the_cluster(cluster: Cluster) -> None:
    """No acknowledged write is lost when the other nodes then fail in turn."""
    write(cluster, 50)
    victim = cluster.nodes[0]
    victim.kill()
    shutil.rmtree(victim.data)
    write(cluster, 10, mark="during")
    cluster.start("--rejoin")
    for other in cluster.nodes[1:]:
        other.kill()
        write(cluster, 5, mark=other.name)
        assert len(read(cluster)) == 50
        assert len(read(cluster, "during")) == 10
        cluster.start()


def test_all_disks_lost_and_restored_from_a_backup(cluster: Cluster, tmp_path) -> None:
    write(cluster, 100)
    backup = tmp_path / "backup.kvraft"
    with Client(cluster.endpoints, timeout=20.0) as client:
        before = client.get("k/7")
        client.snapshot(backup)
        client.put("k/7", b"after the backup")
        old_cluster = client.status()[0].cluster_id
    cluster.kill()
    for node in cluster.nodes:
        shutil.rmtree(node.data)
    cluster.start("--restore", str(backup))

    assert read(cluster) == {f"k/{number}": f"value {number}".encode() for number in range(100)}
    with Client(cluster.endpoints, timeout=10.0) as client:
        assert client.get("k/7") == before
        assert client.put("k/new", b"v").mod_revision > LEAP
        with client.lease(ttl=5.0) as lease:
            assert lease.id > LEAP
        assert client.status()[0].cluster_id != old_cluster


def test_the_data_of_one_surviving_node_can_bootstrap_a_new_cluster(
    cluster: Cluster, tmp_path
) -> None:
    """Its newest snapshot and the log after it, although parts of that may not be committed."""
    left, backup = cluster.nodes[1], tmp_path / "left.kvraft"
    words = ["snapshot", "save", "--data-dir", str(left.data), str(backup)]
    write(cluster, 20)
    with Client(left.endpoint, timeout=20.0) as client:
        client.snapshot(tmp_path / "unused")
    write(cluster, 20, mark="behind")
    with Client(cluster.endpoints, timeout=20.0) as client:
        until(lambda: len({node.durable_index for node in client.status(timeout=20.0)}) == 1, 20.0)
    early = kvraft(*words)
    assert (early.exit_code, "is running" in early.stderr) == (1, True)

    cluster.kill()
    saved = kvraft(*words)
    assert (saved.exit_code, "never acknowledged" in saved.stderr) == (0, True)
    for node in cluster.nodes:
        shutil.rmtree(node.data)
    cluster.start("--restore", str(backup))
    assert len(read(cluster)) == len(read(cluster, "behind")) == 20


def test_restore_requires_an_empty_directory_and_an_undamaged_file(cluster, tmp_path) -> None:
    backup = tmp_path / "backup.kvraft"
    with Client(cluster.endpoints, timeout=20.0) as client:
        client.snapshot(backup)
    node = cluster.nodes[0]
    node.kill()

    log = refused(node, "--restore", str(backup))
    assert "--restore needs an empty directory" in log
    assert "start without --restore" in log  # it may stand there still from the day of the restore

    backup.write_bytes(backup.read_bytes()[:-10])
    node.data = tmp_path / "empty"
    log = refused(node, "--restore", str(backup))
    assert "damaged" in log


def test_a_damaged_log_stops_the_node_with_file_offset_and_advice(dev_cluster):
    start(cluster := dev_cluster)
    write(cluster, 50)
    node = cluster.nodes[1]
    segment = min((node.directory / "data/wal").iterdir())
    # The node may lag, and damage in its last batch counts as a torn write until a mark follows.
    marked = re.compile(b"value 49.*" + bytes([FORMAT, MARK]) + rb"\0*\Z", re.DOTALL)
    until(lambda: marked.search(segment.read_bytes()))
    kill([node])
    content = bytearray(segment.read_bytes())
    content[len(content.rstrip(b"\0")) // 2] ^= 0x40
    segment.write_bytes(content)
    local_cluster.start(cluster)
    _, status = os.waitpid(int((node.directory / "pid").read_text()), 0)
    log = node.last_log_line()

    assert os.waitstatus_to_exitcode(status) == 1
    assert re.search(rf"{segment.name} is damaged at offset \d+.*--rejoin", log)
    assert len(read(cluster)) == 50
    start(cluster, rejoin=[node.name])
    assert (node.directory / "data.old-1/wal" / segment.name).exists(), "kept for inspection"


def test_a_cluster_starts_without_its_damaged_node_and_explains_how_it_rejoins(dev_cluster):
    start(cluster := dev_cluster)
    local_cluster.stop(list(cluster.nodes))
    shutil.rmtree(cluster.nodes[1].data / "wal")

    with pytest.raises(ClusterError, match=r"n2 exited: .*kvraft cluster start .*--rejoin n2$"):
        start(cluster)


def test_a_member_without_its_log_does_not_start(cluster) -> None:
    """It has lost its votes and acknowledgements."""
    node = cluster.nodes[1]
    node.kill()
    shutil.rmtree(node.data / "wal")
    log = refused(node)

    assert re.search("the log is missing, but the node is a cluster member.*--rejoin", log)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (("--name", "n2"), "this directory belongs to n1"),
        (("--peers", "n1=nowhere"), "--peers n1: expected HOST:PORT"),
    ],
    ids=["another node's directory", "malformed peers"],
)
def test_a_node_that_may_not_start_explains_why(cluster, change, message) -> None:
    node = cluster.nodes[0]
    node.kill()
    log = refused(node, *change)

    assert message in log
    assert "Traceback" not in log


def test_a_directory_is_used_by_one_process_at_a_time(cluster) -> None:
    second = cluster.add("second", "n1")
    second.data = cluster["n1"].data
    log = refused(second)

    assert re.search("in use|locked|another process", log)


def test_a_node_of_another_cluster_is_refused(cluster, tmp_path) -> None:
    """An old directory under a member's name is refused, and does not count."""
    third = cluster.nodes[2]
    cluster.kill()
    old = tmp_path / "old"
    shutil.copytree(third.data, old)
    for node in cluster.nodes:
        shutil.rmtree(node.data)
    cluster.start()
    write(cluster, 5)
    third.kill()
    third.data = old
    third.log_file.write_text("")
    third.start()
    until(lambda: re.search("refused.*cluster", third.log))
    write(cluster, 5)
