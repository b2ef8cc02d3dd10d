"""The history's default size follows the storage quota and the members' memory."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import Entry, Limit, Put, Reason, SetLimits, Upgrade
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import StateLoader
from kvraft.replica.cluster.defaults import default_history_bytes
from kvraft.replica.limits import ReplicaLimits, snapshot_due_bytes
from tests.support.core.states import alter

MIB = 1 << 20


@pytest.fixture(autouse=True)
def _newest_members(rig) -> None:
    rig.consensus.known = {
        name: replace(rig.consensus.hello(name), disk_id=it.disk_id, command_version=NEWEST_VERSION)
        for name, it in rig.replica.store.members.items()
    }


def settle(rig) -> ApplyLimits:
    for _ in range(12):
        rig.tick(1.1)
        rig.consensus.commit()
    assert rig.replica.store.version >= 6
    return rig.replica.store.limits


def set_limit(rig, name: str, mebibytes: int) -> ApplyLimits:
    rig.submit(SetLimits((Limit(name, mebibytes * MIB),)))
    return settle(rig)


@pytest.mark.parametrize(
    ("quota", "memory", "history"),
    [(1, 0, 64), (512, 0, 64), (8_192, 0, 1_024), (8_192, 4_100, 256), (512, 256, 32)],
)
def test_the_default_is_a_share_of_the_quota_that_fits_into_memory(quota, memory, history):
    assert default_history_bytes(quota * MIB, memory * MIB) == history * MIB


def test_the_limit_follows_the_quota_until_an_operator_changes_it(rig):
    assert settle(rig).history_bytes == ApplyLimits().history_bytes
    assert set_limit(rig, "state_bytes", 2_048).history_bytes == 256 * MIB
    assert set_limit(rig, "history_bytes", 3_000).history_bytes == 3_000 * MIB
    limits = set_limit(rig, "state_bytes", 1_024)
    assert (limits.history_bytes, limits.default_history_bytes) == (3_000 * MIB, 128 * MIB)
    index = rig.replica.store.index
    assert (settle(rig), rig.replica.store.index) == (limits, index)


def test_the_default_gives_way_to_the_keys_and_returns_with_a_margin(rig, monkeypatch):
    settle(rig)
    rig.consensus.known["n2"] = replace(rig.consensus.known["n2"], memory_limit=4_096 * MIB)
    assert set_limit(rig, "state_bytes", 8_192).history_bytes == 256 * MIB
    for contents, history in (3_100, 128), (3_600, 32), (3_200, 32), (0, 256):
        monkeypatch.setattr(
            "kvraft.replica.writes.space.contents_bytes", lambda _, n=contents: n * MIB
        )
        assert settle(rig).history_bytes == history * MIB
        assert rig.submit(Put(b"k", b"v")) == []


@pytest.mark.parametrize("quota", [0, 9 << 30])
def test_a_snapshot_keeps_the_default(quota):
    limits = ApplyLimits(state_bytes=quota).with_defaults(128 * MIB)
    machine = StateMachine()
    alter(machine, limits=limits)
    loader = StateLoader()
    for block in machine.freeze().blocks():
        loader.feed(block)
    assert loader.finish().store.limits == limits


@pytest.mark.parametrize(("version", "reason"), [(5, Reason.INVALID), (6, None)])
def test_a_history_above_256_mib_needs_cluster_version_6(version, reason):
    machine = StateMachine()
    machine.apply_whole(1, Entry(0, (Upgrade(version),)))
    (result,) = machine.apply_whole(
        2, Entry(0, (SetLimits((Limit("history_bytes", 1 << 30),)),))
    ).results
    assert getattr(result, "reason", None) is reason


def test_a_long_history_makes_snapshots_rarer():
    limits = ReplicaLimits()
    assert snapshot_due_bytes(limits, MIB, 64 * MIB) == limits.snapshot_log_bytes
    assert snapshot_due_bytes(limits, MIB, 1_024 * MIB) == 256 * MIB
