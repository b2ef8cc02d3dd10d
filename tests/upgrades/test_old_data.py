"""The data of releases before 0.9 opens after a full restart. Their nodes are refused."""

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import Unauthenticated, Unavailable
from tests.harness.cluster import Cluster
from tests.harness.tiers import cases_in
from tests.harness.waiting import until
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import in_use, install

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

OLD = [*cases_in("release", ["0.1", "0.3"]), "0.8"]


def write(cluster: Cluster, value: str) -> None:
    with cluster.client() as kv:
        kv.put("k", value)


def start_new(*nodes) -> None:
    for node in nodes:
        node.release = None
        node.start()
    for node in nodes:
        until(node.is_ready)
        assert in_use(node) == NEWEST_VERSION


def assert_equal_states(cluster: Cluster, value: bytes) -> None:
    with cluster.client() as kv:
        assert kv.get("k").value == value
        hashes = kv.state_hash()
        assert (len(hashes.hashes), hashes.is_equal) == (len(cluster), True)


def test_a_single_node_opens_its_data(tmp_path):
    with Cluster(tmp_path, size=1, release="0.3") as cluster:
        write(cluster.start(), "old")
        cluster.kill()
        start_new(*cluster)
        assert_equal_states(cluster, b"old")


@pytest.mark.parametrize("release", OLD)
@pytest.mark.tier("release")
def test_a_majority_serves_and_a_lagging_member_joins_later(tmp_path, release):
    with Cluster(tmp_path, release=release) as cluster:
        write(cluster.start(), "first")
        cluster["n3"].kill()
        write(cluster, "missed")
        cluster.kill()
        start_new(*cluster.of("n1 n2"))
        with cluster.client() as kv:
            kv.cas("k", "new", expect_value="missed")
        start_new(cluster["n3"])
        assert_equal_states(cluster, b"new")


@pytest.mark.tier("release")
def test_a_hold_below_the_oldest_version_is_lifted(tmp_path):
    with Cluster(tmp_path, release="0.8") as cluster:
        write(cluster.start(), "old")
        install("1.0", cluster["n1"])
        with cluster.client() as kv:
            kv.transfer_leadership("n1")
            kv.hold_upgrade(hold=True)
        cluster.kill()
        start_new(*cluster.of("n1 n2"))
        start_new(cluster["n3"])
        assert_equal_states(cluster, b"old")


@pytest.mark.parametrize("release", OLD)
def test_a_rolling_upgrade_is_refused_and_harms_nothing(tmp_path, release):
    with Cluster(tmp_path, release=release) as cluster:
        write(cluster.start(), "old")
        n1, n2, n3 = cluster
        n1.stop()
        n1.release = None
        n1.start()
        for node in (n1, n2):
            node.logged("runs an older kvraft", "once a majority has been restarted")
        with n1.client(timeout=1) as kv, pytest.raises(Unavailable):
            kv.get("k")
        write(cluster, "beside a new node")
        install(release, n1)  # one node can go back
        write(cluster, "last")
        cluster.kill([n1, n2])
        start_new(n1, n2)
        n3.stop()
        start_new(n3)
        assert_equal_states(cluster, b"last")


@pytest.mark.tier("release")
def test_a_cluster_of_0_9_at_the_first_version_is_upgraded_by_a_transfer(tmp_path):
    """Release 0.9 stays at version 2 if the cluster was bootstrapped without a member."""
    with Cluster(tmp_path, release="0.9") as cluster:
        n1, n2, _ = cluster
        n1.start()
        n2.start()
        both = f"{n1.endpoint},{n2.endpoint}"
        until(lambda: not kvraft("--endpoints", both, "bootstrap", "--without", "n3").exit_code)
        write(cluster, "old")
        assert in_use(n2) == 2
        n1.stop()
        n1.release = None
        n1.start()
        until(lambda: not kvraft("--endpoints", both, "transfer", "n1").exit_code)
        with n1.client() as kv:
            assert kv.get("k").value == b"old"
        assert in_use(n1) == 10


def test_a_closed_cluster_stays_closed(tmp_path):
    with Cluster(tmp_path, release="0.8", metrics=True) as cluster:
        write(cluster.start(), "old")
        wait_until_closable(cluster.endpoints)
        with cluster.client() as kv:
            kv.access.add_user("alice", roles=["admin"])
            token = kv.access.create_token("alice").secret
        with cluster.client(token=token) as kv:
            kv.access.set_mode("on")
        cluster.kill()
        for node in cluster.of("n1 n2"):
            node.release = None
            node.start()
        with cluster.client(token=token) as kv:
            kv.cas("k", "new", expect_value="old")
        assert in_use(cluster["n1"], token=token) == NEWEST_VERSION
        with cluster["n1"].client() as kv, pytest.raises(Unauthenticated):
            kv.get("k")
