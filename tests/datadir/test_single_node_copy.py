"""A single node without a peer listener starts on a copy of its data directory."""

import shutil
import subprocess

import pytest

from kvraft_client import KvraftError
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def start(node, *options):
    own = ["--single", "--data-dir", str(node.data), "--listen", node.endpoint]
    node.run(*own, *options, bootstraps=True)


def new_token(node):
    with node.client() as kv, kv.lock("job") as lock:
        return lock.token


def use_a_copy(node):
    node.stop()
    node.data = shutil.copytree(node.data, node.data.with_name(f"{node.data.name}-copy"))


@pytest.fixture
def node(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        start(cluster["n1"])
        yield cluster["n1"]


def test_the_node_waits_for_a_confirmation_unless_its_data_is_disposable(node):
    tokens = [new_token(node)]
    use_a_copy(node)
    start(node)
    node.logged("kvraft member confirm-move n1", "--restore", "inode")
    with node.client(timeout=0.3) as kv, pytest.raises(KvraftError, match="runs on a copy"):
        kv.put("k", "v")

    assert kvraft("--endpoints", node.endpoint, "member", "confirm-move", "n1").exit_code == 0
    tokens.append(new_token(node))
    node.logged("moved:")
    use_a_copy(node)
    start(node, "--disposable-data")
    tokens.append(new_token(node))
    use_a_copy(node)
    start(node)
    with node.client() as kv:
        until(lambda: any(it.code == "MOVE_UNCONFIRMED" for it in kv.status()[0].warnings))
    node.stop()
    start(node, "--disposable-data")
    tokens.append(new_token(node))
    node.stop()
    start(node)
    tokens.append(new_token(node))

    assert tokens == sorted(set(tokens))


def test_an_old_copy_that_has_waited_can_be_restored(node, tmp_path):
    new_token(node)
    node.stop()
    old = shutil.copytree(node.data, tmp_path / "old")
    start(node)
    newest = new_token(node)
    node.stop()
    node.data = old
    start(node)
    node.logged("confirm-move")
    node.stop()

    backup = str(tmp_path / "backup")
    assert kvraft("snapshot", "save", "--data-dir", str(old), backup).exit_code == 0
    node.data = tmp_path / "new"
    start(node, "--restore", backup)

    assert new_token(node) > newest


def test_an_archive_that_is_unpacked_over_the_directory_is_a_copy(node, tmp_path):
    new_token(node)
    node.stop()
    subprocess.run(["tar", "cf", tmp_path / "backup.tar", "-C", node.data, "."], check=True)
    start(node)
    new_token(node)
    node.stop()
    subprocess.run(["tar", "xf", tmp_path / "backup.tar", "-C", node.data], check=True)
    start(node)

    with node.client() as kv:
        until(lambda: any(it.code == "MOVE_UNCONFIRMED" for it in kv.status()[0].warnings))
