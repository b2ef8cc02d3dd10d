"""The list of members: what operators' requests make of it, and how the state keeps it."""

import pytest

from kvraft.core.checks.members import successor, with_addresses, with_learners, without
from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import EMPTY_SLOT, Configure, Member, Peer, Reason
from kvraft.core.format.encoding import version_of
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.limits import RequestLimits
from kvraft.core.snapshot import restored
from tests.support.core.states import (
    MEMBERS,
    apply,
    at_first_version,
    digest,
    encoding,
    loaded,
)

THREE = Configure(4, tuple(Peer(f"n{number}", f"h:{number}") for number in (1, 2, 3)))
LEARNER = Peer("n0", "h:0", is_learner=True)


def test_addresses_are_set_only_for_the_named_members():
    changed = with_addresses(THREE, {"n2": "other:2", "n9": "h:9"})

    assert changed == Configure(4, (THREE.peers[0], Peer("n2", "other:2"), THREE.peers[2]))


def test_new_members_are_learners_and_adding_them_again_changes_nothing():
    four = with_learners(THREE, {"n0": "h:0", "n1": "h:1"})

    assert four == Configure(5, (LEARNER, *THREE.peers))
    assert with_learners(four, {"n0": "h:0"}) is four


@pytest.mark.parametrize(
    ("addresses", "told"),
    [
        ({"n1": "h:9"}, "n1 is already a member, at h:1"),
        ({"n4": "h:1"}, "h:1 is already the address of n1"),
        ({"n4": "h:4", "n5": "h:4"}, "h:4 is already the address of n4"),
        ({name: f"{name}:1" for name in "abcdef"}, "the cluster would have 9 members"),
    ],
)
def test_a_wrong_addition_is_refused(addresses, told):
    assert told in with_learners(THREE, addresses).message


def test_a_single_voter_is_left_only_on_request():
    two = without(THREE, "n3", allow_single=False)
    one = without(two, "n2", allow_single=True)
    beside_a_learner = successor(one, (*one.peers, LEARNER))

    assert "leave n1 as the only voter" in without(two, "n2", allow_single=False).message
    assert without(beside_a_learner, "n0", allow_single=False).peers == one.peers
    assert "the only voter" in without(beside_a_learner, "n1", allow_single=True).message
    assert without(two, "n3", allow_single=False).reason is Reason.MEMBER_UNKNOWN


@pytest.mark.parametrize(
    "wrong",
    [
        Configure(0, THREE.peers),
        Configure(1, THREE.peers[::-1]),
        Configure(1, (LEARNER,)),
        Configure(1, (Peer("n1", "h" * 256),)),
        Configure(1, (Peer("n1", since=-1),)),
        Configure(1, tuple(map(Peer, "abcdefghi"))),
    ],
)
def test_an_invalid_configuration_fails_validation(wrong):
    assert validate(THREE, RequestLimits()) is None
    assert validate(wrong, RequestLimits()) is not None


def test_rows_follow_the_list_and_both_are_in_a_snapshot_but_in_no_restored_one():
    machine = at_first_version()
    assert machine.store.configuration == Configure(0, tuple(Peer(each.name) for each in MEMBERS))
    changed = Configure(1, (LEARNER, *THREE.peers[:2]))

    apply(machine, changed)

    assert version_of(changed) == 4
    assert [*machine.store.members.values()] == [Member("n0", EMPTY_SLOT), *MEMBERS[:2]]
    again = loaded(encoding(machine))
    assert (again.store.configuration, digest(again)) == (changed, digest(machine))
    with pytest.raises(CodecError, match="differs from the members"):
        loaded(encoding(machine).replace(b"\x02n0\x03h:0", b"\x02n9\x03h:0"))
    assert restored(machine).store.configuration.peers == ()
