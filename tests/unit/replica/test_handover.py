"""A leader with a nearly full disk hands over to a node with room."""

import pytest

from kvraft.replica.peer_messages import HasRoom, Report, encode

LEAST = 144
"""The free MiB that the leader of an empty store needs."""


def watch(rig, free_mib):
    rig.set_disk(free_mib)
    return rig.replica.handover.watch_disk()


@pytest.mark.parametrize(("free", "sent"), [(LEAST + 32, 1), (LEAST + 31, 0)])
def test_a_follower_with_room_says_so_to_the_leader(follower, free, sent):
    assert watch(follower, free) is None
    assert follower.consensus.sent == [("n2", encode(HasRoom()))] * sent
    assert follower.consensus.transfers == []


def test_a_leader_without_room_hands_over_to_who_has_some(rig):
    rig.replica.on_peer_message("n3", encode(HasRoom()))
    assert watch(rig, LEAST) is None, "it takes writes itself"
    rig.replica.on_peer_message("n3", encode(HasRoom()))
    assert watch(rig, LEAST - 1) == "n3"
    assert [to for to, _ in rig.consensus.transfers] == ["n3"]


def test_without_a_node_with_room_leadership_stays(rig):
    rig.replica.on_peer_message("n3", encode(HasRoom()))
    watch(rig, LEAST)
    assert watch(rig, 0) is None, "what it heard before its last look is old"
    assert rig.consensus.transfers == []


def test_a_node_that_lacks_entries_is_not_chosen_again_and_again(rig):
    rig.consensus.behind = "n2"
    for peer in ("n2", "n3"):
        rig.replica.on_peer_message(peer, encode(HasRoom()))
    assert watch(rig, 0) == "n3"
    rig.replica.on_peer_message("n2", encode(HasRoom()))
    assert watch(rig, 0) is None


def test_a_stopping_leader_prefers_a_node_with_room(rig):
    rig.replica.transfer_leadership(None, rig.deadline, [].append)
    rig.replica.on_peer_message("n3", encode(HasRoom()))
    for _ in range(2):
        rig.replica.transfer_leadership(None, rig.deadline, [].append)
        watch(rig, LEAST)
    rig.replica.transfer_leadership("n2", rig.deadline, [].append)
    watch(rig, LEAST)
    rig.replica.transfer_leadership(None, rig.deadline, [].append)

    assert [to for to, _ in rig.consensus.transfers] == [None, "n3", "n3", "n2", None]


def test_a_lagging_node_with_room_is_the_second_choice(rig):
    rig.consensus.behind = "n2"
    for peer in ("n2", "n3"):
        rig.replica.on_peer_message(peer, encode(HasRoom()))

    assert rig.replica.handover.successor() == "n3"
    rig.consensus.connected = False
    assert rig.replica.handover.successor() is None


def test_only_a_full_leader_hands_over_to_a_node_with_little_space(rig):
    rig.replica.on_peer_message("n2", encode(Report(free_disk_bytes=15 << 20)))
    rig.replica.on_peer_message("n3", encode(Report(free_disk_bytes=50 << 20)))

    assert (watch(rig, 16), watch(rig, 15)) == (None, "n3")
