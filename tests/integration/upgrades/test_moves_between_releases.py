"""Moves and the detection of copies, in a cluster that release 0.3.0 still takes part in."""

import shutil

import pytest

from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.registration import until_addresses_recorded
from tests.support.processes.upgrades import install


@pytest.fixture
def machines(tmp_path):
    """Start a cluster of release 0.3.0, and upgrade only n3."""
    with Cluster(tmp_path, release="0.3") as cluster:
        with cluster.start()["n1"].client() as kv:
            until_addresses_recorded(kv)
            kv.put("k", "v")
        install(None, cluster["n3"])
        cluster.wait_ready()
        cluster.release = None  # new machines get this code
        yield cluster


def value(machine):
    with machine.client() as kv:
        return kv.get("k").value


def test_a_leader_of_0_3_records_a_copy(machines):
    n1, n2, old = machines
    old.stop()
    new = machines.add("new", "n3")
    shutil.copytree(old.data, new.data)
    new.start(peers=[n1, n2, new])
    new.logged("moved:")

    n1.stop()
    assert value(new) == b"v"
    new.stop()
    old.start()
    old.logged("n2 refuses", "--rejoin")


def test_a_node_at_a_new_address_completes_the_quorum_of_a_leader_of_0_3(machines):
    n1, n2, old = machines
    old.stop()
    machines.wait_ready(machines.of("n1 n2"))
    n2.stop()
    new = machines.add("new", "n3")
    old.data.rename(new.data)
    new.start(peers=[n1, n2, new])
    new.logged("moved:")
    assert value(new) == b"v"


def test_a_downgraded_node_sets_its_damaged_data_aside_and_rejoins(machines):
    n1, _, n3 = machines
    n3.stop()
    n3.release = n1.release
    metadata = n3.data / "standing"
    metadata.write_bytes(bytes(metadata.stat().st_size))
    n3.start("--rejoin")
    n3.logged("damaged-1")
    until(lambda: not n3.is_running or n3.status().quorum_reachable)
    assert n3.is_running, n3.log
    assert value(n3) == b"v"
