"""The rule for serving local state, the confirmation of the mode, and announced expiries."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import ServingFloor
from kvraft.core.format.access_commands import Mode
from kvraft.core.machine import StateMachine
from kvraft.core.tables.access import Access, Credential, CredentialKind, User
from kvraft.replica.access.serving import Serving
from kvraft.replica.access.token_warnings import Expiries
from tests.support.core.states import alter

DAY = 86_400_000


class Node:
    """A state and a stored floor."""

    def __init__(self, floor, index=5, mode=Mode.OFF, *, requires_access=False):
        self.serving_floor, self.machine = floor, StateMachine()
        alter(self.machine, index=index)
        self.machine.store.access.mode = mode
        self.serving = Serving(self, self.machine.store, requires_access=requires_access)

    def raise_floor(self, index, *, is_caught_up, is_closed):
        self.serving_floor = ServingFloor(is_caught_up, is_closed, index)


@pytest.mark.parametrize(
    ("floor", "has_caught_up", "mode"),
    [
        (ServingFloor(), False, Mode.OFF),
        (ServingFloor(True, False, 5), True, Mode.OFF),
        (ServingFloor(True, False, 6), False, Mode.OFF),
        (ServingFloor(True, True, 4), True, Mode.OFF),
        (ServingFloor(True, True, 6), False, Mode.ON),
        (ServingFloor(False, True, 6), False, Mode.ON),
    ],
)
def test_a_restarted_node_serves_only_from_its_floor(floor, has_caught_up, mode):
    serving = Node(floor).serving

    assert (serving.has_caught_up, serving.mode, serving.is_current) == (has_caught_up, mode, False)


def test_only_the_first_catch_up_is_written():
    node = Node(ServingFloor())
    node.serving.on_barrier()
    restarted = Node(node.serving_floor, index=9)
    restarted.serving.on_barrier()

    assert node.serving_floor == restarted.serving_floor == ServingFloor(True, False, 5)
    assert restarted.serving.is_current


def test_a_replayed_switch_neither_lowers_the_floor_nor_counts_as_catching_up():
    replaying, new = (
        Node(ServingFloor(True, True, 9), mode=Mode.ON),
        Node(ServingFloor(), 5, Mode.ON),
    )
    replaying.serving.on_closed()
    new.serving.on_closed()

    assert replaying.serving_floor == ServingFloor(True, True, 9)
    assert new.serving_floor == ServingFloor(False, True, 5)


@pytest.mark.parametrize("mode", Mode)
def test_a_node_that_requires_access_control_is_locked_until_the_mode_is_on(mode):
    serving = Node(ServingFloor(True), mode=mode, requires_access=True).serving

    assert (serving.mode, serving.is_locked) == (Mode.ON, mode is not Mode.ON)


def test_a_node_starts_one_read_barrier_of_its_own(follower):
    follower.replica.serving.is_current = False
    for _ in range(3):
        follower.tick()
    (done,) = follower.consensus.barriers
    done(None)
    follower.tick()
    follower.tick()

    assert (follower.replica.serving.is_current, len(follower.consensus.barriers)) == (True, 1)


def user(name, *lives, role="app"):
    """Return a user with a token for each (label, creation day, expiry day)."""
    tokens = (
        Credential(hash((name, n)), CredentialKind.TOKEN, label, f"{name}{n}".encode(), b"")
        for n, (label, _, _) in enumerate(lives)
    )
    dated = (
        replace(token, created_unix_ms=created * DAY, expires_unix_ms=expires * DAY)
        for token, (_, created, expires) in zip(tokens, lives, strict=True)
    )
    return User(name, hash(name), roles=(role,), credentials=tuple(dated))


def warned(day, *users, mode=Mode.ON):
    access = Access(mode)
    for each in users:
        access.put_user(each)
    return [each.code.name for each in Expiries(access).problems(int(day * DAY))]


@pytest.mark.parametrize(
    ("lives", "day", "is_warned"),
    [
        ([("", 10, 100)], 85, False),
        ([("", 10, 100)], 86, True),
        ([("", 10, 100)], 100, False),
        ([("", 10, 375)], 284, False),
        ([("", 10, 375)], 285, True),
        ([("", 10, 12)], 10.9, False),
        ([("", 10, 12)], 11, True),
        ([("", 10, 100), ("", 80, 170)], 90, False),
        ([("", 10, 100), ("", 80, 0)], 90, False),
        ([("", 10, 0), ("", 20, 100)], 90, True),
        ([("web", 10, 100), ("cron", 80, 170)], 90, True),
    ],
)
def test_a_token_without_a_successor_is_announced(lives, day, is_warned):
    assert warned(day, user("app", *lives)) == ["TOKENS_EXPIRING"] * is_warned


def test_the_last_administrator_credential_is_announced_regardless_of_its_lifetime():
    alice = user("alice", ("", 10, 12), role="admin")
    bob = user("bob", ("", 1, 0), role="admin")

    assert warned(10, alice) == warned(10, alice, replace(bob, enabled=False)) == ["ADMIN_EXPIRING"]
    assert warned(12, alice) == ["ADMIN_EXPIRED"]
    assert warned(10, alice, bob) == warned(10, alice, mode=Mode.OFF) == []
