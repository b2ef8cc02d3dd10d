"""Overload at the leader: who may queue, by how long it would wait, and who always may."""

from dataclasses import dataclass, field
from itertools import cycle
from typing import Any

import pytest

from kvraft.core.format.commands import (
    Attach,
    Confirm,
    Delete,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    MemberDisk,
    Outcome,
    Put,
    Reason,
    Release,
    Request,
    SessionClose,
    SessionOpen,
)
from kvraft.core.format.results import Refused
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.peer_messages import Forward, ForwardReply, decode, encode

LIMITS = ReplicaLimits(batch_commands=64, queue_burst=512, command_ms=0.8)
"""A quarter of everything: it takes a quarter of the time."""
ENTRY_S = 0.05
CAPACITY = LIMITS.batch_commands / ENTRY_S
"""Puts a second of a cluster that needs `ENTRY_S` an entry."""
PUT = Put(b"k", b"v")
URGENT = (LeaseKeepAlive(9), Attach((1,)))
ENDING = (
    Confirm(b"a"),
    Release(b"a"),
    LeaseRevoke(9),
    SessionClose(3),
    Request(Release(b"b"), None, KeyRequestId(b"i")),
)


@dataclass
class Load:
    """What a rig makes of a load, where every entry takes so long."""

    rig: Any
    entry_s: float = ENTRY_S
    took_s: list[float] = field(default_factory=list)
    refused: list[RequestFailure] = field(default_factory=list)

    def submit(self, command=PUT, patience_s: float = 5.0, connection: str = "flood") -> None:
        begun = self.rig.runtime.time

        def done(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, RequestFailure):
                assert outcome.outcome is Outcome.NOT_APPLIED
                self.refused.append(outcome)
            else:
                self.took_s.append(self.rig.runtime.time - begun)

        self.rig.replica.submit(command, begun + patience_s, done, connection)

    def run(self, rate: float, seconds: float, patience_s: float = 5.0) -> None:
        """Offer `rate` puts a second, in steps of 10 ms."""
        step_s, owed, spent = 0.01, 0.0, 0.0
        for _ in range(round(seconds / step_s)):
            owed += rate * step_s
            while owed >= 1:
                owed -= 1
                self.submit(patience_s=patience_s)
            self.rig.tick(step_s)
            spent += step_s
            if spent >= self.entry_s - 1e-9 and self.rig.consensus.proposed:
                spent = 0.0
                self.rig.consensus.commit(1)
                self.rig.tick()

    def proposes(self, commands) -> list:
        """Submit them in one turn, and return them as they come."""
        proposed: list = []
        for command in commands:
            self.submit(command)
        for _ in range(len(commands)):
            self.rig.tick()
            for entry in self.rig.consensus.entries():
                proposed += entry.commands
            self.rig.consensus.commit()
        return proposed

    def reset(self) -> None:
        self.took_s.clear()
        self.refused.clear()


@pytest.fixture
def load(make_rig) -> Load:
    rig = make_rig(limits=LIMITS)
    rig.bootstrap()
    rig.lead()
    return Load(rig)


@pytest.mark.tier("slow")
@pytest.mark.parametrize("times", [2, 4, 10])
def test_overload_costs_no_throughput_and_bounds_the_wait(load, times):
    load.run(CAPACITY * times, seconds=1.5)  # a burst came before it stood for long
    load.reset()
    load.run(CAPACITY * times, seconds=2.0)

    assert len(load.took_s) == pytest.approx(CAPACITY * 2.0, rel=0.05)
    assert max(load.took_s) <= LIMITS.queue_wait_ms / 1000 + 3 * ENTRY_S
    assert len(load.refused) == pytest.approx(CAPACITY * 2.0 * (times - 1), rel=0.05)
    for denied in load.refused:
        assert denied.reason is Reason.OVERLOAD
        assert 200 <= denied.retry_after_ms <= 400


@pytest.mark.tier("slow")
def test_a_slower_cluster_queues_fewer_commands(load):
    load.run(CAPACITY * 2, seconds=1.0)
    load.entry_s = 4 * ENTRY_S
    load.run(CAPACITY * 2, seconds=4.0)
    load.reset()
    load.run(CAPACITY * 2, seconds=2.0)

    assert load.took_s
    assert max(load.took_s) <= LIMITS.queue_wait_ms / 1000 + 3 * load.entry_s


