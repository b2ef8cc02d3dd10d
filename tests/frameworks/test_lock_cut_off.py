"""`kvraft lock` and `kvraft once` on a machine that is cut off from the cluster."""
# ruff: noqa: F811 - the imported fixtures are parameters of the tests

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kvraft.cli.locks.lock import TTL_S
from kvraft.cli.locks.renewals import INTERVAL_MIN_S, RENEWALS_PER_TTL
from kvraft.cli.locks.supervision import grace_period
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import until
from tests.support.processes.shell_jobs import machine  # noqa: F401 - a fixture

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
LONG_TTL = "--ttl", "24"
"""SIGKILL is due 5 % of the TTL before the lease ends, and a busy machine can be late by 0.5 s."""
IS_ALONE = "flock", "--nonblock", "resource", "true"
UNTIL_TOLD = "touch $0.started; until [ -e finish ]; do sleep 0.1; done"


@pytest.fixture
def network(cluster):
    with Relay(cluster.endpoints) as relayed:
        yield relayed


@pytest.mark.tier("release")
def test_all_processes_have_ended_when_the_next_holder_starts(cluster, machine, tmp_path):
    """The cases run side by side, because each waits for a whole lease."""
    reads, unread = os.pipe()
    os.close(reads)  # as on an SSH connection that was cut too
    cases = {
        "default-grace": (["lock"], Cut.STALL, {}),
        "long-grace-on-a-terminal": (["lock", "--grace", "60"], Cut.RESET, {"by": TERMINAL}),
        "once": (["once", "--for", "v1"], Cut.DROP, {}),
        "unread-message": (["lock"], Cut.STALL, {"stderr": unread}),
        # This command outlasts the 10 s after which the store withdraws an unconfirmed grant.
        "short-grace": (["lock", "--grace", "1"], Cut.RESET, {}),
    }
    holders, successors = {}, {}
    with ExitStack() as stack:
        stack.callback(os.close, unread)
        for name, (words, how, options) in cases.items():
            (folder := tmp_path / name).mkdir()
            network = stack.enter_context(Relay(cluster.endpoints))
            job = *words, *LONG_TTL, name, "--", "bash", "-c", STUBBORN
            holders[name] = machine(*job, endpoints=network.endpoints, cwd=folder, **options)
            until((folder / "started").exists)
            network.cut(how)
            successors[name] = machine("lock", name, "--", *IS_ALONE, cwd=folder)

        for name in cases:
            assert successors[name].wait(60) == 0, name
            assert name == "unread-message" or holders[name].wait(60) == 76, name


@pytest.mark.tier("release")
def test_the_command_has_time_to_clean_up(machine, network, tmp_path):
    job = "trap 'sleep 3; touch cleaned; exit' TERM; touch started; sleep 60 & wait"
    first = machine("lock", "grace", "--", "bash", "-c", job, endpoints=network.endpoints)
    until((tmp_path / "started").exists)
    second = machine("lock", "grace", "--", "test", "-e", "cleaned")
    network.cut(Cut.STALL)

    assert (second.wait(60), first.wait(60)) == (0, 76)
    assert (
        first.stderr.read()
        == "kvraft: lock 'grace' was not renewed in time: stopping the command\n"
    )


def test_a_holder_that_was_paused_past_its_lease_kills_at_once(machine, tmp_path):
    job = "trap 'sleep 2; touch late; exit' TERM; touch started; sleep 60 & wait"
    first = machine("lock", "paused", "--ttl", "6", "--", "bash", "-c", job)
    until((tmp_path / "started").exists)
    first.send_signal(signal.SIGSTOP)
    assert machine("lock", "paused", "--", "true").wait(60) == 0
    first.send_signal(signal.SIGCONT)

    assert first.wait(60) == 76
    assert not (tmp_path / "late").exists()


@pytest.mark.tier("release")
def test_an_outage_of_three_tenths_of_the_ttl_stops_nothing(cluster, machine, tmp_path):
    """The defaults and an outage of 3 s, four times slower.

    At full speed, 0.75 s remain for reconnecting, and a busy machine can need more. The outage
    begins at the worst moment, just before a renewal.
    """

    def survives(how, words):
        with Relay(cluster.endpoints) as network:
            job = "--ttl", "40", "--grace", "20", "--", "sh", "-c", UNTIL_TOLD, how.name
            process = machine(*words, how.name, *job, endpoints=network.endpoints)
            until((tmp_path / f"{how.name}.started").exists)
            network.outage(how, 12.0, after_answer_s=1.9)
            time.sleep(5.0)  # a command that is stopped for this outage is stopped by now
            (tmp_path / f"{how.name}.survived").touch()
            return process.wait(60), process.stderr.read()

    commands = {Cut.STALL: ["lock"], Cut.RESET: ["once", "--for", "v1"], Cut.DROP: ["lock"]}
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(survives, *each) for each in commands.items()]
        until(lambda: len(list(tmp_path.glob("*.survived"))) == len(runs), 90)
        (tmp_path / "finish").touch()
        assert [each.result() for each in runs] == [(0, "")] * len(runs)


def test_the_default_renewals_leave_time_to_reconnect_after_three_seconds():
    interval_s = TTL_S / RENEWALS_PER_TTL
    stopped_at = 0.95 * TTL_S - grace_period(None, TTL_S)
    retried_at = interval_s + 3.0 + interval_s / 2
    assert interval_s >= INTERVAL_MIN_S
    assert stopped_at - retried_at >= 0.75


@pytest.mark.tier("release")
def test_a_silent_leader_stops_nothing(cluster, machine, tmp_path):
    """The leader is the first endpoint, which every new connection tries first."""
    leader = cluster.leader()
    nodes = sorted(cluster, key=lambda node: node is not leader)
    endpoints = ",".join(node.endpoint for node in nodes)
    words = "lock", "failover", "--grace", "1", "--", "sh", "-c", UNTIL_TOLD, "job"
    process = machine(*words, endpoints=endpoints)
    until((tmp_path / "job.started").exists)
    leader.pause()
    time.sleep(10.0)  # without a renewal, the command is stopped after 8.5 s
    leader.resume()
    (tmp_path / "finish").touch()

    assert (process.wait(60), process.stderr.read()) == (0, "")
