"""Commits are announced with the next append, or soon after."""

from collections import Counter
from itertools import pairwise
from unittest.mock import Mock

import pytest

from kvraft.consensus import messages
from kvraft.consensus.engine import APPLY_LAG, APPLY_PAUSE_S
from kvraft.consensus.messages import Append, AppendAck, Heartbeat
from kvraft.consensus.raft.replication import CommitNotices
from kvraft.consensus.settings import Timing
from kvraft_sim.cluster.node import POSTPONED, Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.scripting import ledger, process
from tests.support.consensus.engines import hear, status, write, write_at_once

pytestmark = pytest.mark.tier("slow")

TIMING = Timing(tick_ms=1)
SOON = TIMING.commit_notice_ms / 1000
DELAY = 0.0005
STEP = DELAY / 5


@pytest.fixture
def world():
    with World(settings=Settings(timing=TIMING, delay=(DELAY, DELAY))) as world:
        world.boot("A")
        yield world
        assert world.violations == []


def notices(heard):
    return [each for each in heard if isinstance(each[2], Heartbeat) and each[2].number == 0]


def soon(world, condition):
    """Let time pass until a condition is true; return how long it took."""
    begun = world.now
    while not condition():
        assert world.now - begun < 1.0
        world.run(STEP)
    return world.now - begun


def commit(world):
    """Write on the leader until it is committed there; return how long it took."""
    outcome = world.write("A")
    return soon(world, lambda: outcome.acknowledged)


def hear_busy(world):
    """Begin to listen right after a commit, so that the leader expects further writes."""
    commit(world)
    world.run(2 * DELAY)
    return hear(world)


def test_a_commit_after_a_quiet_time_is_announced_at_once(world):
    heard = hear(world)
    world.run(3 * SOON)
    commit(world)
    assert soon(world, world.converged) < SOON / 2
    assert [to for _, to, _ in notices(heard)] == ["B", "C"]


def test_a_commit_without_a_next_append_is_announced_within_the_pause(world):
    beats = hear(world)
    soon(world, lambda: beats)  # a heartbeat, so that the next one is far away
    heard = hear_busy(world)
    commit(world)
    assert soon(world, world.converged) < 2 * SOON
    assert [to for _, to, _ in notices(heard)] == ["B", "C"]


def test_the_next_append_announces_a_commit(world):
    heard = hear_busy(world)
    for _ in range(10):  # each takes less than the pause
        commit(world)
    assert not notices(heard)
    assert [message.commit for _, _, message in heard if isinstance(message, Append)]
    world.until(world.converged)


def test_the_pause_counts_from_the_last_commit(world):
    """Each of several slow commits is announced by the next append."""
    heard = hear_busy(world)
    for _ in range(20):
        commit(world)
        world.run(SOON * 0.5)
    assert not notices(heard)
    world.run(SOON)
    assert [to for _, to, _ in notices(heard)] == ["B", "C"]


def test_followers_without_appends_get_commit_notices_while_commits_continue(world):
    """The window of C is full, for its acks are lost; B goes on, a commit every three ms."""
    world.network.cut("C", "A", noticed=False)

    def write_on():
        world.write("A")
        world.run(0.003)

    while status(world, "A").commit_index - status(world, "C").last_index < 2:
        write_on()
    stored = status(world, "C").last_index
    for _ in range(4):
        write_on()
    assert status(world, "C").applied_index == stored == status(world, "C").last_index


def test_a_deposed_leader_announces_no_commit(world):
    """An announcement in the new term would claim that it leads it."""
    commit(world)
    world.transfer("A", "B")
    heard = hear(world)
    world.until(lambda: world["B"].leads)
    world.run(2 * SOON)
    term = world["B"].term
    assert not [each for each in notices(heard) if each[0] == "A" and each[2].term == term]


def test_reads_on_a_follower_do_not_wait_for_the_pause(world):
    """The round of heartbeats that confirms the leader tells it."""
    commit(world)  # only the first commit after a quiet time is announced at once
    commit(world)
    read = world.read("B")
    assert soon(world, lambda: read.done) < SOON * 0.6  # two round trips take less
    assert read.value == str(world.identity)


def test_a_follower_acknowledges_before_it_applies(monkeypatch):
    """Even if requests have it take a turn meanwhile."""
    with World(settings=Settings(delay=(DELAY, DELAY))) as world:
        world.boot("A")
        acknowledges_before_it_applies(world, monkeypatch)


def acknowledges_before_it_applies(world, monkeypatch):
    order, follower = [], ledger(world, "B")
    apply, send = follower.apply, world.network.send

    def applied(index, payload):
        order.append(index)
        return apply(index, payload)

    def sent(source, target, data, *, bulk):
        if source == "B" and isinstance(messages.decode(data), AppendAck):
            order.append("ack")
        return send(source, target, data, bulk=bulk)

    def woken(_, target, _message):
        if target == "B":
            world["B"].wake()

    commit(world)  # the leader announces the first commit after a quiet time at once
    soon(world, world.converged)
    world.network.streams.taps.append(woken)
    monkeypatch.setattr(follower, "apply", applied)
    monkeypatch.setattr(world.network, "send", sent)
    commit(world)
    last = world["A"].log.last_index
    commit(world)  # its append says that the first is committed
    world.until(world.converged)
    assert order == ["ack", "ack", last, last + 1]


