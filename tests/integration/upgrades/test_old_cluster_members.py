"""Clusters of released versions are upgraded although one of their members is absent."""

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import NotApplied
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import VERSIONS, in_use, install

pytestmark = pytest.mark.tier("release")


@pytest.fixture
def released(machines):
    """`released(release)` starts three nodes of a release, and writes one key."""

    def start(release: str) -> Cluster:
        for machine in machines:
            machine.release = release
        machines.start()
        with machines["n1"].client() as kv:
            kv.put("k", "v")
        until(lambda: (in_use(machines["n1"]) or 2) == VERSIONS[release])
        return machines

    return start


def member(machines: Cluster, *words: str):
    endpoints = ",".join(each.endpoint for each in machines.of("n1 n2"))
    return kvraft("--endpoints", endpoints, "member", *words)


def roles(machine: Node) -> dict[str, str]:
    with machine.client() as kv:
        return {it.name: "learner" if it.is_learner else "voter" for it in kv.members()}


def warnings(machines: Cluster) -> set[str]:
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
    install(None, *machines.of("n1 n2"))
    new.peer = new.peer if is_moved else dead.peer
    new.join(machines["n1"])
    if name == "n3" and release != "0.3":
        new.logged(f"kvraft member replace n3 n3={new.peer}")

    for old in "n9", "n2":
        assert member(machines, "replace", old, f"n5={new.peer}", "--wait", "0").exit_code
    assert in_use(machines["n1"]) == VERSIONS[release]
    taken = member(machines, "replace", "n3", f"n5={machines['n1'].peer}", "--wait", "0")
    assert taken.exit_code
    assert "n1" in taken.stderr
    assert roles(machines["n1"]) == dict.fromkeys(("n1", "n2", "n3"), "voter")
    done = member(machines, "replace", "n3", f"{name}={new.peer}")

    assert done.exit_code == 0, done.stderr
    assert roles(new) == dict.fromkeys(("n1", "n2", name), "voter")
    if is_moved:
        dead.start()
    machines["n1"].kill()
    with new.client() as kv:
        kv.put("after", "v")
        assert (kv.get("k").value, in_use(new)) == (b"v", NEWEST_VERSION)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_dead_member_is_replaced_under_its_own_name_and_address(released, is_upgraded):
    machines = released("0.2")
    n1, n2, dead = machines.of("n1 n2 n3")
    install(None, *[dead][:is_upgraded], n1)
    with n1.client() as kv:
        newest = VERSIONS["0.2"] if not is_upgraded else NEWEST_VERSION
        until(lambda: {it.name: it.command_version for it in kv.members()}["n3"] == newest)
    dead.kill()
    install(None, n2)
    new = machines.add("new", "n3")
    new.peer = dead.peer
    new.join(n1)
    new.logged(f"kvraft member replace n3 n3={new.peer}")

    done = member(machines, "replace", "n3", f"n3={new.peer}")

    assert done.exit_code == 0, done.stderr
    until(new.is_ready)
    n1.kill()
    with new.client() as kv:
        kv.put("after", "v")
    assert roles(new) == dict.fromkeys(("n1", "n2", "n3"), "voter")


@pytest.mark.parametrize("release", ["0.1", "0.2", "0.3"])
def test_a_dead_member_is_removed_and_stays_out(released, release):
    machines = released(release)
    dead = machines["n3"]
    dead.kill()
    install(None, *machines.of("n1 n2"))

    done = member(machines, "remove", "n3")
    assert done.exit_code == 0, done.stderr
    until(lambda: in_use(machines["n1"]) == NEWEST_VERSION)

    dead.start()
    dead.logged("n3 was removed" if release == "0.3" else "n3 ", "this cluster")
    assert roles(machines["n1"]) == {"n1": "voter", "n2": "voter"}
    with dead.client(1.0) as kv, pytest.raises(NotApplied):
        kv.put("k", "lost")


def test_a_learner_of_the_old_release_arrives_after_the_upgrade(released):
    machines = released("0.3")
    late = machines.add("n4")
    late.release = machines["n1"].release
    with machines["n1"].client() as kv:
        kv.add_members({"n4": late.peer})
    install(None, *machines.of("n1 n2 n3"))
    until(lambda: in_use(machines["n1"]) == NEWEST_VERSION)

    late.join(machines["n1"])
    late.logged("n4 runs an older kvraft")
    until(lambda: "VERSION_TOO_OLD" in warnings(machines))
    with machines["n2"].client() as kv:
        until(lambda: "n4 runs an older kvraft" in kv.members()[-1].waits_for)
    assert roles(machines["n1"])["n4"] == "learner"

    late.stop()
    late.release = None
    late.join(machines["n1"])
    until(lambda: roles(machines["n1"])["n4"] == "voter")


def test_a_damaged_node_rejoins_while_a_learner_is_absent(machines):
    machines.start()
    damaged, members = machines["n3"], machines.of("n1 n2 n3")
    until(lambda: in_use(damaged) == NEWEST_VERSION)
    with damaged.client() as kv:
        kv.put("k", "v")
        kv.add_members({"n4": machines.add("n4").peer})
    assert all("n4" in roles(each) for each in members)
    damaged.stop()
    min((damaged.data / "wal").iterdir()).unlink()
    damaged.start("--rejoin")

    damaged.logged("the damaged data was set aside")
    with damaged.client() as kv:
        assert kv.get("k").value == b"v"
