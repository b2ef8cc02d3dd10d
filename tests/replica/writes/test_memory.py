"""The smallest member's memory decides whether the state may grow."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Delete,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Limit,
    Outcome,
    Put,
    Reason,
    SetLimits,
)
from kvraft.core.format.limits import Amounts, ApplyLimits
from kvraft.replica.limits import LOG_TAIL_BYTES, ReplicaLimits, limits_within, log_tail_bytes
from kvraft.replica.writes import space
from kvraft.replica.writes.space import history_bytes

MIB = 1 << 20
HISTORY = ApplyLimits().history_bytes


def tell(rig, **mebibytes: int) -> None:
    """Let members say what they may use. 0 stands for an unknown limit."""
    for name, limit in mebibytes.items():
        rig.consensus.known[name] = replace(rig.consensus.hello(name), memory_limit=limit * MIB)
    rig.replica.space.memory.update(rig.replica.reports.memory_limits())


def put(rig, number: int, size: int) -> Reason | None:
    outcome = rig.submit(Put(b"%d" % number, bytes(size)))
    rig.tick()
    rig.consensus.commit()
    return getattr(outcome[0], "reason", None)


def test_the_smallest_member_decides_and_is_named(rig):
    tell(rig, n1=4000, n2=100, n3=0)
    denied = rig.submit(Put(b"k", b"v"))[0]

    assert (denied.reason, denied.outcome) == (Reason.NO_SPACE, Outcome.NOT_APPLIED)
    assert "n2 may use 100 MiB" in denied.message
    assert denied.advice == "delete something, or give n2 more memory"

    tell(rig, n2=400)
    assert put(rig, 1, 1) is None


def test_a_new_leader_knows_the_limits_at_once(rig):
    rig.replica.on_following("n2", 2, "")
    rig.consensus.known["n2"] = replace(rig.consensus.hello("n2"), memory_limit=100 * MIB)
    rig.replica.on_leading(3)

    assert rig.submit(Put(b"k", b"v"))[0].reason is Reason.NO_SPACE


def test_members_without_a_reported_limit_do_not_limit_the_state(rig):
    tell(rig, n1=0, n2=0, n3=0)

    assert put(rig, 1, 1) is None


def test_commands_that_free_memory_or_renew_leases_continue(rig):
    tell(rig, n2=100)

    assert rig.submit(LeaseGrant(1000))[0].reason is Reason.NO_SPACE
    for command in (Delete(b"k"), LeaseKeepAlive(1), LeaseRevoke(1)):
        assert rig.submit(command) == []


def test_leases_count_toward_memory(rig):
    memory, machine = rig.replica.space.memory, rig.replica.machine
    before = memory.needed_bytes(machine.store, 0)
    rig.submit(LeaseGrant(60_000))
    rig.tick()
    rig.consensus.commit()

    assert memory.needed_bytes(machine.store, 0) - before == 700


def test_a_full_store_accepts_only_a_reserve_of_locks_with_leases_of_their_own(rig, monkeypatch):
    monkeypatch.setattr(space, "RESERVED_LOCKS", 1)
    tell(rig, n2=100)
    first = Acquire(b"first", (b"a",), ttl_ms=60_000)
    outcome = rig.submit(first)
    rig.tick()
    rig.consensus.commit()

    assert outcome[0].result.fences
    assert rig.submit(Acquire(b"second", (b"b",), ttl_ms=60_000))[0].reason is Reason.NO_SPACE
    assert rig.submit(first) == [], "a retry needs no space"


@pytest.mark.parametrize(
    ("history", "refused"),
    [(256 * MIB, "n2 may use 300 MiB"), (64 * MIB, None), (16 * MIB, None), (1 << 41, None)],
)
def test_a_longer_history_without_room_is_refused(rig, history, refused):
    """Otherwise every write would be refused from then on."""
    tell(rig, n1=4000, n2=300)
    command = SetLimits((Limit("history_bytes", history),))
    denied = rig.replica.space.check(command, rig.replica.store)

    assert (denied is None) == (refused is None)
    if refused:
        assert (denied.reason, denied.outcome) == (Reason.NO_SPACE, Outcome.NOT_APPLIED)
        assert refused in denied.message
    assert put(rig, 1, 1) is None


def test_writes_continue_after_a_delete(rig):
    tell(rig, n3=200)
    count = 0
    while put(rig, count, MIB) is None:
        count += 1
        assert count < 100

    assert count > 20
    for number in range(3):
        rig.submit(Delete(b"%d" % number))
    rig.tick()
    rig.consensus.commit()
    assert put(rig, 0, MIB) is None


@pytest.mark.parametrize("size", [30, 250, 4_000])
def test_a_history_that_fills_with_overwrites_takes_no_room_from_the_state(size):
    """Otherwise values could not be overwritten in a full store, even after a delete."""
    empty = Amounts(10_000, 10_000 * size, 0, 0, 0, 0, 0, 0)
    events = HISTORY // (200 + size)
    full = empty._replace(events=events, history_bytes=HISTORY)

    reserved = history_bytes(empty, HISTORY)
    assert history_bytes(full, HISTORY) == reserved < 1.35 * HISTORY


def test_a_small_node_keeps_less_log_and_shorter_queues():
    usual, small = ReplicaLimits(), limits_within(200 * MIB)

    assert limits_within(0) == limits_within(8 << 30) == usual
    assert [limits_within(each * MIB).watches for each in (100, 2_048)] == [10_000, 131_072]
    assert small.queue_bytes < usual.queue_bytes
    assert small.watch_total_bytes < usual.watch_total_bytes
    assert log_tail_bytes(0) == log_tail_bytes(8 << 30) == LOG_TAIL_BYTES
    assert log_tail_bytes(200 * MIB) < 4 * MIB