def test_a_fast_disk_reports_within_the_same_call(world):
    for name in world.names:
        write_at_once(process(world, name))
    heard = hear(world)
    for _ in range(10):
        assert commit(world) == pytest.approx(2 * DELAY, abs=2 * STEP)  # a round trip
        assert soon(world, world.converged) < SOON + 4 * DELAY  # nothing else waits for a timer
    assert len([each for each in heard if isinstance(each[2], AppendAck)]) == 20
    world.lead("B")  # terms and votes are written so, too
    write(world, leader="B")


@pytest.mark.parametrize("waiter", ["read", "watch"])
def test_a_follower_applies_at_once_while_a_client_waits(monkeypatch, waiter):
    with World(settings=Settings(delay=(DELAY, DELAY), has_pauses=True)) as world:
        world.boot("A")
        follower, pauses = process(world, "B"), []
        write_at_once(follower)
        follower.ledger.has_waiters = waiter == "watch"
        apply, acknowledged = follower.ledger.apply, []

        def applied(index, payload):
            pauses.append(world.now - acknowledged[-1])
            return apply(index, payload)

        def sent(source, target, data, *, bulk, send=world.network.send):
            if source == "B" and isinstance(messages.decode(data), AppendAck):
                acknowledged.append(world.now)
            return send(source, target, data, bulk=bulk)

        monkeypatch.setattr(follower.ledger, "apply", applied)
        monkeypatch.setattr(world.network, "send", sent)
        for _ in range(20):
            if waiter == "read":
                world.read("B")
            commit(world)
        world.until(world.converged)

    pauses.sort()
    middle = pauses[len(pauses) // 2]
    assert middle == pytest.approx(0.0, abs=STEP)


def count_batches(monkeypatch, world, name):
    """Return a counter of the entries that a node applies at each point in time."""
    batches, apply = Counter(), ledger(world, name).apply

    def applied(index, payload):
        batches[world.now] += 1
        return apply(index, payload)

    monkeypatch.setattr(ledger(world, name), "apply", applied)
    return batches


def test_a_follower_with_waiters_applies_heavy_writes_in_batches(monkeypatch):
    with World(settings=Settings(delay=(STEP, STEP), has_pauses=True)) as world:
        world.boot("A")
        for name in world.names:
            write_at_once(process(world, name))
        batches = count_batches(monkeypatch, world, "B")
        for _ in range(100):
            commit(world)
        soon(world, world.converged)

    assert batches.total() == 100
    assert len(batches) <= 35


@pytest.mark.parametrize("tick_ms", [20, 90])
def test_a_follower_without_waiters_applies_a_stream_of_writes_in_batches(monkeypatch, tick_ms):
    settings = Settings(timing=Timing(tick_ms=tick_ms), delay=(DELAY, DELAY), has_pauses=True)
    with World(settings=settings) as world:
        world.boot("A")
        for name in world.names:
            write_at_once(process(world, name))
        ledger(world, "B").has_waiters = False
        batches = count_batches(monkeypatch, world, "B")
        for _ in range(100):
            commit(world)
        after_the_last = soon(world, world.converged)

    assert batches.total() == 100
    assert len(batches) <= 20
    assert max(batches.values()) <= APPLY_LAG + 2
    assert max(b - a for a, b in pairwise(batches)) <= tick_ms / 1000 + APPLY_PAUSE_S
    assert after_the_last < SOON + APPLY_PAUSE_S + 4 * DELAY


@pytest.fixture
def idle_world():
    """A cluster whose periodic ticks are too rare to send a commit notice in time."""
    settings = Settings(timing=Timing(tick_ms=90), delay=(DELAY, DELAY), has_pauses=True)
    with World(settings=settings) as world:
        world.boot("A")
        for name in world.names:
            write_at_once(process(world, name))
        world.run(3 * SOON)
        yield world
        assert world.violations == []


@pytest.mark.parametrize("writes", [2, 5, 6, 11, 30])
def test_steady_writes_postpone_the_timer_until_their_end(idle_world, writes):
    world = idle_world
    world.shared.counters[POSTPONED] = 0
    for _ in range(writes):
        commit(world)
    last = status(world, "A").commit_index
    assert soon(world, lambda: status(world, "B").commit_index == last) < SOON + 2 * DELAY
    assert world.shared.counters[POSTPONED] == writes - 2  # the first notice has no timer


@pytest.mark.parametrize("share", [0.0, 0.3, 0.5, 0.7])
def test_steady_writes_do_not_postpone_the_notice_of_a_follower_without_appends(idle_world, share):
    world = idle_world
    world.network.cut("C", "A", noticed=False)
    while status(world, "A").commit_index <= status(world, "C").last_index:
        commit(world)
    begun = world.now
    while status(world, "C").commit_index < status(world, "C").last_index:
        assert world.now - begun < 4 * SOON
        world.run(share * SOON)
        commit(world)


@pytest.mark.parametrize("share", [0.1, 0.5, 0.9])
def test_steady_commits_send_the_notices_although_no_tick_runs(share):
    """An acknowledgement commits outside `tick`, and each commit postpones the timer."""
    shared, replication = Mock(timing=Timing(), round_trip_s=0.0), Mock(sent_at=0.0)
    shared.journal.commit, shared.runtime.now.return_value = 0, 0.0
    notices, told = CommitNotices(shared, replication), [0]
    replication.send_commit = told.append
    for index in range(1, 100):
        shared.syncobj.commit, shared.runtime.now.return_value = index, index * share * SOON
        notices.schedule()
        assert (index - told[-1] - 1) * share * SOON < 4 * SOON
