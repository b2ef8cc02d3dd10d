"""A member's data directory is copied to another machine, with real processes."""

import shutil
from contextlib import contextmanager

import pytest

from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client, KvraftError
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.command_line import kvraft
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture
def machines(machines):
    machines.start()
    with machines["n1"].client() as kv:
        until_addresses_recorded(kv)
    return machines


def members(machine):
    with machine.client() as kv:
        return kv.members()


def warnings(machine):
    with machine.client() as kv:
        return {each.code for each in kv.status(timeout=LIMIT_S)[0].warnings}


def move(machines, *names):
    """Stop these nodes, and start them on copies, on new machines. Return those machines."""
    for machine in machines.of(" ".join(names)):
        machine.stop()
    moved = {name: machines.add(f"new-{name}", name) for name in names}
    for name, machine in moved.items():
        shutil.copytree(machines[name].data, machine.data)
    for machine in moved.values():
        machine.start(peers=[moved.get(name, machines[name]) for name in ("n1", "n2", "n3")])
    return [*moved.values()]


def confirm(at, *names):
    endpoints = ",".join(each.endpoint for each in at)
    return kvraft("--endpoints", endpoints, "member", "confirm-move", *names)


@pytest.mark.tier("release")
def test_the_old_machine_forms_no_majority_with_a_lagging_member(machines):
    n1, n2, old = machines
    (new,) = move(machines, "n3")
    new.logged("moved:")
    machines.wait_ready(
        machines.of("n2")
    )  # n2 refuses the old disk only once it has applied the move
    n2.stop()
    with new.client() as kv:
        kv.put("k", "acknowledged")
    machines.kill()

    n2.start()
    old.start()
    until(lambda: "DISK_MISMATCH" in warnings(old))
    with n2.client(2.0) as kv, pytest.raises(KvraftError):
        kv.get("k")

    new.start(peers=[n1, n2, new])
    with n2.client() as kv:
        assert kv.get("k").value == b"acknowledged"


def test_a_move_without_a_quorum_waits_for_its_confirmation(machines):
    n1, n2, _ = machines
    n2.stop()
    (new,) = move(machines, "n3")
    until(lambda: "MOVE_UNCONFIRMED" in warnings(new))

    absent = confirm([n1], "n3")
    assert (absent.exit_code, "no endpoint responds under that name" in absent.stderr) == (1, True)
    with n1.client() as kv, pytest.raises(KvraftError, match="this node is n1"):
        kv.confirm_move("n3")
    assert "MOVE_UNCONFIRMED" in warnings(new)

    for _ in range(2):
        confirmed = confirm([n1, new], "n3")
        assert confirmed.exit_code == 0, confirmed.stderr
    with n1.client() as kv:
        kv.put("k", "v")
    new.logged("moved:")


def test_a_move_is_not_confirmed_while_the_old_machine_runs(machines):
    n1, n2, old = machines
    copy = machines.add("copy", "n3")
    old.copy_to(copy)
    copy.start(peers=[n1, n2, copy])
    until(lambda: "DISK_MISMATCH" in warnings(copy))
    assert "MOVE_UNCONFIRMED" not in warnings(copy)

    both, alone = confirm([old, copy], "n3"), confirm([copy], "n3")
    assert "both respond under that name" in both.stderr
    assert "refuses n3" in alone.stderr
    assert both.exit_code == alone.exit_code == 1


def test_a_copy_of_one_member_leaves_an_absent_member_its_vote(machines):
    leader = machines.leader()
    source, absent = (each for each in machines if each is not leader)
    absent.kill()
    copy = machines.add("copy", source.name)
    source.copy_to(copy)
    copy.start(peers=[leader, absent, copy])
    until(lambda: warnings(copy) & {"DUPLICATE_PROCESS", "DISK_MISMATCH"})
    with leader.client() as kv:
        kv.put("k", "v")
    machines.kill([source, copy])

    absent.start()

    assert "rotating the disk IDs" not in leader.log
    with absent.client() as kv:
        kv.put("new", "v")
        assert kv.get("k").value == b"v"


def test_a_whole_cluster_moves(machines):
    with machines["n1"].client() as kv:
        kv.put("k", "v")
    moved = move(machines, "n1", "n2", "n3")
    until(lambda: all("MOVE_UNCONFIRMED" in warnings(each) for each in moved))

    assert confirm(moved, "n1,n2", "n3").exit_code == 0
    for machine in moved:
        machine.logged("moved:")
    with moved[2].client() as kv:
        assert kv.get("k").value == b"v"


def test_renamed_directories_are_no_copies(machines):
    for machine in machines:
        machine.stop()
        machine.data = machine.data.rename(machine.data.with_name("renamed"))
    machines.start()
    assert not any("new disk ID" in machine.log for machine in machines)


@contextmanager
def running(directory, nodes, port, *, is_copy=False):
    options = ("--dir", str(directory))
    started = kvraft("cluster", "start", *options, "--nodes", str(nodes), "--base-port", str(port))
    try:
        assert started.exit_code == 0, started.stderr
        assert ("may run on copied data" in started.stderr) == is_copy
        with Client(f"127.0.0.1:{port}", timeout=LIMIT_S) as kv:
            yield kv
    finally:
        kvraft("cluster", "stop", *options)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.tier("release")
def test_a_copy_of_a_local_cluster_starts_unattended(tmp_path, nodes):
    source, copy, port = tmp_path / "source", tmp_path / "copy", free_base_port(nodes, PORT_STEP)
    with running(source, nodes, port) as kv:
        kv.put("k", "v")
    shutil.copytree(source, copy)
    with running(copy, nodes, port, is_copy=True) as kv:
        assert kv.get("k").value == b"v"
