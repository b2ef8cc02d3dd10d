"""The handshake decision, as a table: what A decides about a HELLO of B."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.peer_check import NO_EFFECT, Challenge, Effect, View, decide
from kvraft.problems import Code

DISKS = {"A": 1 << 32, "B": 2 << 32, "C": 3 << 32}
NEW_DISK = 9 << 32
A, B, C = (
    Hello(7, 0, name, disk_id, 1, 1, 1, 10, "", members_index=10, members=DISKS)
    for name, disk_id in DISKS.items()
)
VIEW = View(
    own=A,
    cluster_version=10,
    applied_index=50,
    own_disk_ids=(A.disk_id,),
    must_join=False,
    voters=frozenset(DISKS),
    members=frozenset(DISKS),
    disks=DISKS,
    hellos={"C": C},
    is_of_cluster=True,
    is_listed=True,
    listed_since=0,
    expected_disk=B.disk_id,
    has_expected_disk=True,
    moved_to="",
    history_differs=False,
    own_history_is_old=False,
    shows_history=True,
    sends_snapshot=False,
    distrust=None,
    previous=None,
    holder=None,
    displaces_holder=False,
    needs_rotation=True,
    is_displaced=False,
    challenge=Challenge.NONE,
    is_rotating=False,
    may_rotate=False,
)


def own(**changes):
    return {"own": replace(A, **changes)}


# Changes of the view.
UNLISTED = {"is_listed": False, "disks": {"A": A.disk_id}, "expected_disk": 0}
UNEXPECTED = {"has_expected_disk": False}
UNPROVEN = UNEXPECTED | {"sends_snapshot": True, "shows_history": False}
HELD = {"holder": B, "previous": B}
PENDING, EXPIRED, ANSWERED = (
    HELD | {"challenge": each}
    for each in (Challenge.PENDING, Challenge.EXPIRED, Challenge.ANSWERED)
)
MAY_ROTATE = {"may_rotate": True}
ROTATING = {"is_rotating": True, "previous": replace(B, next_disk_id=5)}
# Changes of the HELLO.
EMPTY = {"cluster_id": 0, "members_index": 0}
GUEST = {"is_configured": True, "members_index": 51}
TWO_MEMBERS = {"members": {"A": A.disk_id, "B": B.disk_id}}
OTHER_DISK = {"disk_id": NEW_DISK, "boot_id": 2}
NEWER_DISK = OTHER_DISK | {"members_index": 11}
OTHER_A = {"members": DISKS | {"A": NEW_DISK}}
RIVAL = {"boot_id": 2}

# Each row: changes of the view, changes of the HELLO, the refusal, and the effects if any.
NOT_RECORDED = {
    "other cluster name": (
        own(cluster_name="shop"),
        {"cluster_name": "bank", "name": "A"},
        Code.CLUSTER_NAME_MISMATCH,
    ),
    "own name": ({}, {"name": "A"}, Code.OWN_NAME),
    "removed": (UNLISTED, {}, Code.REMOVED),
    "removed, name added again": ({"disks": {}, "listed_since": 10}, {}, Code.REMOVED),
    "unlisted, other history": (UNLISTED | {"history_differs": True}, {}, Code.NOT_A_MEMBER),
    "unlisted, other cluster": (UNLISTED | {"is_of_cluster": False}, {}, Code.NOT_A_MEMBER),
    "unlisted, never registered": (UNLISTED, OTHER_DISK, Code.NOT_A_MEMBER),
    "unlisted, empty": (UNLISTED, EMPTY, Code.NOT_A_MEMBER),
    "guest, table not newer": (
        UNLISTED,
        GUEST | OTHER_DISK | {"members_index": 50},
        Code.NOT_A_MEMBER,
    ),
    "guest that does not list A": (UNLISTED, GUEST | {"members": {}}, Code.NOT_A_MEMBER),
    "unknown cluster lists A": (
        UNLISTED | {"is_of_cluster": False},
        GUEST,
        Code.NOT_A_MEMBER,
        Effect.RECORD_FOREIGN_CLAIM,
    ),
    "no members known": (
        UNLISTED | {"voters": frozenset()},
        EMPTY,
        Code.MEMBERS_UNKNOWN,
        Effect.DIAL_JOIN,
    ),
    "newer protocol": ({}, {"protocol_min": 2, "protocol_max": 2}, Code.PROTOCOL_MISMATCH),
    "older protocol": ({}, {"protocol_min": 0, "protocol_max": 0}, Code.PROTOCOL_MISMATCH),
    "older version": ({"cluster_version": 11}, {}, Code.VERSION_TOO_OLD),
    "before 0.9": ({"cluster_version": 9}, {"command_version": 9}, Code.VERSION_TOO_OLD),
    "--join before the log has addresses": (
        {},
        {"cluster_id": 0, "rejoining": True, "members": {"B": 0}},
        Code.JOIN_NEEDS_UPGRADE,
    ),
    "other --peers": ({}, TWO_MEMBERS, Code.MEMBERS_DIFFER),
    "other --peers, B may bootstrap": (
        own(is_configured=True),
        TWO_MEMBERS | EMPTY | OTHER_DISK,
        Code.MEMBERS_DIFFER,
    ),
    "other --peers, A may bootstrap": (
        own(cluster_id=0),
        TWO_MEMBERS | {"is_configured": True},
        Code.MEMBERS_DIFFER,
    ),
}
RECORDED = {
    "member": ({}, {}, None),
    "same cluster name": (own(cluster_name="shop"), {"cluster_name": "shop"}, None),
    "only A has a cluster name": (own(cluster_name="shop"), {}, None),
    "only B has a cluster name": ({}, {"cluster_name": "shop"}, None),
    "guest": (UNLISTED | UNEXPECTED, GUEST, None),
    "other members by the log": (own(is_configured=True), TWO_MEMBERS, None),
    "first release names no members": ({}, {"members": {}}, None),
    "other cluster ID": ({}, {"cluster_id": 8}, Code.CLUSTER_ID_MISMATCH),
    "other backup": (own(cluster_id=0, origin=5), EMPTY | {"origin": 6}, Code.BACKUP_MISMATCH),
    "same backup": (own(cluster_id=0, origin=5), EMPTY | {"origin": 5}, None),
    "restored too late": ({}, EMPTY | {"origin": 6}, Code.RESTORE_TOO_LATE),
    "other disk": (UNEXPECTED, OTHER_DISK, Code.DISK_MISMATCH),
    "other disk, rejoining": (UNEXPECTED, OTHER_DISK | {"rejoining": True}, None),
    "other disk, name has none": (UNEXPECTED | {"expected_disk": 0}, OTHER_DISK, None),
    "other disk, foreign": (UNEXPECTED, OTHER_DISK | EMPTY | OTHER_A, Code.FOREIGN_NODE),
    "other disk, holder answers": (UNEXPECTED | HELD, OTHER_DISK, Code.WRONG_ADDRESS),
    "copy with an old ID": (UNEXPECTED | HELD, RIVAL, Code.DISK_MISMATCH),
    "newer table": (UNEXPECTED, NEWER_DISK, None),
    "newer table, other A": (UNEXPECTED, NEWER_DISK | OTHER_A, Code.HISTORY_MISMATCH),
    "newer table, former A": (UNEXPECTED | {"must_join": True}, NEWER_DISK | OTHER_A, None),
    "newer table, other history": (
        UNEXPECTED | {"history_differs": True},
        NEWER_DISK,
        Code.HISTORY_MISMATCH,
    ),
    "newer table, A is an old copy": (
        UNEXPECTED | {"history_differs": True, "own_history_is_old": True},
        NEWER_DISK,
        None,
    ),
    "snapshot, history not shown": (UNPROVEN, NEWER_DISK, Code.HISTORY_MISMATCH),
    "snapshot, history shown": (UNPROVEN | {"shows_history": True}, NEWER_DISK, None),
    "snapshot, C lists the disk": (
        UNPROVEN | {"hellos": {"C": replace(C, members={"B": NEW_DISK})}},
        NEWER_DISK,
        None,
    ),
    "snapshot, an unknown C lists the disk": (
        UNPROVEN | {"hellos": {"C": replace(C, disk_id=4, members={"B": NEW_DISK})}},
        NEWER_DISK,
        Code.HISTORY_MISMATCH,
    ),
    "lost entries": ({"distrust": Code.LOST_ENTRIES.of(node="B", index=3)}, {}, Code.LOST_ENTRIES),
    "rival": (HELD, RIVAL, Code.NAME_CONTESTED, Effect.CHALLENGE_HOLDER),
    "rival, ping pending": (PENDING, RIVAL, Code.NAME_CONTESTED),
    "rival, ping expired": (EXPIRED, RIVAL, Code.NAME_CONTESTED, Effect.EVICT_HOLDER),
    "rival, no rotation possible": (ANSWERED, RIVAL, Code.DUPLICATE_PROCESS),
    "rival is a copy": (ANSWERED | MAY_ROTATE, RIVAL, Code.NAME_CONTESTED, Effect.ROTATE_IDS),
    "rival, no table": (ANSWERED | MAY_ROTATE | {"disks": {}}, RIVAL, Code.DUPLICATE_PROCESS),
    "rival, other disk": (ANSWERED | MAY_ROTATE, OTHER_DISK, Code.WRONG_ADDRESS),
    "rival displaces the holder": (HELD | {"displaces_holder": True}, RIVAL, None),
    "rival is superseded": (
        ANSWERED | MAY_ROTATE | {"needs_rotation": False},
        RIVAL,
        Code.DUPLICATE_PROCESS,
    ),
    "recorded disk has dialled": ({"is_displaced": True}, RIVAL, Code.WRONG_ADDRESS),
    "former address, empty": (
        UNEXPECTED | {"moved_to": "b:2"},
        OTHER_DISK | EMPTY | {"rejoining": True},
        Code.FORMER_ADDRESS,
    ),
    "former address, partly rejoined": (
        UNEXPECTED | {"moved_to": "b:2"},
        OTHER_DISK | {"rejoining": True},
        Code.FORMER_ADDRESS,
    ),
    "former address, with data": (
        UNEXPECTED | {"moved_to": "b:2"},
        OTHER_DISK | {"members_index": 1_000},
        None,
    ),
    "initial member that has never joined, at another address than the log has": (
        UNEXPECTED | {"moved_to": "b:2", "expected_disk": 0, "listed_since": 0},
        EMPTY,
        None,
    ),
    "former address of a member whose replacement has not joined": (
        UNEXPECTED | {"moved_to": "b:2", "expected_disk": 0, "listed_since": 5},
        EMPTY,
        Code.FORMER_ADDRESS,
    ),
    "former address, recorded disk": ({"moved_to": "b:2"}, EMPTY, None),
    "rotation, first process": (ROTATING | {"previous": None}, {}, Code.NAME_CONTESTED),
    "rotation, same process": (ROTATING, {}, None),
    "rotation, new process": (ROTATING, RIVAL, Code.NAME_CONTESTED),
    "rotation, announced ID": (ROTATING, RIVAL | {"next_disk_id": 5}, None),
    "rotation, other ID": (ROTATING, RIVAL | {"next_disk_id": 6}, Code.NAME_CONTESTED),
}


@pytest.mark.parametrize("name", NOT_RECORDED | RECORDED)
def test_decision(name):
    view, hello, code, *more = (NOT_RECORDED | RECORDED)[name]
    expected = Effect.RECORD_HELLO if name in RECORDED else NO_EFFECT

    refusal, effects = decide(replace(VIEW, **view), replace(B, **hello))

    assert (refusal and refusal.code, {*effects}) == (code, {*expected, *more})


def test_another_cluster_name_is_refused_with_both_names_and_the_remedies():
    view = replace(VIEW, **own(cluster_name="shop"))

    refusal, _ = decide(view, replace(B, cluster_name="staging"))

    assert refusal.fields == {"node": "B", "cluster": "staging", "peer_cluster": "shop"}
    assert "the same --cluster" in refusal.advice
    assert "--restore" in refusal.advice