def test_nothing_is_refused_below_capacity(load):
    load.run(CAPACITY * 0.9, seconds=3.0)

    assert load.refused == []


def test_a_burst_is_not_congestion(load):
    for _ in range(2):
        for _ in range(LIMITS.queue_burst):
            load.submit()
        assert load.refused == []
        load.run(0, seconds=1.5)
        assert len(load.took_s) == LIMITS.queue_burst
        load.reset()
    for _ in range(LIMITS.queue_burst + 1):
        load.submit()
    assert len(load.refused) == 1
    assert load.rig.replica.admission.rejected["leader_wait"] == 1


def test_a_queue_that_lasts_is_congestion(load):
    for _ in range(LIMITS.queue_burst):
        load.submit()
    load.entry_s = 3 * ENTRY_S
    load.run(0, seconds=0.55)
    load.submit()

    assert [denied.reason for denied in load.refused] == [Reason.OVERLOAD]


def test_a_command_that_would_miss_its_deadline_is_refused_at_once(load):
    load.run(CAPACITY * 4, seconds=2.0)
    load.rig.consensus.commit(1)
    load.rig.tick()
    load.reset()
    load.submit(patience_s=0.1)
    assert [denied.reason for denied in load.refused] == [Reason.OVERLOAD]
    assert load.rig.replica.overload("flood") is None, "others have more time"
    load.submit(patience_s=1.0)
    assert len(load.refused) == 1


def test_one_stall_hardly_changes_the_measured_pace(load):
    load.run(CAPACITY * 2, seconds=1.0)
    congestion = load.rig.replica.admission.leader
    room = congestion.room
    load.rig.tick(3.0)
    load.rig.consensus.commit(1)
    load.rig.tick()

    assert room / 2 < congestion.room < room


def fill_queue(load: Load) -> None:
    """Fill the queue as far as new work may."""
    load.reset()
    while not load.refused:
        load.submit()
    load.reset()


@pytest.mark.parametrize("command", URGENT + ENDING, ids=lambda command: type(command).__name__)
def test_a_full_queue_accepts_renewals_and_releases(load, command):
    fill_queue(load)
    load.submit(command)
    assert load.refused == []
    for new in (
        PUT,
        Delete(b"k"),
        Request(PUT, None, KeyRequestId(b"i")),
        LeaseGrant(5_000),
        SessionOpen(),
    ):
        load.submit(new)
        assert load.refused.pop().reason is Reason.OVERLOAD


def test_renewals_go_first_and_releases_keep_their_order(load):
    grant = LeaseGrant(5_000, 9)
    commands = (grant, LeaseKeepAlive(9))
    assert load.proposes(commands) == list(commands), "a grant goes before its keepalive"
    commands = (PUT, *ENDING, *URGENT)
    assert load.proposes(commands) == [*URGENT, PUT, *ENDING]


def test_a_full_queue_accepts_a_member_disk(load):
    fill_queue(load)
    load.rig.replica.on_join_request("n3", 77, 1)
    load.rig.tick()
    (entry, *_) = load.rig.consensus.entries()
    assert type(entry.commands[0]) is MemberDisk


def test_renewals_are_bounded_too(make_rig):
    limits = ReplicaLimits(queue_commands=2, queue_spare_commands=3)
    rig = make_rig(limits=limits)
    rig.bootstrap()
    rig.lead()
    assert [rig.submit(PUT) for _ in range(2)] == [[], []]
    kept = [rig.submit(LeaseKeepAlive(each)) for each in range(1, 4)]
    assert kept == [[], [], []]
    (denied,) = rig.submit(LeaseKeepAlive(4))
    assert (denied.reason, denied.outcome) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)


def test_renewals_have_spare_bytes(make_rig):
    rig = make_rig(limits=ReplicaLimits(queue_bytes=1_000, queue_spare_bytes=100))
    rig.bootstrap()
    rig.lead()
    assert rig.submit(Put(b"k", b"v" * 850)) == []
    (denied,) = rig.submit(Put(b"k", b"v" * 100))
    assert denied.reason is Reason.OVERLOAD
    assert "20000 commands, 1000 bytes, and 300 ms" in denied.message
    assert rig.replica.admission.rejected["leader_full"] == 1
    assert rig.submit(LeaseKeepAlive(1)) == []
    assert rig.submit(LeaseKeepAlive(1)) == []
    assert rig.submit(LeaseKeepAlive(1))[0].reason is Reason.OVERLOAD


