"""Operators' mistakes on real processes: each is harmless, or refused with its name."""

import shutil
import threading
from typing import ClassVar

import pytest

from kvraft_client import Client, KvraftError, NoQuorum
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.command_line import kvraft
from tests.support.processes.registration import until_addresses_recorded, until_registered

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def put(machine, key, value="x"):
    with machine.client() as kv:
        kv.put(key, value)


def value(machine, key):
    with machine.client() as kv:
        entry = kv.get(key)
        return None if entry is None else entry.value


class Writer:
    """Writes until stopped, and remembers what was acknowledged."""

    started: ClassVar[list[Writer]] = []

    def __init__(self, *machines):
        self.started.append(self)
        self.acknowledged = []
        self._endpoints = ",".join(machine.endpoint for machine in machines)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def _write(self):
        with Client(self._endpoints, timeout=1.0) as kv:
            number = 0
            while not self._stopped.is_set():
                try:
                    kv.put(f"w/{number}", "x")
                    self.acknowledged.append(f"w/{number}")
                except KvraftError:
                    self._stopped.wait(0.05)
                self._stopped.wait(0.01)
                number += 1

    def stop(self):
        self._stopped.set()
        self._thread.join()
        return self.acknowledged


@pytest.fixture(autouse=True)
def _stop_writers():
    """Keep the writer of a failed test from disturbing later tests."""
    yield
    while Writer.started:
        Writer.started.pop().stop()


# -- a cluster begins once


def test_two_missing_data_directories_are_not_replaced_by_empty_ones(machines):
    """As with volumes that are not mounted: an empty store must not replace a full one."""
    machines.start()
    put(machines["n1"], "money", "100")
    for machine in machines:
        machine.stop()
    away = machines.folder / "away"
    for machine in machines.of("n1 n2"):
        machine.data.rename(away.with_suffix(f".{machine.name}"))
    for machine in machines:
        machine.start()
    line = machines["n1"].logged(
        "WARNING", "n1 is not participating yet", "n3 has the data of cluster"
    )
    assert "check --data-dir and its volume" in line
    machines["n2"].logged("n3 has the data of cluster")
    assert not any(machine.status().quorum_reachable for machine in machines)
    found = kvraft("--endpoints", machines["n1"].endpoint, "status", "--timeout", str(LIMIT_S))
    assert "n3 has the data of cluster" in found.stderr
    refused = kvraft("--endpoints", machines["n1"].endpoint, "bootstrap")
    assert refused.exit_code == 1
    assert "n3 has the data of cluster" in refused.stderr

    for machine in machines.of("n1 n2"):  # the volumes are mounted
        machine.stop()
        shutil.rmtree(machine.data)
        away.with_suffix(f".{machine.name}").rename(machine.data)
        machine.start()
    assert value(machines["n1"], "money") == b"100"


@pytest.mark.tier("release")
def test_the_error_of_a_client_that_probes_a_new_node_advises_a_bootstrap(machines):
    machines["n1"].start("--rejoin")
    machines["n1"].logged("serving clients")
    with machines["n1"].client(timeout=1) as kv:
        for _ in range(3):  # the later calls wait for a probe
            with pytest.raises(NoQuorum, match="kvraft bootstrap"):
                kv.put("k", "v")


def test_a_first_start_names_the_missing_member_and_can_go_on_without_it(machines):
    for machine in machines.of("n1 n2"):
        machine.start()
    line = machines["n1"].logged("WARNING", "n3 is not reachable")
    assert "kvraft bootstrap --without n3" in line
    assert not machines["n1"].status().quorum_reachable
    stranger = kvraft("--endpoints", machines["n1"].endpoint, "bootstrap", "--without", "n4")
    assert stranger.exit_code == 1
    assert "n4" in stranger.stderr
    assert kvraft("--endpoints", machines["n1"].endpoint, "bootstrap").exit_code == 1
    begin(machines["n1"], "--without", "n3")
    put(machines["n2"], "k")
    machines["n3"].start()
    until_registered(machines["n3"], machines["n2"])
    machines["n1"].kill()
    assert value(machines["n3"], "k") == b"x", "it carries the majority now"


def begin(machine, *options):
    """Begin a cluster, as soon as its nodes have heard each other."""
    until(lambda: kvraft("--endpoints", machine.endpoint, "bootstrap", *options).exit_code == 0)


@pytest.mark.tier("release")
def test_the_first_start_survives_a_kill_of_all_at_any_moment(machines):
    everyone = machines.nodes
    for machine in everyone:
        machine.start()
    moments = iter((0.0, 0.05, 0.1, 0.15, 0.2, 0.3))
    for moment in moments:
        until(lambda: all("serving clients" in machine.log for machine in everyone))
        threading.Event().wait(moment)
        for machine in everyone:
            machine.kill()
            machine.log_file.write_text("")
        for machine in everyone:
            machine.start()
    machines.wait_ready()


