"""`kvraft lock` and `kvraft once` on a machine that is cut off from the cluster."""
# ruff: noqa: F811 - the imported fixtures are parameters of the tests

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cut_network import Cut, CutNetwork
from shell_jobs import cluster, machine  # noqa: F401 - fixtures
from waiting import until

TERMINAL = [sys.executable, "-c", "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) >> 8)"]
STUBBORN = """
exec 9>resource; flock 9  # held until the last descendant has ended
trap '' TERM HUP
sleep 60 &
setsid sleep 60 &
(setsid sleep 60 &)
trap 'setsid sh -c "trap \\"\\" TERM HUP; sleep 60" &' TERM
touch started
for _ in $(seq 600); do sleep 0.1; done
"""
"""Ignores SIGTERM, like its child, its daemons, and the daemon that it starts on SIGTERM."""
IS_ALONE = "flock", "--nonblock", "resource", "true"
UNTIL_TOLD = "touch $0.started; until [ -e finish ]; do sleep 0.1; done"


@pytest.fixture
def network(cluster):
    with CutNetwork(cluster.endpoints) as relayed:
        yield relayed


@pytest.mark.parametrize(
    ("words", "how", "by"),
    [
        (["lock"], Cut.STALL, []),
        (["lock", "--ttl", "6", "--grace", "60"], Cut.RESET, TERMINAL),
        (["once", "--for", "v1", "--ttl", "6"], Cut.DROP, []),
    ],
    ids=["defaults", "long grace on a terminal", "once"],
)
def test_all_processes_have_ended_when_the_next_holder_starts(
    machine, network, tmp_path, words, how, by
):
    name = tmp_path.name
    first = machine(*words, name, "--", "bash", "-c", STUBBORN, endpoints=network.endpoints, by=by)
    until((tmp_path / "started").exists)
    second = machine("lock", name, "--", *IS_ALONE)
    network.cut(how)

    assert (second.wait(60), first.wait(60)) == (0, 76)


def test_the_command_gets_its_whole_grace_period(machine, network, tmp_path):
    job = "trap 'sleep 4; touch cleaned; exit' TERM; touch started; sleep 60 & wait"
    first = machine("lock", "grace", "--", "bash", "-c", job, endpoints=network.endpoints)
    until((tmp_path / "started").exists)
    second = machine("lock", "grace", "--", "test", "-e", "cleaned")
    network.cut(Cut.STALL)

    assert (second.wait(60), first.wait(60)) == (0, 76)
    assert first.stderr.read() == "kvraft: 'grace' was not renewed in time: stopping the command\n"


def test_the_command_is_stopped_although_nobody_reads_the_message(machine, network, tmp_path):
    """As over an SSH connection that was cut too."""
    reads, writes = os.pipe()
    os.close(reads)
    words = "lock", "unread", "--ttl", "6", "--", "bash", "-c", STUBBORN
    machine(*words, endpoints=network.endpoints, stderr=writes)
    os.close(writes)
    until((tmp_path / "started").exists)
    second = machine("lock", "unread", "--", *IS_ALONE)
    network.cut(Cut.STALL)

    assert second.wait(60) == 0


def test_a_cut_right_after_the_start_does_not_withdraw_the_grant(machine, network, tmp_path):
    """The store withdraws an unconfirmed grant after 10 s, however long its lease is."""
    words = "lock", "early", "--ttl", "14", "--grace", "1", "--", "bash", "-c", STUBBORN
    machine(*words, endpoints=network.endpoints)
    until((tmp_path / "started").exists)
    network.cut(Cut.RESET)

    assert machine("lock", "early", "--", *IS_ALONE).wait(60) == 0


def test_a_holder_that_was_paused_past_its_lease_kills_at_once(machine, tmp_path):
    job = "trap 'sleep 2; touch late; exit' TERM; touch started; sleep 60 & wait"
    first = machine("lock", "paused", "--ttl", "6", "--", "bash", "-c", job)
    until((tmp_path / "started").exists)
    first.send_signal(signal.SIGSTOP)
    assert machine("lock", "paused", "--", "true").wait(60) == 0
    first.send_signal(signal.SIGCONT)

    assert first.wait(60) == 76
    assert not (tmp_path / "late").exists()


@pytest.mark.parametrize("how", Cut, ids=lambda how: how.name)
def test_an_outage_of_three_seconds_stops_nothing_at_any_phase(cluster, machine, tmp_path, how):
    def survives(name, words, phases_s):
        with CutNetwork(cluster.endpoints) as network:
            job = "sh", "-c", UNTIL_TOLD, name
            process = machine(*words, f"{name}-{how.name}", "--", *job, endpoints=network.endpoints)
            until((tmp_path / f"{name}.started").exists)
            for phase_s in phases_s:
                network.outage(how, 3.0, after_answer_s=phase_s)
                time.sleep(2.0)  # a command that is stopped for this outage is stopped by now
                assert process.poll() is None, process.stderr.read()
            (tmp_path / f"{name}.survived").touch()
            return process.wait(60), process.stderr.read()

    with ThreadPoolExecutor() as pool:
        runs = [
            pool.submit(survives, "lock", ["lock"], [0.0, 0.45]),
            pool.submit(survives, "once", ["once", "--for", "v1"], [0.25, 0.49]),
        ]
        until(lambda: len(list(tmp_path.glob("*.survived"))) + sum(r.done() for r in runs) == 2, 90)
        (tmp_path / "finish").touch()
        assert [each.result() for each in runs] == [(0, ""), (0, "")]


def test_a_silent_leader_stops_nothing(cluster, machine, tmp_path):
    """The leader is the first endpoint, which every new connection tries first."""
    leader = cluster.leader()
    names = sorted(cluster.names, key=lambda name: name != leader)
    endpoints = ",".join(map(cluster.endpoint, names))
    process = machine("lock", "failover", "--", "sh", "-c", UNTIL_TOLD, "job", endpoints=endpoints)
    until((tmp_path / "job.started").exists)
    with cluster.pause(leader):
        time.sleep(6.0)  # without a renewal, the command is stopped after 4.5 s
    (tmp_path / "finish").touch()

    assert (process.wait(60), process.stderr.read()) == (0, "")