@pytest.mark.tier("slow")
def test_leases_survive_an_overload(load):
    outcomes: list = []
    load.rig.replica.submit(LeaseGrant(1_000), load.rig.deadline, outcomes.append)
    load.run(0, seconds=0.2)
    lease_id = outcomes.pop().result.lease_id
    for _ in range(10):
        load.run(CAPACITY * 4, seconds=0.5)
        load.rig.replica.submit(LeaseKeepAlive(lease_id), load.rig.deadline, outcomes.append)
    load.run(0, seconds=1.0)

    assert len(outcomes) == 10
    assert not [each for each in outcomes if isinstance(each.result, Refused)]


def test_a_full_queue_still_has_a_share_for_another_connection(load):
    fill_queue(load)
    load.reset()
    share = load.rig.replica.admission.leader.room // 3  # of two connections, and a free one
    for _ in range(share):
        load.submit(connection="calm")
    assert (load.refused, load.rig.replica.overload("calm")) == ([], None)
    load.submit(connection="calm")
    load.submit()
    assert [each.reason for each in load.refused] == [Reason.OVERLOAD] * 2


@pytest.mark.tier("slow")
@pytest.mark.parametrize("connections", [4, 100, 100_000])
def test_the_shares_of_many_connections_do_not_lengthen_the_wait(load, connections):
    names, submit = cycle(map(str, range(connections))), load.submit
    load.submit = lambda patience_s: submit(connection=next(names))
    load.run(CAPACITY * 4, seconds=1.5)
    load.reset()
    load.run(CAPACITY * 4, seconds=1.0)
    assert max(load.took_s) <= LIMITS.queue_wait_ms / 1000 + 4 * ENTRY_S


def test_the_clients_of_a_follower_have_their_own_shares(load):
    fill_queue(load)
    load.rig.replica.on_peer_message("n2", encode(Forward(1, 5_000, PUT, "calm")))
    assert not load.rig.consensus.sent


def test_forwarded_commands_are_treated_alike(load):
    fill_queue(load)
    consensus = load.rig.consensus
    for number, command in enumerate((PUT, *URGENT, *ENDING)):
        load.rig.replica.on_peer_message("n2", encode(Forward(number, 5_000, command, "flood")))
    ((peer, payload),) = consensus.sent
    reply = decode(payload)
    assert isinstance(reply, ForwardReply)
    assert (peer, reply.request_id, reply.outcome.reason) == ("n2", 0, Reason.OVERLOAD)


def test_a_follower_has_spare_room_for_renewals(make_rig):
    rig = make_rig(limits=ReplicaLimits(forwarded=1, queue_spare_commands=1))
    rig.bootstrap()
    rig.replica.on_following("n2", 1, "heard n2")
    assert rig.submit(PUT) == []
    assert rig.submit(PUT)[0].reason is Reason.OVERLOAD
    assert rig.submit(LeaseKeepAlive(1)) == []
    assert rig.submit(LeaseKeepAlive(1))[0].reason is Reason.OVERLOAD


def test_the_replica_is_overloaded_until_there_is_room(load):
    replica = load.rig.replica
    load.rig.tick()
    assert replica.overload("flood") is None
    for _ in range(LIMITS.queue_burst + 1):
        load.submit()
    assert replica.overload("flood") is load.refused[0]
    replica.tick()
    assert replica.overload("flood") is None, "an entry has made room"

    fill_queue(load)
    assert replica.overload("flood") is not None
    load.rig.consensus.reachable = False
    assert replica.overload("flood") is None, "there is a better reason to refuse"


def test_a_new_leader_queues_at_most_a_burst_before_its_own_entry(make_rig):
    rig = make_rig(limits=LIMITS)
    rig.bootstrap()
    rig.consensus.role = rig.consensus.role.LEADER
    load = Load(rig)
    fill_queue(load)
    assert len(rig.replica._batcher._queue) == LIMITS.queue_burst


def test_a_deposed_leader_forgets_its_queue(load):
    load.run(CAPACITY * 2, seconds=1.5)
    fill_queue(load)
    assert load.rig.replica.overload("flood") is not None
    load.rig.replica.on_following("n2", 2, "heard n2")
    assert {denied.reason for denied in load.refused} == {Reason.NOT_LEADER}
    assert load.rig.replica.overload("flood") is None
    load.rig.lead()
    load.reset()
    for _ in range(LIMITS.queue_burst):
        load.submit()
    assert load.refused == []