def test_a_backup_on_one_node_restores_a_cluster_without_any_disk(machines):
    machines.start()
    put(machines["n1"], "money", "100")
    backup = machines.folder / "backup.kvraft"
    with machines["n1"].client() as kv:
        kv.snapshot(backup)
    for machine in machines:
        machine.stop()
        shutil.rmtree(machine.data)
    machines["n2"].start("--restore", str(backup))
    for machine in machines.of("n1 n3"):
        machine.start()
    assert value(machines["n3"], "money") == b"100"
    machines["n2"].kill()
    assert value(machines["n1"], "money") == b"100"


@pytest.mark.tier("release")
def test_another_backup_for_a_restored_node_is_refused(machines):
    machines.start()
    first, second = (machines.folder / name for name in ("first", "second"))
    with machines["n1"].client() as kv:
        for backup in (first, second):
            kv.put("from", backup.name)
            kv.snapshot(backup)
    for machine in machines:
        machine.stop()
        shutil.rmtree(machine.data)
    alone = machines["n1"]
    for starts in (2, 3):  # the same one may be named again
        alone.start("--restore", str(first))
        until(lambda starts=starts: alone.log.count("serving clients") == starts)
        alone.stop()
    first.unlink()  # what was restored needs it no more
    alone.start("--restore", str(first))
    until(lambda: alone.log.count("serving clients") == 4)
    alone.stop()
    alone.start("--restore", str(second))
    assert alone.exit_status() == 1
    alone.logged(f"{alone.data} was restored from a different backup than {second}")


@pytest.mark.tier("release")
def test_restoring_two_nodes_one_by_one_does_not_replace_newer_data(machines):
    everyone = machines.nodes
    machines.start()
    backup = machines.folder / "backup.kvraft"
    with machines["n1"].client() as kv:
        kv.snapshot(backup)
        kv.put("since", "then")
    until(machines["n3"].is_ready)
    for machine in machines.of("n1 n2"):
        machine.stop()
        shutil.rmtree(machine.data)
        machine.start("--restore", str(backup))
        machine.logged(
            "is not participating yet", "was restored from a backup", "has the data of cluster"
        )
    assert not any(machine.status().quorum_reachable for machine in everyone)
    saved = machines.folder / "newest.kvraft"
    machines["n3"].stop()
    salvaged = kvraft("snapshot", "save", "--data-dir", str(machines["n3"].data), str(saved))
    assert salvaged.exit_code == 0, salvaged.stderr
    for machine in everyone:
        machine.stop()
        shutil.rmtree(machine.data)
        machine.start("--restore", str(saved))
    assert value(machines["n1"], "since") == b"then"


# -- the log knows the members


@pytest.mark.parametrize("names", ["n1 n2 n4", "n1 n2 n3 n4 n5"], ids=["renamed", "grown"])
@pytest.mark.tier("release")
def test_changed_names_in_peers_change_nothing_and_the_node_says_so(machines, names):
    machines.start()
    until_recorded(machines["n1"])
    for name in ("n4", "n5"):
        machines.add(name)
    machines["n1"].stop()
    machines["n1"].start(peers=machines.of(names))
    machines["n1"].logged("WARNING", "from the cluster's member list, in which n4 is not a member")
    machines["n4"].start(peers=machines.of(names))
    machines["n4"].logged(
        "refuses us", "n4 is not a member of this cluster, whose members are n1, n2, n3"
    )
    machines["n2"].stop()
    put(machines["n1"], "k")
    assert value(machines["n3"], "k") == b"x"


def until_recorded(machine):
    """Wait until the log has the members."""
    with machine.client() as kv:
        until_addresses_recorded(kv)


@pytest.mark.tier("release")
def test_wrong_names_accepted_by_version_0_1_can_be_corrected(machines):
    """That version stored no names; following the advice leads to the wanted ones."""
    machines.start()
    put(machines["n1"], "k")
    until(machines["n1"].is_ready)
    for machine in machines:
        machine.stop()
        for name in ("standing", "committed", "terms"):
            (machine.data / name).unlink(missing_ok=True)
    machines.add("n4")
    wanted = machines.of("n1 n2 n4")
    machines["n1"].start(peers=wanted)
    assert machines["n1"].exit_status() == 1
    assert "the members of this cluster are n1, n2, n3" in machines["n1"].log
    assert "save a backup and start a new cluster with --restore" in machines["n1"].log
    backup = machines.folder / "backup.kvraft"
    saved = kvraft("snapshot", "save", "--data-dir", str(machines["n1"].data), str(backup))
    assert saved.exit_code == 0, saved.stderr
    for machine in wanted:
        shutil.rmtree(machine.data, ignore_errors=True)
        machine.start("--restore", str(backup), peers=wanted)
    assert value(machines["n4"], "k") == b"x"


