"""The leader gives the cluster its name once every member says the same."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Failure
from kvraft.core.format.commands import NameCluster
from kvraft.core.format.versions import NEWEST_VERSION

DISKS = {"n1": 1, "n2": 2, "n3": 3}


def say(rig, *names: str, version: int = NEWEST_VERSION) -> None:
    """Let the members say these names in their HELLO."""
    rig.consensus.known = {
        member: replace(
            rig.consensus.hello(member), disk_id=disk, command_version=version, cluster_name=name
        )
        for (member, disk), name in zip(DISKS.items(), names, strict=True)
    }


def test_a_name_that_all_say_is_kept(rig):
    say(rig, "shop", "shop", "shop")
    assert rig.settle(NameCluster) == [NameCluster("shop")]
    assert (rig.replica.cluster_name, rig.consensus.cluster_name) == ("shop", "shop")
    say(rig, "bank", "bank", "bank")
    assert rig.settle(NameCluster) == []


@pytest.mark.parametrize("names", [("shop", "shop", ""), ("shop", "shop", "bank"), ("", "", "")])
def test_a_missing_or_another_name_decides_nothing(rig, names):
    say(rig, *names)
    assert rig.settle(NameCluster) == []
    assert rig.replica.store.cluster_name == ""


def test_the_name_waits_for_a_member_that_is_away(rig):
    say(rig, "shop", "shop", "shop")
    settled = rig.consensus.known.pop("n3")
    assert rig.settle(NameCluster) == []
    rig.consensus.known["n3"] = settled
    assert rig.settle(NameCluster) == [NameCluster("shop")]


def test_a_name_that_was_not_committed_is_proposed_again(rig):
    say(rig, "shop", "shop", "shop")
    while not any(NameCluster("shop") in entry.commands for entry in rig.consensus.entries()):
        rig.consensus.commit()
        rig.tick(1.0)
    rig.consensus.fail(Failure.LEADERSHIP_LOST)
    assert rig.settle(NameCluster) == [NameCluster("shop")]
