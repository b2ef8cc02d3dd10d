"""A cluster whose members have changed never serves a second store, and keeps its last copy."""

import shutil

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_client import InvalidRequest
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture
def backup(machines, tmp_path):
    """Grow n1 to three nodes, and return a backup that lacks the newest write."""
    n1, n2, n3 = machines
    n1.serve("--single", "--rejoin")
    n1.logged("serving clients")
    with n1.client() as kv:
        kv.begin_cluster()
        kv.put("k", "old")
        kv.add_members({each.name: each.peer for each in (n2, n3)})
        n2.join(n1)
        n3.join(n1)
        until(lambda: not any(each.is_learner for each in kv.members()))
        kv.snapshot(tmp_path / "backup")
        kv.put("k", "new")
    return str(tmp_path / "backup")


def wipe(*machines):
    for machine in machines:
        machine.kill()
        shutil.rmtree(machine.data)


def value(machine):
    with machine.client() as kv:
        return kv.get("k").value


def kvraft(*words):
    return CliRunner().invoke(app, [*map(str, words)], env={"COLUMNS": "1000"})


@pytest.mark.usefixtures("backup")
def test_the_first_node_rejoins_by_itself_after_a_disk_loss(machines):
    n1, n2, _ = machines
    wipe(n1)
    n1.serve("--single", "--rejoin")
    n1.logged("rejoined:")

    n1.kill()
    n2.kill()
    n1.serve("--single", "--rejoin")
    assert value(n1) == b"new"


@pytest.mark.usefixtures("backup")
def test_without_rejoin_the_first_node_waits_and_then_joins_as_advised(machines):
    n1, n2, _ = machines
    wipe(n1)
    n1.serve("--single", "--rejoin", "false")
    n1.logged("remove any --single", "--join")
    with n1.client() as kv, pytest.raises(InvalidRequest, match="has the data of cluster"):
        kv.begin_cluster()

    n1.stop()
    n1.join(n2)
    assert value(n1) == b"new"


def test_a_node_that_grew_under_0_3_without_rejoin_still_starts_but_not_empty(machines):
    n1, n2, n3 = machines
    for machine in machines:
        machine.release = "0.3"
    n1.serve("--single", "--rejoin", "false")
    with n1.client() as kv:
        kv.put("k", "v")
        kv.add_members({each.name: each.peer for each in (n2, n3)})
        n2.join(n1)
        n3.join(n1)
        until(lambda: not any(each.is_learner for each in kv.members()))

    for machine in machines:
        machine.stop()
        machine.release = None
    n1.serve("--single", "--rejoin", "false")
    n2.join(n1)
    n3.join(n1)
    assert value(n1) == b"v"
    with n1.client() as kv:
        (status,) = kv.status(timeout=LIMIT_S)
    assert "REJOIN_UNSET_AFTER_GROWTH" in {each.code for each in status.warnings}

    wipe(n1)
    n1.serve("--single", "--rejoin", "false")
    n1.logged("remove any --single", "--join")
    assert not n1.status().quorum_reachable


def test_a_restore_waits_for_the_old_members_to_stop_and_then_cannot_grow(machines, backup):
    n1, n2, n3 = machines
    wipe(n1)
    n1.serve("--single", "--restore", backup)
    n1.logged("was restored from a backup", "has the data of cluster")
    assert not n1.status().quorum_reachable

    wipe(n2, n3)
    assert value(n1) == b"old"
    with n1.client() as kv, pytest.raises(InvalidRequest, match="rejoin = true is not in effect"):
        kv.add_members({"n2": n2.peer})


def test_a_restored_store_stops_only_for_a_quorum_of_the_old_cluster(machines, backup):
    n1, n2, n3 = machines
    for machine in (n2, n3):
        machine.kill()
    wipe(n1)
    n1.serve("--single", "--restore", backup)
    assert value(n1) == b"old"

    n2.join(n1)
    n1.logged("n2 is not a member of this cluster")
    assert value(n1) == b"old"

    n3.join(n1)
    assert n1.exit_status() == 1
    n1.logged("according to n2, n3", "holds a second store")
    assert value(n2) == b"new"


def test_a_restore_overrides_the_old_settings_which_still_work_afterwards(machines, backup):
    n1 = machines["n1"]
    old = {"n1": "single = true\nrejoin = true", "n2": f'join = "{n1.peer}"'}
    settings = {each: each.folder / "kvraft.toml" for each in machines}
    wipe(*machines)
    for machine in machines:
        settings[machine].write_text(old.get(machine.name, old["n2"]))
        machine.start("--config", str(settings[machine]), "--restore", backup)
    machines.wait_ready()

    for machine in machines:
        with machine.client() as kv:
            until_addresses_recorded(kv)
        machine.stop()
        machine.serve("--config", str(settings[machine]))
        assert value(machine) == b"old"


def test_after_shrinking_only_the_last_member_is_treated_as_current(machines, tmp_path):
    machines.start()
    n1, n2, n3 = machines
    with n1.client() as kv:
        until_addresses_recorded(kv)
        for machine in (n3, n2):
            kv.remove_member(machine.name, allow_single=True)
            assert machine.exit_status() == 4
        kv.put("k", "new")
    wipe(n3)
    n3.start("--rejoin")
    n3.logged("n3 is waiting, because n1 does not list it as a member")
    n1.stop()

    save = ["snapshot", "save", tmp_path / "file", "--data-dir", n2.data]
    refused = kvraft(*save)
    assert (refused.exit_code, (tmp_path / "file").exists()) == (1, False)
    assert "was removed from the cluster" in refused.stderr
    for words in ([*save, "--allow-outdated"], ["hash", "--data-dir", n2.data]):
        told = kvraft(*words)
        assert (told.exit_code, "was removed from the cluster" in told.stderr) == (0, True)
    assert kvraft(*save, "--data-dir", n1.data).exit_code == 0
    assert "was removed from its cluster" in kvraft("resume", "--data-dir", n2.data).stderr

    for damaged in ("identity", "standing"):
        intact = (n1.data / damaged).read_bytes()
        (n1.data / damaged).write_bytes(bytes(len(intact)))
        n1.start()
        assert n1.exit_status() == 1
        last = n1.log.splitlines()[-1]
        assert ("no other node has this data" in last, "--rejoin" in last) == (True, False)
        (n1.data / damaged).write_bytes(intact)
