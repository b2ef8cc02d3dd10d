"""The leader notes the versions of the members, and has the newest common one used."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import OLDEST_VERSION
from kvraft.core.checks.members import replacing, with_learners, without
from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Entry,
    Member,
    MemberDisk,
    Outcome,
    Put,
    Reason,
    Upgrade,
)
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.versions import HELD, NEWEST_VERSION, known_version
from kvraft.replica.cluster.leadership import MemberProposer
from kvraft.replica.cluster.reconfiguration import BUSY

DISKS = {"n1": 1, "n2": 2, "n3": 3}


@pytest.fixture
def rig(make_rig):
    """The leader of a cluster that has not left the oldest supported version yet."""
    rig = make_rig()
    rig.bootstrap(OLDEST_VERSION)
    rig.lead()
    return rig


def run(rig, **versions: int) -> None:
    """Let members say which version they know; who is not named runs the newest."""
    rig.consensus.known = {
        name: replace(
            rig.consensus.hello(name),
            disk_id=disk,
            command_version=versions.get(name, NEWEST_VERSION),
        )
        for name, disk in DISKS.items()
    }


def rows(rig) -> dict[str, int]:
    return {name: row.command_version for name, row in rig.replica.store.members.items()}


def hold(rig, *, held: bool) -> list:
    outcomes: list = []
    rig.replica.hold_upgrade(rig.deadline, outcomes.append, hold=held)
    return outcomes


def test_the_version_that_all_know_is_used_once_the_table_says_so(rig):
    run(rig)
    seen = rig.settle(MemberDisk | Upgrade)

    assert [type(each) for each in seen] == [MemberDisk] * 3 + [Upgrade]
    assert rig.replica.store.version == NEWEST_VERSION
    assert rig.consensus.members == (42, DISKS)
    assert rig.replica.status().upgrade_waits_for == []
    assert rig.settle(MemberDisk | Upgrade) == []


def test_one_older_node_keeps_the_older_version(rig):
    run(rig, n3=OLDEST_VERSION)
    seen = rig.settle(MemberDisk | Upgrade)

    assert [each.member.name for each in seen] == ["n1", "n2"]
    assert rig.replica.store.version == OLDEST_VERSION
    assert rig.replica.status().upgrade_waits_for == ["n3 runs a release before kvraft 2.0"]


def test_an_absent_node_may_return_with_an_older_version(rig):
    run(rig)
    rig.consensus.connected = False
    rig.settle(MemberDisk | Upgrade)

    assert rig.replica.store.version == OLDEST_VERSION


def test_a_node_that_went_back_is_noted(rig):
    run(rig, n3=OLDEST_VERSION)
    rig.settle(MemberDisk | Upgrade)
    run(rig, n2=OLDEST_VERSION, n3=OLDEST_VERSION)
    rig.settle(MemberDisk | Upgrade)

    assert rows(rig) == {"n1": NEWEST_VERSION, "n2": OLDEST_VERSION, "n3": OLDEST_VERSION}


def test_a_row_keeps_the_disk_of_the_table(rig):
    """A process with another disk, a copy or an old one, changes nothing."""
    run(rig)
    rig.consensus.known["n3"] = replace(rig.consensus.known["n3"], disk_id=99)
    rig.settle(MemberDisk | Upgrade)

    assert rig.consensus.members == (42, DISKS)
    assert rows(rig)["n3"] == OLDEST_VERSION


def test_a_held_upgrade_waits_until_it_is_let_go(rig):
    run(rig)
    outcomes = hold(rig, held=True)
    rig.settle(MemberDisk | Upgrade)

    assert outcomes == [None]
    assert rig.replica.store.version == OLDEST_VERSION
    assert set(rows(rig).values()) == {NEWEST_VERSION | HELD}
    assert rig.replica.status().upgrade_waits_for == [
        "the upgrade is on hold (resume it with `kvraft upgrade go`)"
    ]

    rig.replica.on_following("n2", 2, "heard n2")
    rig.lead()
    rig.settle(MemberDisk | Upgrade)
    assert rig.replica.store.version == OLDEST_VERSION, "the table says it to the next leader"

    outcomes = hold(rig, held=False)
    rig.settle(MemberDisk | Upgrade)
    assert outcomes == [None]
    assert rig.replica.store.version == NEWEST_VERSION


def test_a_version_in_use_cannot_be_held_back(rig):
    run(rig)
    rig.settle(MemberDisk | Upgrade)
    (denied,) = hold(rig, held=True)

    assert (denied.reason, denied.outcome) == (Reason.INVALID, Outcome.NOT_APPLIED)
    assert rig.settle(MemberDisk | Upgrade) == []


def test_an_unknown_result_of_a_hold_is_reported(rig):
    run(rig)
    waiting = hold(rig, held=True)
    rig.tick()
    rig.tick(6.0)
    assert [denied.outcome for denied in waiting] == [Outcome.UNKNOWN]

    waiting = hold(rig, held=True)
    rig.replica.on_following("n2", 2, "heard n2")
    assert [denied.reason for denied in waiting] == [Reason.UNKNOWN_RESULT]


def test_a_follower_names_the_leader_that_can_hold_it(follower):
    run(follower)
    (denied,) = hold(follower, held=True)
    assert (denied.reason, denied.leader) == (Reason.NOT_LEADER, "n2")

    follower.replica.on_following(None, 2, "n2 is silent")
    (denied,) = hold(follower, held=True)
    assert denied.reason == Reason.NO_QUORUM, "there is nobody to ask"


def test_the_table_counts_before_the_nodes_are_asked(rig):
    """A new leader has heard nobody yet."""
    run(rig)
    rig.consensus.known = {"n1": rig.consensus.known["n1"]}
    rig.settle(MemberDisk | Upgrade)

    assert {
        name: known_version(row.command_version) for name, row in rig.replica.store.members.items()
    } == {
        "n1": NEWEST_VERSION,
        "n2": OLDEST_VERSION,
        "n3": OLDEST_VERSION,
    }


@pytest.mark.parametrize("joins", [True, False])
def test_no_row_is_written_while_a_disk_joins(rig, joins, monkeypatch):
    monkeypatch.setattr(MemberProposer, "is_joining", property(lambda _: joins))
    run(rig)

    assert bool(rig.settle(MemberDisk | Upgrade)) is not joins


def test_a_hold_that_comes_too_late_has_no_effect(rig):
    """The upgrade is already being committed."""
    run(rig)
    while not any(
        isinstance(each, Upgrade) for entry in rig.consensus.entries() for each in entry.commands
    ):
        rig.consensus.commit()
        rig.tick(1.0)
    outcomes = hold(rig, held=True)
    assert outcomes == []
    rig.settle(MemberDisk | Upgrade)
    assert [denied.outcome for denied in outcomes] == [Outcome.NOT_APPLIED]
    assert set(rows(rig).values()) == {NEWEST_VERSION}


def test_a_hold_overtaken_by_its_release_does_not_report_success(rig):
    run(rig)
    first = hold(rig, held=True)
    second = hold(rig, held=False)
    rig.settle(MemberDisk | Upgrade)
    assert [denied.outcome for denied in first] == [Outcome.UNKNOWN]
    assert second == [None]
    assert rig.replica.store.version == NEWEST_VERSION


def test_absent_nodes_are_named(rig):
    run(rig)
    del rig.consensus.known["n3"]
    newer = Entry(
        None, tuple(MemberDisk(Member(name, disk, NEWEST_VERSION)) for name, disk in DISKS.items())
    )
    rig.consensus.applied_index += 1
    rig.replica.apply(rig.consensus.applied_index, encode_entry(newer))
    rig.settle(MemberDisk | Upgrade)
    assert rig.replica.status().upgrade_waits_for == ["n3 is not connected"]


# -- Below the oldest supported version


@pytest.fixture
def replayed(make_rig):
    """A leader that has replayed the log of release 0.8, whose upgrade is on hold."""
    rig = make_rig()
    rig.bootstrap(OLDEST_VERSION - 1)
    held = (Member(name, disk, OLDEST_VERSION | HELD) for name, disk in DISKS.items())
    rig.consensus.applied_index += 1
    entry = Entry(None, tuple(map(MemberDisk, held)))
    rig.replica.apply(rig.consensus.applied_index, encode_entry(entry))
    rig.lead()
    run(rig)
    return rig


def test_old_data_is_served_only_after_an_upgrade_that_waits_for_nothing(replayed):
    del replayed.consensus.known["n3"]
    refusals = replayed.submit(Put(b"k", b"v")) + hold(replayed, held=True)
    replayed.replica.read_barrier(replayed.deadline, refusals.append)
    assert [(it.reason, it.outcome) for it in refusals] == [
        (Reason.NO_QUORUM, Outcome.NOT_APPLIED)
    ] * 3

    assert replayed.settle(Upgrade) == [Upgrade(NEWEST_VERSION, ("n3",))]
    assert replayed.submit(Put(b"k", b"v")) == []


def test_a_leader_that_has_lost_its_connections_does_not_leave_the_majority_behind(replayed):
    run(replayed, n2=OLDEST_VERSION, n3=OLDEST_VERSION)
    replayed.consensus.connected = False
    assert replayed.settle(Upgrade) == []

    replayed.consensus.connected = True
    assert replayed.settle(Upgrade) == [Upgrade(OLDEST_VERSION)]


# -- Upgrades without an absent voter


def remove(rig, name: str) -> list:
    return rig.submit(without(rig.replica.store.configuration, name, allow_single=False))


def test_the_leader_accepts_no_change_before_the_addresses_are_recorded(rig):
    run(rig)
    rig.settle(MemberDisk | Upgrade)
    present = rig.replica.store.configuration

    assert rig.submit(with_learners(present, {"n4": "h:2"})) == [BUSY]
    assert rig.submit(replacing(present, "n2", "n2", "h:2")) == [BUSY]
    assert remove(rig, "n3") == [BUSY]


@pytest.mark.parametrize("is_held", [False, True])
def test_only_a_hold_delays_the_upgrade_without_a_member_that_never_joined(rig, is_held):
    run(rig)
    del rig.consensus.known["n3"]
    empty = Entry(None, (MemberDisk(Member("n3", EMPTY_SLOT)),))
    rig.consensus.applied_index += 1
    rig.replica.apply(rig.consensus.applied_index, encode_entry(empty))
    hold(rig, held=is_held)

    assert rig.settle(Upgrade) == ([] if is_held else [Upgrade(NEWEST_VERSION, ("n3",))])


@pytest.mark.parametrize("has_quorum", [True, False])
def test_a_node_without_a_cluster_names_the_bootstrap_instead_of_an_upgrade(
    rig, monkeypatch, has_quorum
):
    empty = type(rig)()
    monkeypatch.setattr(empty.consensus, "quorum_reachable", lambda: has_quorum)
    (ordinary,) = empty.submit(Put(b"k", b"v"))

    assert empty.submit(SetAccess(Mode.ON)) == [ordinary]
    assert (ordinary.reason, ordinary.outcome) == (Reason.NO_QUORUM, Outcome.NOT_APPLIED)
    assert "`kvraft bootstrap`" in ordinary.advice