def test_three_of_five_names_make_no_smaller_majority(tmp_path):
    with Cluster(tmp_path, 5) as machines:
        machines.start()
        until_recorded(machines["n2"])
        machines["n2"].stop()
        machines["n2"].start(peers=machines.of("n1 n2 n3"))
        put(machines["n2"], "k")
        with machines["n2"].client() as kv:
            assert kv.status(timeout=LIMIT_S)[0].voters == ("n1", "n2", "n3", "n4", "n5")


def test_different_peers_are_reported_before_the_first_start(machines):
    """A typing error in one of three files."""
    typo = machines.add("typo", "n4")
    machines["n1"].start(peers=[*machines.of("n1 n2"), typo])
    for machine in machines.of("n2 n3"):
        machine.start()
    line = machines["n2"].logged("WARNING", "--peers lists n1, n2, n4 on n1, but n1, n2, n3 on n2")
    assert line
    assert not machines["n2"].status().quorum_reachable


# -- copies


def test_a_copied_cluster_with_one_address_of_production_harms_nothing(machines):
    everyone = machines.nodes
    machines.start()
    writer = Writer(*everyone)
    until(lambda: len(writer.acknowledged) > 20)
    staging = [machines.add(f"s{name}", name) for name in ("n1", "n2")]
    for original, copy in zip(everyone, staging, strict=False):
        original.stop()
        original.copy_to(copy)
        original.start()
        machines.wait_ready(machines.of("n1 n2 n3"))
    until(lambda: len(writer.acknowledged) > 60)
    for copy in staging:  # the address of n3 is still production's
        copy.start(peers=[*staging, machines["n3"]])
        copy.logged("WARNING", "is not using the data directory that the cluster registered for it")
    written = len(writer.acknowledged)
    until(lambda: len(writer.acknowledged) > written + 50)
    acknowledged = writer.stop()
    with Client(",".join(machine.endpoint for machine in everyone), timeout=20.0) as kv:
        found = {entry.key.decode() for entry in kv.list("w/")}
        assert set(acknowledged) <= found
        assert kv.state_hash(timeout=20.0).is_equal
    assert all(machine.is_running for machine in everyone)


@pytest.mark.tier("release")
def test_a_copy_becomes_a_cluster_of_its_own(machines):
    machines.start()
    put(machines["n1"], "k")
    until(machines["n1"].is_ready)
    machines["n1"].stop()
    copy = machines.folder / "copy"
    shutil.copytree(machines["n1"].data, copy)
    machines["n1"].start()
    backup = machines.folder / "staging.kvraft"
    saved = kvraft("snapshot", "save", "--data-dir", str(copy), str(backup))
    assert saved.exit_code == 0, saved.stderr
    staging = [machines.add(f"s{name}", name) for name in ("n1", "n2", "n3")]
    for machine in staging:
        machine.start("--restore", str(backup), peers=staging)
    assert value(staging[0], "k") == b"x"
    put(staging[0], "only/staging")
    assert value(machines["n2"], "only/staging") is None


@pytest.mark.tier("release")
def test_two_processes_with_copies_of_one_disk_are_refused_by_name(machines):
    """The directory is copied to a new machine, while the old node still runs."""
    machines.start()
    double = machines.add("new", "n1")
    machines["n1"].copy_to(double)
    double.start()
    double.logged(
        "WARNING",
        "n1 is not using the data directory that the cluster registered for it: it has a "
        "different disk, or runs on a copy of that directory; stop the node",
    )
    machines["n2"].logged("WARNING", "refused n1", "stop the node if it runs on a copy")
    put(machines["n1"], "k")
    machines["n1"].stop()
    machines["n1"].start()  # a restart is none
    put(machines["n1"], "k2")
    assert not double.status().quorum_reachable


