"""Released nodes run beside those of this version, and are replaced one at a time under load."""

from contextlib import nullcontext
from importlib.metadata import version

import pytest

from kvraft.consensus.interface import OLDEST_VERSION
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.replica.limits import ReplicaLimits
from kvraft_client import Client, InvalidRequest, NotApplied, UpgradePending, actions
from tests.harness.cluster import Cluster
from tests.harness.releases import BEFORE_SWITCH, LAST_RELEASE, SUPPORTED
from tests.harness.tiers import sampled
from tests.harness.waiting import LIMIT_S, be_patient, until
from tests.support.processes.traffic import Traffic
from tests.support.processes.upgrades import VERSIONS, in_use, install

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LARGE = b"v" * 1_000_000
SWITCHED_WITHIN_S = 30.0
"""After the last node has started. It takes two seconds; a busy machine may take longer."""


@pytest.fixture
def machines(tmp_path):
    """Three nodes of the previous cluster version, on their oldest Python."""
    named = {"KVRAFT_CLUSTER": "shop"}
    with Cluster(tmp_path, release="1.0", old_python=True, environment=named) as cluster:
        cluster.release = None  # new machines get this code
        yield cluster.start()


@pytest.mark.parametrize("turn", [0, 2], ids=["leader first", "leader last"])
@pytest.mark.tier("release")
def test_no_write_is_lost_while_a_cluster_is_upgraded(machines, turn):
    traffic = Traffic(machines.endpoints)
    leader = machines.leader()
    order = [machine for machine in machines if machine is not leader]
    order.insert(turn, leader)
    for machine in order[:2]:
        install(None, machine)
        assert in_use(machine) == OLDEST_VERSION
        with machine.client() as kv:
            hashes = kv.state_hash()
            assert (len(hashes.hashes), hashes.is_equal) == (3, True)
    install("1.0", order[0])  # it can go back until the switch
    install(None, order[0])
    machines.leader().kill()
    machines.start()
    install(None, order[2])
    until(lambda: {in_use(each) for each in order} == {NEWEST_VERSION}, SWITCHED_WITHIN_S)
    until(lambda: all((each.data / "cluster").exists() for each in order), SWITCHED_WITHIN_S)
    with order[0].client() as kv:
        assert next(each for each in kv.set_limits({"leases": 30_000}) if each.name == "leases")
        traffic.judge(kv)


@pytest.mark.tier("release")
def test_a_disk_replaced_during_an_upgrade_stays_replaced(machines):
    """The leader renews versions in the member table, and must not bring the old disk back."""
    with machines["n1"].client() as kv:
        kv.put("k", "v")
    for name in ("n1", "n2"):
        install(None, machines[name])
    lost = machines["n3"]
    lost.stop()
    lost.data.rename(lost.data.with_name("lost"))
    lost.release = None
    lost.start("--rejoin")
    lost.logged("rejoined")
    newest = {NEWEST_VERSION}
    until(lambda: {in_use(each) for each in machines} == newest, SWITCHED_WITHIN_S)
    with lost.client() as kv:
        assert kv.get("k").value == b"v"
        until(lambda: kv.status()[0].role in ("leader", "follower"))
        new = machines.add("n4")
        new.join(lost)
        kv.add_members({"n4": new.peer})
    with new.client() as kv:
        assert kv.get("k").value == b"v"


# -- Clusters that are mixed from their first start


@pytest.fixture
def mixed(tmp_path):
    """`mixed(release, names)` starts three nodes, of which these run the release."""

    def start(release: str, names: str) -> Cluster:
        for machine in cluster.of(names):
            machine.release = release
        return cluster.start()

    with Cluster(tmp_path) as cluster:
        yield start


def refuse_writes(kv: Client, mark: str, *, before_switch: bool) -> None:
    """Have writes refused by the state machine, which stores the texts of its refusals."""
    kv.put("text", "no number")
    for number, write in enumerate(
        (
            lambda **key: kv.update("text", actions.add(1), **key),
            lambda **key: kv.put("text", "v", when="value > 5", **key),
            lambda **key: kv.update("text", "value./n += 0.10", when="value./n != 0.10", **key),
            lambda **key: kv.put("leased", "v", lease=12_345, **key),
            lambda **key: kv.cas("text", "new", expect_value="other", **key),
        )
    ):
        for is_repeated in (False, True):
            with pytest.raises(NotApplied) as refused:
                write(idempotency_key=f"{mark} {number}")
            assert refused.value.replayed is is_repeated
    assert kv.update(mark, "value./n += 0.10").entry.value == b'{"n":0.1}'
    with pytest.raises((UpgradePending, InvalidRequest)) if before_switch else nullcontext():
        kv.update(mark, "value./n += 0.10000000000000001")


