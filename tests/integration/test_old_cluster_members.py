"""Clusters of released versions are upgraded although one of their members is absent."""

import subprocess
import sys

import pytest
from machines import LIMIT_S, Machine, Machines
from released import environment_of
from waiting import until

from kvraft.core.versions import NEWEST_VERSION
from kvraft_client import NotApplied

pytestmark = pytest.mark.slow
VERSIONS = {"0.1": 2, "0.2": 3, "0.3": 4}


@pytest.fixture
def released(tmp_path):
    """`released(release)` starts three nodes of a release, and writes one key."""
    machines = Machines(tmp_path, "n1 n2 n3")

    def start(release: str) -> Machines:
        environment = environment_of(tmp_path, release)
        for machine in machines.values():
            machine.environment = environment
        machines.begin()
        with machines["n1"].client() as kv:
            kv.put("k", "v")
        until(lambda: (in_use(machines["n1"]) or 2) == VERSIONS[release], LIMIT_S)
        return machines

    yield start
    machines.end()


def in_use(machine: Machine) -> int | None:
    with machine.client() as kv:
        return kv.status(timeout=LIMIT_S)[0].command_version


def install(machines: Machines, names: str) -> None:
    """Restart these nodes with the current code."""
    for machine in machines.of(names):
        machine.stop()
        machine.environment = None
        machine.start(machines.of("n1 n2 n3"))
    machines.serve(names)


def member(machines: Machines, *words: str) -> subprocess.CompletedProcess[str]:
    endpoints = ",".join(each.endpoint for each in machines.of("n1 n2"))
    command = [sys.executable, "-m", "kvraft", "--endpoints", endpoints, "member", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=2 * LIMIT_S, check=False)


def roles(machine: Machine) -> dict[str, str]:
    with machine.client() as kv:
        return {it.name: "learner" if it.is_learner else "voter" for it in kv.members()}


def warnings(machines: Machines) -> set[str]:
    found = set()
    for machine in machines.of("n1 n2"):
        with machine.client() as kv:
            found |= {each.code for each in kv.status()[0].warnings}
    return found


@pytest.mark.parametrize(
    ("release", "name", "is_moved"),
    [
        ("0.1", "n4", True),
        ("0.1", "n3", False),
        ("0.2", "n3", True),
        ("0.2", "n4", False),
        ("0.3", "n4", True),
        ("0.3", "n3", True),
    ],
)
def test_a_dead_member_is_replaced(released, release, name, is_moved):
    machines = released(release)
    dead, new = machines["n3"], machines.add("new", name)
    dead.kill()
    install(machines, "n1 n2")
    new.peer = new.peer if is_moved else dead.peer
    new.join(machines["n1"])
    if name == "n3" and release != "0.3":
        new.says(f"kvraft member replace n3 n3={new.peer}")

    for old, address in (("n9", new.peer), ("n2", new.peer), ("n3", machines["n1"].peer)):
        assert member(machines, "replace", old, f"n5={address}", "--wait", "0").returncode
    assert in_use(machines["n1"]) == VERSIONS[release]
    done = member(machines, "replace", "n3", f"{name}={new.peer}")

    assert done.returncode == 0, done.stderr
    assert roles(new) == dict.fromkeys(("n1", "n2", name), "voter")
    if is_moved:
        dead.start(machines.of("n1 n2 n3"))
    machines["n1"].kill()
    with new.client() as kv:
        kv.put("after", "v")
        assert (kv.get("k").value, in_use(new)) == (b"v", NEWEST_VERSION)


@pytest.mark.parametrize("release", VERSIONS)
def test_a_dead_member_is_removed_and_stays_out(released, release):
    machines = released(release)
    dead = machines["n3"]
    dead.kill()
    install(machines, "n1 n2")

    done = member(machines, "remove", "n3")
    assert done.returncode == 0, done.stderr
    until(lambda: in_use(machines["n1"]) == NEWEST_VERSION, LIMIT_S)

    dead.start(machines.of("n1 n2 n3"))
    dead.says("n3 was removed" if release == "0.3" else "n3 ", "this cluster")
    assert roles(machines["n1"]) == {"n1": "voter", "n2": "voter"}
    with dead.client(1.0) as kv, pytest.raises(NotApplied):
        kv.put("k", "lost")


def test_a_learner_of_the_old_release_arrives_after_the_upgrade(released):
    machines = released("0.3")
    late = machines.add("n4", "n4")
    late.environment = machines["n1"].environment
    with machines["n1"].client() as kv:
        kv.add_members({"n4": late.peer})
    install(machines, "n1 n2 n3")
    until(lambda: in_use(machines["n1"]) == NEWEST_VERSION, LIMIT_S)

    late.join(machines["n1"])
    late.says("n4 runs an older kvraft")
    until(lambda: "VERSION_TOO_OLD" in warnings(machines), LIMIT_S)
    with machines["n2"].client() as kv:
        until(lambda: "n4 runs an older kvraft" in kv.members()[-1].waits_for, LIMIT_S)
    assert roles(machines["n1"])["n4"] == "learner"

    late.stop()
    late.environment = None
    late.join(machines["n1"])
    until(lambda: roles(machines["n1"])["n4"] == "voter", LIMIT_S)


def test_a_damaged_node_rejoins_while_a_learner_is_absent(tmp_path):
    machines = Machines(tmp_path, "n1 n2 n3")
    try:
        machines.begin()
        damaged, members = machines["n3"], machines.of("n1 n2 n3")
        until(lambda: in_use(damaged) == NEWEST_VERSION, LIMIT_S)
        with damaged.client() as kv:
            kv.put("k", "v")
            kv.add_members({"n4": machines.add("n4", "n4").peer})
        assert all("n4" in roles(each) for each in members)
        damaged.stop()
        min((damaged.data / "wal").iterdir()).unlink()
        damaged.start(members, "--rejoin")

        damaged.says("the damaged data was set aside")
        with damaged.client() as kv:
            assert kv.get("k").value == b"v"
    finally:
        machines.end()
