"""On real nodes, a restored cluster's numbers exceed those of all earlier clusters."""

import pytest

from kvraft.core.format.limits import REVISION_LEAP
from kvraft_client import Compacted
from tests.harness.cluster import Cluster
from tests.harness.releases import RELEASES
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


def work(cluster, backup=None):
    """Save a backup if asked to, and then return a new revision, fencing token and lease ID."""
    with cluster.client() as kv:
        if backup:
            kv.snapshot(backup)
        with kv.lease(ttl=60) as lease, kv.lock("report") as lock:
            return kv.put("seat", "free").mod_revision, lock.token, lease.id


def assert_increasing(issued):
    for column in zip(*issued, strict=True):
        assert list(column) == sorted(set(column))
        assert column[-1] < 10**15


@pytest.mark.parametrize("size", [1, 3])
def test_no_sequence_of_restores_repeats_a_number(tmp_path, size):
    """The original's backup is restored twice, and so is a restored cluster's newer backup."""
    older, newer = tmp_path / "older", tmp_path / "newer"
    with Cluster(size=1) as cluster:
        issued = [work(cluster.start(), older)]
    for backup, saved in (older, newer), (newer, None), (newer, None), (older, None):
        with Cluster(size=size) as cluster:
            issued.append(work(cluster.start("--restore", str(backup)), saved))
            with cluster.client() as kv, pytest.raises(Compacted):
                kv.get("seat", revision=issued[-2][0])
    assert_increasing(issued)


@pytest.mark.parametrize("release", RELEASES)
def test_the_backup_of_each_release_can_be_restored_twice(tmp_path, release):
    with Cluster(release=release) as cluster:
        issued = [work(cluster.start(), tmp_path / "backup")]
    for _ in range(2):
        with Cluster(size=1) as cluster:
            issued.append(work(cluster.start("--restore", str(tmp_path / "backup"))))
    assert_increasing(issued)


@pytest.fixture
def old_backup(tmp_path):
    with Cluster(size=1, release="0.8") as cluster:
        work(cluster.start(), tmp_path / "backup")
    return str(tmp_path / "backup")


def test_an_old_backup_is_upgraded_with_a_member_that_starts_empty(old_backup):
    with Cluster() as cluster:
        for node in cluster.of("n1 n2"):
            node.start("--restore", old_backup)
        cluster["n3"].start("--rejoin")
        cluster.wait_ready()
        assert min(work(cluster)) > 100 * REVISION_LEAP


def test_without_a_voter_an_old_backup_gets_its_numbers_from_the_clock(old_backup):
    with Cluster() as cluster:
        present = cluster.of("n1 n2")
        for node in present:
            node.start("--restore", old_backup)
        words = (
            "--endpoints",
            ",".join(it.endpoint for it in present),
            "bootstrap",
            "--without",
            "n3",
        )
        until(lambda: kvraft(*words).exit_code == 0)
        cluster.wait_ready(present)
        assert min(work(cluster)) > 100 * REVISION_LEAP