@pytest.mark.parametrize("release", sampled(SUPPORTED, "1.0", LAST_RELEASE))
def test_a_mixed_cluster_agrees_on_refused_writes_and_is_upgraded(mixed, release, monkeypatch):
    machines = mixed(release, "n2 n3")
    traffic = Traffic(machines.endpoints, pause_s=0.2)
    try:
        for machine in machines.of("n1 n2"):  # each version answers, and all three apply
            with machine.client() as kv, monkeypatch.context() as patch:
                be_patient(patch)  # the retry of a slow attempt would get a replayed refusal
                refuse_writes(kv, machine.name, before_switch=release in BEFORE_SWITCH)
                hashes = kv.state_hash()
                assert (len(hashes.hashes), hashes.is_equal) == (3, True)
        for machine in machines.of("n2 n3"):
            install(None, machine)
        newest = {NEWEST_VERSION}
        until(lambda: {in_use(each) for each in machines} == newest, SWITCHED_WITHIN_S)
    finally:
        traffic.end()
    with machines["n3"].client() as kv:
        traffic.judge(kv)


@pytest.mark.parametrize("old", BEFORE_SWITCH)
@pytest.mark.tier("release")
def test_a_held_upgrade_can_be_rolled_back_under_writes(mixed, old):
    machines, held = mixed(old, "n1 n2 n3"), VERSIONS[old]
    until(lambda: {in_use(each) for each in machines} == {held})
    endpoints = machines.endpoints
    traffic = Traffic(endpoints, pause_s=0.2)
    try:
        install(None, machines["n1"])
        with Client(endpoints, timeout=LIMIT_S) as kv:
            kv.transfer_leadership("n1")
            kv.hold_upgrade(hold=True)
            for release, names in ((None, "n2 n3"), (old, "n1 n2 n3"), (None, "n1 n2 n3")):
                for machine in machines.of(names):
                    install(release, machine)
                assert {in_use(each) for each in machines} == {held}
                assert kv.state_hash().is_equal
            kv.hold_upgrade(hold=False)
        newest = {NEWEST_VERSION}
        until(lambda: {in_use(each) for each in machines} == newest, SWITCHED_WITHIN_S)
    finally:
        traffic.end()
    with machines["n3"].client() as kv:
        traffic.judge(kv)


def take_snapshots(kv: Client) -> None:
    """Write until each node has replaced its log by a snapshot."""
    for _ in range(ReplicaLimits().snapshot_log_bytes // len(LARGE) + 1):
        kv.put("large", LARGE)
    until(lambda: all(each.snapshot_index for each in kv.status(timeout=LIMIT_S)))


def test_the_last_release_is_upgraded_and_rolled_back_completely_under_writes(mixed, tmp_path):
    """This holds only while this code has the cluster version of the last release."""
    machines, backup = mixed(LAST_RELEASE, "n1 n2 n3"), tmp_path / "backup"
    until(lambda: {in_use(each) for each in machines} == {NEWEST_VERSION})
    traffic = Traffic(machines.endpoints, pause_s=0.2)
    with Client(machines.endpoints, timeout=LIMIT_S) as kv:
        try:
            for release, number in (None, version("kvraft")), (LAST_RELEASE, f"{LAST_RELEASE}.0"):
                for machine in machines:
                    install(release, machine)
                    traffic.await_writes()
                    assert kv.state_hash().is_equal
                assert {each.version for each in kv.status(timeout=LIMIT_S)} == {number}
                if release is None:
                    take_snapshots(kv)
                    kv.snapshot(backup)
        finally:
            traffic.end()
        traffic.judge(kv)
    with Cluster(size=1, release=LAST_RELEASE) as restored:
        restored.start("--restore", str(backup))
        with restored.client() as kv:
            assert kv.get("large").value == LARGE
