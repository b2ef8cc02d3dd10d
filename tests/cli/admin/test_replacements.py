"""`kvraft member replace` and `remove` on real nodes, with interruptions, mistakes and failures."""

import json
import subprocess
import sys

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft.core.format.versions import NEWEST_VERSION
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def begin(machines, version=NEWEST_VERSION):
    """Start the cluster, and return a fourth machine with its argument for `kvraft member`."""
    machines.start("--rejoin", "false")
    for machine in machines:
        with machine.client() as kv:
            until(lambda: kv.status()[0].command_version == version)
            until_addresses_recorded(kv)
    new = machines.add("n4")
    return new, f"n4={new.peer}"


def member(at, *words):
    return CliRunner().invoke(app, ["member", *words, "--endpoints", at.endpoint])


def listed(at):
    return {it["name"]: it for it in json.loads(member(at, "list", "--json").stdout)["members"]}


def roles(at):
    return {name: each["role"] for name, each in listed(at).items()}


@pytest.mark.tier("release")
def test_the_leader_finishes_the_replacement_of_a_dead_member(machines):
    new, n4 = begin(machines)
    n1, n2, n3 = machines.of("n1 n2 n3")
    n3.kill()
    until(lambda: listed(n1)["n3"]["reachable"] is False)

    # A follower that delays one heartbeat response counts as unreachable, and may be replaced.
    with n1.client() as kv:
        (leader,) = until(lambda: {kv.status()[0].leader} & {"n1", "n2"})
    wrong = member(n1, "replace", leader, n4)
    assert (wrong.exit_code, "--force" in wrong.stderr) == (1, True)
    left = member(n1, "replace", "n3", n4, "--wait", "0")
    assert (left.exit_code, "finishes the replacement by itself" in left.stderr) == (1, True)
    rival = member(n2, "replace", "n3", "n5=127.0.0.1:1")
    assert (rival.exit_code, "being replaced by n4" in rival.stderr) == (1, True)
    for machine in (n1, n2):  # one of them is a follower
        until(lambda at=machine: "cannot reach n4" in str(listed(at)["n4"]["waits_for"]))
    both = ",".join(each.endpoint for each in (n1, n2))
    status = ["status", "--endpoints", both, "--timeout", str(LIMIT_S)]
    told = CliRunner().invoke(app, status).stderr.splitlines()
    assert len([line for line in told if "warning" in line and "n4" in line]) == 1, told

    new.join(n1)
    until(lambda: roles(n1) == dict.fromkeys(("n1", "n2", "n4"), "voter"))
    assert member(n2, "replace", "n3", n4).stdout == "n4 is a voter; n3 was already removed\n"
    assert member(n2, "remove", "n3").stdout == "n3 was already removed\n"
    assert member(n2, "replace", "n33", n4).exit_code == member(n2, "remove", "n33").exit_code == 1


@pytest.mark.tier("release")
def test_two_commands_at_once_replace_their_only_endpoint(machines):
    new, n4 = begin(machines)
    n1 = machines["n1"]
    with n1.client() as kv:
        until(lambda: all(each.endpoint for each in kv.members()))
    words = [sys.executable, "-m", "kvraft", "member", "replace", "n1", n4, "--wait", "60"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    commands = [subprocess.Popen([*words, "--endpoints", n1.endpoint], **pipes) for _ in range(2)]
    try:
        for each in commands:
            assert "n4 was added" in each.stderr.readline()
        new.join(machines["n2"])
        results = [each.communicate(timeout=LIMIT_S) for each in commands]
    finally:
        for each in commands:
            each.kill()

    assert [out for out, _ in results] == ["n4 is a voter; n1 was removed\n"] * 2, results
    assert n1.exit_status() == 4


def test_a_name_is_reused_while_its_old_node_runs(machines):
    begin(machines)
    n1, old, new = machines["n1"], machines["n3"], machines.add("new", "n3")

    assert member(old, "replace", "n3", f"n3={new.peer}", "--wait", "0").exit_code == 1
    new.join(n1)

    assert member(n1, "replace", "n3", f"n3={new.peer}", "--wait", "60").exit_code == 0
    assert (listed(n1)["n3"]["peer_address"], old.exit_status()) == (new.peer, 4)
