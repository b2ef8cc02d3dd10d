"""Members confirm that they enforce access control, and can keep it from being switched off."""

from dataclasses import replace

import pytest

from kvraft.core.format.access_commands import (
    RECOVERY,
    AddToken,
    AddUser,
    Mode,
    SetAccess,
    token_digest,
)
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    As,
    Configure,
    Entry,
    Member,
    MemberDisk,
    Peer,
    Reason,
    Upgrade,
)
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.versions import NEWEST_VERSION, SAFE_DRY_RUNS_SINCE
from kvraft.replica.access.credentials import Credential, Permit
from kvraft.replica.peer_messages import Enforcing, decode, encode
from kvraft.replica.streams.topics import Kind, WatchSpec


def apply(rig, *commands):
    rig.consensus.applied_index += 1
    rig.replica.apply(rig.consensus.applied_index, encode_entry(Entry(None, commands)))


def switch(rig, mode):
    apply(rig, As(RECOVERY, SetAccess(mode)))
    return rig.replica.store.index


def know(rig, **versions):
    for name, version in versions.items():
        rig.consensus.known[name] = replace(rig.consensus.hello(name), command_version=version)


def hear(rig, peer, index, *, is_required=False):
    rig.replica.on_peer_message(peer, encode(Enforcing(index, is_required)))


def codes(rig):
    return [each.code.name for each in rig.replica.problems()]


def prepare(rig, version):
    apply(rig, *(MemberDisk(Member(f"n{n}", n, version)) for n in (1, 2, 3)))
    apply(rig, Upgrade(version))
    admin = AddUser("alice", ("admin",)), AddToken("alice", token_digest(b"t"))
    apply(rig, *(As(RECOVERY, each) for each in admin))
    know(rig, n2=version, n3=version)
    return rig


@pytest.fixture
def leader(rig):
    """The leader of a cluster that has an administrator."""
    return prepare(rig, NEWEST_VERSION)


def test_a_node_confirms_the_switch_at_once(leader):
    know(leader)
    index = switch(leader, Mode.ON)

    assert leader.consensus.serving_floor[:3] == (True, True, index)
    sent = [(peer, decode(data)) for peer, data in leader.consensus.sent]
    assert sent == [(peer, Enforcing(index, is_required=False)) for peer in ("n2", "n3")]


def test_a_restarted_node_reports_its_setting_before_its_first_read_returns(follower):
    index = switch(prepare(follower, NEWEST_VERSION), Mode.ON)
    follower.replica.serving.is_current = False
    sent, seen = follower.consensus.sent, []
    follower.replica.read_barrier(follower.deadline, lambda _denied: seen.extend(sent))
    follower.tick()
    sent.clear()

    follower.consensus.barriers[0](None)

    assert ("n2", encode(Enforcing(index, is_required=False))) in seen


def test_the_confirmation_of_an_earlier_switch_does_not_count(leader):
    first = switch(leader, Mode.ON)
    hear(leader, "n2", first)
    hear(leader, "n3", first)
    assert (leader.replica.enforcement.unconfirmed_members(), codes(leader)) == ([], [])

    switch(leader, Mode.OFF)
    assert leader.replica.enforcement.unconfirmed_members() == []
    hear(leader, "n2", switch(leader, Mode.ON))

    assert (leader.replica.enforcement.unconfirmed_members(), codes(leader)) == (
        ["n3"],
        ["ACCESS_UNCONFIRMED"],
    )


def test_a_member_is_listed_until_its_removal_is_applied(leader):
    peers = tuple(map(Peer, ("n1", "n2", "n3")))
    apply(leader, Configure(1, peers))
    hear(leader, "n2", switch(leader, Mode.ON))

    leader.consensus.peers = ("n2",)  # the removal is in the log
    assert leader.replica.enforcement.unconfirmed_members() == ["n3"]

    apply(leader, Configure(2, peers[:2]))
    assert leader.replica.enforcement.unconfirmed_members() == []


def test_a_member_needs_to_confirm_only_once_it_has_joined(leader):
    apply(leader, MemberDisk(Member("n3", EMPTY_SLOT)))
    hear(leader, "n2", switch(leader, Mode.ON))
    assert (leader.replica.enforcement.unconfirmed_members(), codes(leader)) == ([], [])

    apply(leader, MemberDisk(Member("n3", 3, NEWEST_VERSION)))
    assert leader.replica.enforcement.unconfirmed_members() == ["n3"]


def test_the_leader_refuses_a_dry_run_that_an_older_cluster_version_would_apply(make_rig):
    rig = make_rig()
    rig.bootstrap(SAFE_DRY_RUNS_SINCE - 1)
    rig.lead()
    prepare(rig, SAFE_DRY_RUNS_SINCE - 1)
    dry_run = As(RECOVERY, SetAccess(Mode.DRY_RUN))
    assert rig.replica.enforcement.switch_refusal(Mode.DRY_RUN) is None
    switch(rig, Mode.ON)

    assert [each.reason for each in rig.submit(dry_run)] == [Reason.INVALID]
    assert rig.replica.enforcement.switch_refusal(Mode.OFF) is None


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.DRY_RUN])
def test_the_leader_keeps_the_mode_on_while_any_member_requires_it(leader, mode):
    index, command = switch(leader, Mode.ON), As(RECOVERY, SetAccess(mode))
    hear(leader, "n3", index, is_required=True)
    (denied,) = leader.submit(command)
    assert (denied.reason, denied.message.endswith("is set on n3")) == (Reason.INVALID, True)

    hear(leader, "n3", index)
    assert leader.submit(command) == []


def test_a_node_that_requires_the_mode_ends_its_watches_if_the_cluster_opens_anyway(leader):
    leader.replica.serving.requires_access = True
    switch(leader, Mode.ON)
    leader.tick()
    recovery = Permit(Credential(is_recovery=True))
    leader.replica.watches.open(WatchSpec(Kind.KEY, b"k"), None, 1_000, lambda: None, recovery)
    assert len(leader.replica.watches) == 1

    switch(leader, Mode.OFF)

    assert (len(leader.replica.watches), codes(leader)) == (0, ["ACCESS_REQUIRED"])
