"""What only a leader has is created on election and dropped on stepping down."""

from dataclasses import replace

from kvraft.consensus.interface import Role
from kvraft.core.format.commands import Entry, Member, MemberDisk, Reason, Upgrade
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.versions import NEWEST_VERSION


def disks_proposed(rig) -> list[Member]:
    rig.tick()
    commands = [command for entry in rig.consensus.entries() for command in entry.commands]
    return [each.member for each in commands if isinstance(each, MemberDisk)]


def test_a_former_leader_ignores_requests_for_new_disks(rig):
    rig.replica.on_following("n2", 2, "deposed")
    rig.replica.on_join_request("n3", 77, 1)
    rig.replica.on_new_disks({"n3": 78})

    assert rig.replica.idle


def test_a_new_term_does_not_remember_the_join_requests_of_the_last(rig):
    rig.replica.on_join_request("n3", 77, 1)
    rig.replica.on_following("n2", 2, "deposed")
    rig.replica.on_leading(3)
    rig.replica.on_join_request("n3", 77, 1)

    assert disks_proposed(rig) == [Member("n3", 77, 1)]


def test_members_are_not_changed_before_the_first_entry_of_the_term(follower):
    rows = tuple(MemberDisk(Member(f"n{n}", n, NEWEST_VERSION)) for n in (1, 2, 3))
    for commands in (rows, (Upgrade(NEWEST_VERSION),), ()):  # it counts from the next entry
        index = follower.replica.store.index + 1
        follower.replica.apply(index, encode_entry(Entry(None, commands)))
    present = follower.replica.store.configuration
    peers = tuple(replace(peer, address=f"{peer.name}:1") for peer in present.peers)
    follower.consensus.role = Role.LEADER
    (denied,) = follower.submit(replace(present, generation=present.generation + 1, peers=peers))

    assert denied.reason is Reason.OVERLOAD


def test_the_leader_term_ignores_a_term_without_a_leader(rig):
    rig.replica.on_following("n2", 5, "n2 leads")
    rig.replica.on_following(None, 6, "heard no leader")
    assert rig.replica.leader_term == 5
    rig.replica.on_leading(7)
    assert rig.replica.leader_term == 7
