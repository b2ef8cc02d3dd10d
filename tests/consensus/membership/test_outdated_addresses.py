"""Real nodes whose settings or DNS answers name machines that have left the cluster."""

import shutil
import sys

import pytest

from kvraft.problems import DNS_CACHE
from tests.harness.commands import captured
from tests.harness.waiting import until
from tests.support.namespaces import unshared
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def begin(machines):
    """Start the cluster, and wait for the upgrade that allows membership changes."""
    machines.start()
    with machines["n1"].client() as kv:
        until_addresses_recorded(kv)


def add(kv, machine):
    kv.add_members({machine.name: machine.peer})
    until(lambda: not any(each.is_learner for each in kv.members()))


def remove_and_wipe(kv, machine):
    kv.remove_member(machine.name)
    assert machine.exit_status() == 4
    shutil.rmtree(machine.data)


def test_a_former_machine_that_boots_first_and_empty_does_not_take_the_name(machines):
    begin(machines)
    n1, n2, old = machines.of("n1 n2 n3")
    new = machines.add("new", "n3")
    with n1.client() as kv:
        remove_and_wipe(kv, old)
        new.join(n1)
        add(kv, new)
        kv.put("k", "v")
    machines.kill()

    for machine in (old, n1, n2):
        machine.start("--rejoin")
    machines.wait_ready(machines.of("n1 n2"))
    old.logged("refuses", f"the member list has n3 at {new.peer}", "kvraft member replace")
    n1.kill()
    new.join(n1)

    with new.client() as kv:
        assert kv.get("k").value == b"v"
    assert "copy" not in new.log


@pytest.mark.tier("release")
def test_a_new_node_is_found_by_the_members_when_its_join_addresses_are_dead(machines):
    begin(machines)
    n1, n2, _ = machines
    never, new = machines.add("never", "n5"), machines.add("n4")
    with n2.client() as kv:
        remove_and_wipe(kv, n1)
        n1.start("--rejoin")
        new.join(never, "--join", n1.peer)
        add(kv, new)
    machines.wait_ready(machines.of("n4"))


PODS = """
import subprocess, sys
from pathlib import Path
from tests.harness.cluster import Cluster

folder = Path(sys.argv[1])
kvraft = [sys.executable, "-m", "kvraft"]

def resolve(**hosts):
    (folder / "hosts").write_text("".join(f"{at} {name}.test\\n" for name, at in hosts.items()))

resolve(n1="127.0.0.1", n2="127.0.0.1")
with Cluster(folder, options=["--rejoin"]) as cluster:
    n1, _, n3 = cluster
    for n, node in enumerate(cluster, 1):
        node.peer, node.relay = f"127.0.0.1:401{n}", f"n{n}.test:401{n}"
    n3.peer = "127.0.0.3:4013"
    for node in cluster:
        node.start()
        node.logged("serving clients")
    words = [*kvraft, "bootstrap", "--endpoints", n1.endpoint]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as bootstrap:
        print(bootstrap.stderr.readline())
        resolve(n1="127.0.0.1", n2="127.0.0.1", n3="127.0.0.3")
    assert bootstrap.returncode == 0
    cluster.wait_ready()

    n3.kill()
    n3.peer = "127.0.0.1:4013"  # the name keeps resolving to the old address
    cluster.start()
"""


@pytest.mark.tier("release")
def test_bootstrap_waits_for_a_name_and_a_node_returns_before_its_name_is_updated(tmp_path):
    (tmp_path / "hosts").write_text("")
    (tmp_path / "nsswitch.conf").write_text("hosts: files\n")
    mounts = [f"mount --bind {tmp_path / name} /etc/{name}" for name in ("hosts", "nsswitch.conf")]
    setup = " && ".join(["ip link set lo up", *mounts])
    apart = unshared("--net", "--mount", "--map-root-user", setup=setup)

    done = captured([*apart, sys.executable, "-c", PODS, str(tmp_path)])

    assert done.returncode == 0, done.stderr
    assert "n3.test:4013, because that host name does not resolve" in done.stdout
    assert DNS_CACHE in done.stdout