@pytest.mark.tier("release")
def test_a_member_that_was_revoked_because_of_a_clone_rejoins_by_itself(machines):
    machines.start()
    until_recorded(machines["n1"])  # the upgrade that allows a rotation would wait for n3
    machines["n3"].stop()
    double = machines.add("new", "n1")
    machines["n1"].copy_to(double)
    (double.data / "snapshots/location").unlink()  # like an undetectable block-level copy
    double.start()
    double.logged(
        "WARNING",
        "n1 is not using the data directory that the cluster registered for it: it has a "
        "different disk, or runs on a copy of that directory; stop the node",
    )
    # The refusal follows the announcement of the new disk IDs, which may not be committed yet.
    with machines["n1"].client() as kv:
        until(lambda: [each.name for each in kv.members() if not each.disk_id] == ["n3"])
    double.stop()
    machines["n2"].stop()
    machines["n3"].start()
    machines["n1"].logged("WARNING", "n3 cannot vote until n1, n2 have a leader")
    machines["n2"].start()
    until_registered(machines["n3"], machines["n1"])
    machines["n2"].stop()
    put(machines["n1"], "k")
    assert value(machines["n3"], "k") == b"x"


@pytest.mark.tier("release")
def test_two_new_clusters_that_share_one_wrong_address_both_start(machines):
    everyone = machines.nodes
    others = [machines.add(f"o{name}", name) for name in ("n1", "n2", "n3")]
    others[0].start(peers=[others[0], others[1], machines["n3"]])  # n3 is the other cluster's
    for machine in others[1:]:
        machine.start(peers=others)
    for machine in everyone:
        machine.start()
    machines.wait_ready(machines.of("n1 n2 n3"))
    put(machines["n1"], "k")
    with Client([machine.endpoint for machine in others], timeout=60) as kv:
        kv.get("any")  # two of them are a cluster, whoever leads it
    line = others[0].logged("n3 refuses us", "correct the address that n1 has for n3")
    assert "WARNING" in line
    assert "--rejoin" not in line
    others[0].stop()
    others[0].start(peers=others)  # corrected
    machines.wait_ready()
    assert value(others[2], "k") is None


def test_old_copies_on_two_nodes_do_not_truncate_the_third_log(machines):
    everyone = machines.nodes
    machines.start()
    put(machines["n1"], "before")
    for machine in everyone:
        machine.stop()
    for machine in machines.of("n1 n2"):
        shutil.copytree(machine.data, machine.data.with_suffix(".old"))
    for machine in everyone:
        machine.start()
    with machines["n3"].client() as kv:
        for number in range(50):
            kv.put(f"since/{number}", "x")
    until(machines["n3"].is_ready)
    for machine in everyone:
        machine.stop()
    for machine in machines.of("n1 n2"):
        shutil.rmtree(machine.data)
        machine.data.with_suffix(".old").rename(machine.data)
        (machine.data / "snapshots/location").unlink()  # like an undetectable block-level copy
        machine.start()
    machines.wait_ready(machines.of("n1 n2"))
    put(machines["n1"], "other")
    machines["n3"].start()
    until(lambda: len(stopped(everyone)) >= 2)  # the third one, and who led the pair
    ended = stopped(everyone)
    assert not any(machine.status().quorum_reachable for machine in everyone)
    for machine in ended:  # as a service manager does, --rejoin in its settings
        machine.exit_status()  # a node logs the reason before it exits
        machine.start("--rejoin")
        assert machine.exit_status() == 1
        assert "kvraft resume" in machine.log
    saved = machines.folder / "saved.kvraft"
    machines["n3"].stop()
    kept = kvraft("snapshot", "save", "--data-dir", str(machines["n3"].data), str(saved))
    assert kept.exit_code == 0, kept.stderr
    for machine in everyone:
        machine.stop()
        shutil.rmtree(machine.data)
        machine.start("--restore", str(saved))
    with machines["n1"].client() as kv:
        assert len(list(kv.list("since/"))) == 50


def stopped(machines):
    return [machine for machine in machines if "the node stays stopped until" in machine.log]


# -- --rejoin in the settings


@pytest.mark.tier("release")
def test_rejoin_can_stay_in_the_settings(machines):
    machines.start()
    put(machines["n1"], "k")
    machines["n2"].stop()
    machines["n2"].start("--rejoin")
    machines.wait_ready()
    machines["n2"].stop()
    shutil.rmtree(machines["n2"].data)
    machines["n2"].start()  # without it, once: a directory without any entry
    machines["n2"].logged("different disk")
    machines["n2"].kill()
    machines["n2"].start("--rejoin")
    machines["n2"].logged("rejoined")
    machines["n1"].kill()
    assert value(machines["n2"], "k") == b"x"


def test_nodes_with_rejoin_bootstrap_a_cluster_only_on_command(machines):
    everyone = machines.nodes
    for machine in everyone:
        machine.start("--rejoin")
    until(lambda: all("its data directory is empty" in machine.log for machine in everyone))
    assert not any(machine.status().quorum_reachable for machine in everyone)
    begin(machines["n2"])
    machines.wait_ready()
    put(machines["n3"], "k")
