"""Members come and go on real nodes."""

import time
from itertools import pairwise
from threading import Event, Thread

import pytest
import trustme

from kvraft_client import Client, InvalidRequest, KvraftError
from tests.harness.waiting import LIMIT_S, until
from tests.support.consensus.peer_plane import free_addresses
from tests.support.processes.registration import until_addresses_recorded
from tests.support.processes.traffic import Traffic

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def voters(kv):
    return {each.name for each in kv.members() if not each.is_learner}


def status(kv):
    """Return the status of the client's only node. The default limit is just one second."""
    return kv.status(timeout=LIMIT_S)[0]


def begin_alone(machine):
    machine.serve("--single", "--rejoin")
    machine.logged("serving clients")
    with machine.client() as kv:
        kv.begin_cluster()
        kv.get("any")


def grow(kv, machines, names, member, *extra):
    known = {each.name: each for each in machines}
    new = [known.get(name) or machines.add(name) for name in names.split()]
    kv.add_members({each.name: each.peer for each in new})
    for machine in new:
        machine.join(machines[member], *extra)
    until(lambda: voters(kv) >= set(names.split()))


def remove(kv, machine):
    kv.remove_member(machine.name)
    assert machine.exit_status() == 4


@pytest.mark.tier("release")
@pytest.mark.exclusive  # one process has 17 clients, whose probes of all nodes have short timeouts
def test_one_node_grows_to_five_has_every_machine_replaced_and_shrinks_to_three(machines):
    """With `-s` it prints the longest gap between two writes."""
    begin_alone(machines["n1"])
    traffic = Traffic(machines["n1"].endpoint, discover=True, pause_s=0.5)
    ended, written_at = Event(), []

    def write(kv):
        while not ended.wait(0.05):
            kv.put("every-50-ms", str(len(written_at)))
            written_at.append(time.monotonic())

    with Client(machines["n1"].endpoint, discover=True, timeout=LIMIT_S) as kv:
        writer = Thread(target=write, args=(kv,))
        writer.start()
        try:
            grow(kv, machines, "n2 n3", "n1")
            grow(kv, machines, "n4 n5", "n2")
            discovering = (kv, *traffic.clients)
            until(lambda: all(len(each.status()) == 5 for each in discovering))
            for number in range(1, 6):
                grow(kv, machines, f"m{number}", "n5")
                remove(kv, machines[f"n{number}"])
            for machine in machines.of("m1 m2"):
                remove(kv, machine)
        finally:
            ended.set()
            writer.join()
            traffic.end()
        assert voters(kv) == {"m3", "m4", "m5"}
        assert kv.get("every-50-ms").version == len(written_at)
        traffic.judge(kv)
    print(f"longest gap: {max(b - a for a, b in pairwise(written_at)):.2f} s")  # noqa: T201


@pytest.mark.tier("release")
def test_a_node_joins_with_tls_and_a_name_and_heals_a_damaged_directory(machines, tmp_path):
    authority = trustme.CA()
    issued = authority.issue_cert("node.example")
    authority.cert_pem.write_to_path(tmp_path / "ca")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert")
    issued.private_key_pem.write_to_path(tmp_path / "key")
    tls = [f"--peer-tls-{part}={tmp_path / part}" for part in ("ca", "cert", "key")]
    machines.start(*tls, "--cluster", "shop")
    new = machines.add("n4")
    new.join(machines["n1"])
    new.logged("cannot reach the node of --join", "TLS on both sides or on none")
    new.stop()
    new.join(machines["n1"], *tls)
    new.logged(f"n4 waits to be added; run `kvraft member add n4={new.peer}`")
    with new.client() as kv:
        warnings = {each.code: each.fields for each in status(kv).warnings}
    assert warnings["NOT_ADDED"] == {"node": "n4", "address": new.peer}
    with new.client() as kv, pytest.raises(KvraftError, match="joining a cluster that is already"):
        kv.begin_cluster()

    with machines["n2"].client() as kv:
        kv.put("k", "v")
        kv.add_members({"n4": new.peer})
        until(lambda: "n4" in voters(kv))
        remove(kv, machines["n1"])
    new.stop()
    min((new.data / "wal").iterdir()).unlink()
    new.join(machines["n1"], *tls)

    new.logged("the damaged data was set aside")
    with new.client() as kv:
        assert (kv.get("k").value, status(kv).cluster_name) == (b"v", "shop")


def test_a_join_through_another_empty_node_is_refused_instead_of_waiting(machines):
    n1, n2, n3 = machines
    n2.join(n1)
    n3.join(n2)
    n3.logged(f"n3 is refused by the node of --join, at {n2.peer}: n2 does not know the members")
    assert "waits to be added" not in n3.log


def test_a_node_that_was_added_at_a_wrong_address_logs_the_cause(machines):
    n1, n2, _ = machines
    begin_alone(n1)
    with n1.client() as kv:
        kv.add_members({"n2": str(free_addresses(1)[0])})
    n2.join(n1)
    n2.logged(
        "n2 can connect to some members (n1), but they do not connect back: either they have a "
        "wrong address for n2, or",
        "`kvraft member list`",
    )


def test_wrong_requests_are_refused_at_every_node(machines):
    machines.start()
    n1, free = machines["n1"], str(free_addresses(1)[0])
    for machine in machines:
        with machine.client() as kv:
            until_addresses_recorded(kv)
            until(lambda: all(it.endpoint for it in kv.members()))
    wrong = [
        ({"n1": free}, f"n1 is already a member, at {n1.peer}"),
        ({"n4": n1.peer}, "is already the address of n1"),
        ({"n4": n1.endpoint}, "is the client address of n1"),
        ({"n4": free, "n5": free}, "is already the address of n4"),
        ({"n4": "0.0.0.0:4380"}, "no node can be reached"),
        ({"n4": "nowhere"}, "expected HOST:PORT"),
        ({"n,4": free}, "printable ASCII"),
        (
            {f"m{port}": f"127.0.0.1:{port}" for port in range(1, 7)},
            "the cluster would have 9 members",
        ),
    ]
    for machine in machines:
        with machine.client() as kv:
            for addresses, told in wrong:
                with pytest.raises(InvalidRequest, match=told):
                    kv.add_members(addresses)
            kv.add_members({"n4": free})
            kv.remove_member("n4")

    with machines.client() as kv:
        kv.transfer_leadership("n1")  # only the leader can, so the client must know it
        remove(kv, n1)
    with machines["n2"].client() as kv:
        with pytest.raises(InvalidRequest, match="leave n2 as the only voter"):
            kv.remove_member("n3")
        kv.remove_member("n3", allow_single=True)
        kv.put("k", "v")


@pytest.mark.tier("release")
def test_with_dial_no_other_address_is_tried(machines):
    machines.start()
    n1, n2 = machines.of("n1 n2")
    with n1.client() as kv:
        until_addresses_recorded(kv)
    nowhere = free_addresses(1)[0]
    n1.stop()
    n1.start("--dial", f"n2={nowhere}")

    with n1.client() as kv:
        until(lambda: f"cannot reach n2 at {nowhere}" in str(kv.status()[0].problems))
        assert status(kv).counters["dial_failures"] > 10
    assert f"n2 at {n2.peer}" not in n1.log.rpartition("data directory:")[2]
