"""Moves and the detection of copies, in a cluster that release 0.3.0 still takes part in."""

import shutil

import pytest
from machines import LIMIT_S, Machines
from released import environment_of
from waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def machines(tmp_path):
    """Start a cluster of release 0.3.0, and upgrade only n3."""
    machines = Machines(tmp_path, "n1 n2 n3")
    old = environment_of(tmp_path, "0.3")
    try:
        for machine in machines.values():
            machine.environment = old
        machines.begin()
        with machines["n1"].client() as kv:
            until(lambda: all(each.peer_address for each in kv.members()), LIMIT_S)
            kv.put("k", "v")
        machines["n3"].stop()
        machines["n3"].environment = None
        machines["n3"].start([*machines.values()])
        machines.serve()
        yield machines
    finally:
        machines.end()


def value(machine):
    with machine.client() as kv:
        return kv.get("k").value


def test_a_leader_of_0_3_records_a_copy(machines):
    n1, n2, old = machines.values()
    old.stop()
    new = machines.add("new", "n3")
    shutil.copytree(old.data, new.data)
    new.start([n1, n2, new])
    new.says("moved:")

    n1.stop()
    assert value(new) == b"v"
    new.stop()
    old.start([n1, n2, old])
    old.says("n2 refuses", "--rejoin")


def test_a_node_at_a_new_address_completes_the_quorum_of_a_leader_of_0_3(machines):
    n1, n2, old = machines.values()
    old.stop()
    machines.serve("n1 n2")
    n2.stop()
    new = machines.add("new", "n3")
    old.data.rename(new.data)
    new.start([n1, n2, new])
    new.says("moved:")
    assert value(new) == b"v"


def test_a_downgraded_node_sets_its_damaged_data_aside_and_rejoins(machines):
    n1, _, n3 = machines.values()
    n3.stop()
    n3.environment = n1.environment
    metadata = n3.data / "standing"
    metadata.write_bytes(bytes(metadata.stat().st_size))
    n3.start([*machines.values()], "--rejoin")
    n3.says("damaged-1")
    until(lambda: n3.process.poll() is not None or n3.leads_or_follows(), LIMIT_S)
    assert n3.process.poll() is None, n3.log
    assert value(n3) == b"v"
