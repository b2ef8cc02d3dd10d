"""Transfers, snapshots and hashes: each caller gets one answer in time."""

import pytest

from kvraft.consensus.interface import Failure, NotHandedOver
from kvraft.core.format.commands import HashMarker, Outcome, Reason
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.results import DeleteResult
from kvraft.core.frozen import FrozenState
from kvraft.core.machine import StateMachine
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer
from kvraft.replica.peer_messages import ForwardReply, HashReport, StillHashing, decode, encode
from tests.support.nodes.snapshot_source import Source

# -- leadership handed over


def test_a_transfer_that_never_ends_is_answered_at_its_deadline(rig):
    outcomes: list = []
    rig.replica.transfer_leadership("n2", rig.runtime.time + 0.5, outcomes.append)
    rig.tick(seconds=0.4)
    assert outcomes == []

    rig.tick(seconds=0.2)
    assert [(one.reason, one.outcome) for one in outcomes] == [(Reason.DEADLINE, Outcome.UNKNOWN)]

    rig.consensus.transfers[0][1](None)
    assert len(outcomes) == 1


def test_a_follower_asked_for_a_transfer_names_the_leader(rig):
    outcomes: list = []
    rig.replica.on_following("n3", 2, "test")
    rig.replica.transfer_leadership("n2", rig.deadline, outcomes.append)
    rig.consensus.transfers[0][1](NotHandedOver("n1 does not lead"))
    assert (outcomes[0].reason, outcomes[0].leader) == (Reason.NOT_LEADER, "n3")

    rig.replica.on_following(None, 2, "test")
    rig.replica.transfer_leadership("n2", rig.deadline, outcomes.append)
    rig.consensus.transfers[1][1](NotHandedOver("n1 does not lead"))
    told = "n1 does not lead, and no leader is known"
    assert (outcomes[1].reason, outcomes[1].message) == (Reason.NO_QUORUM, told)


def test_a_transfer_to_a_node_that_does_not_answer_has_a_reason_of_its_own(rig):
    outcomes: list = []
    rig.replica.transfer_leadership("n2", rig.deadline, outcomes.append)
    rig.consensus.transfers[0][1](NotHandedOver("n2 does not answer", silent=True))
    assert (outcomes[0].reason, outcomes[0].outcome) == (Reason.MEMBER_SILENT, Outcome.NOT_APPLIED)


def test_a_transfer_that_ended_is_not_watched_any_more(rig):
    outcomes: list = []
    rig.replica.transfer_leadership(None, rig.deadline, outcomes.append)
    rig.consensus.transfers[0][1](NotHandedOver("nobody is caught up"))
    rig.tick(seconds=6.0)

    assert [(one.outcome, one.message) for one in outcomes] == [
        (Outcome.NOT_APPLIED, "nobody is caught up")
    ]


# -- snapshots


def test_a_snapshot_that_is_not_durable_in_time_is_answered_at_its_deadline(rig):
    begun, asked = [], []
    rig.replica.take_snapshot(rig.deadline, begun.append)
    rig.tick()
    rig.replica.take_snapshot(rig.deadline, asked.append)
    rig.tick(seconds=6.0)

    for outcomes in (begun, asked):
        assert [(one.reason, one.outcome) for one in outcomes] == [
            (Reason.DEADLINE, Outcome.UNKNOWN)
        ]
    rig.consensus.sinks[0].committed()
    rig.tick()
    assert (len(begun), len(asked), len(rig.consensus.sinks)) == (1, 1, 1)


def test_a_snapshot_that_consensus_dropped_is_taken_again(rig):
    """`done` of a sink is also called if a newer snapshot is not CURRENT yet."""
    outcomes: list = []
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.tick()
    rig.consensus.sinks[0].dropped()
    assert outcomes == [], "nothing is CURRENT: a backup would be missing or old"
    assert rig.replica.counters()["snapshots"] == 0

    rig.tick()
    rig.consensus.sinks[1].committed()
    assert outcomes == [rig.consensus.applied_index]


def test_a_newer_snapshot_of_the_leader_serves_as_well(rig):
    outcomes: list = []
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.tick()
    rig.consensus.snapshot_index = 77
    rig.consensus.sinks[0].dropped()

    assert outcomes == [77], "the index of what is CURRENT"
    assert rig.replica.counters()["snapshots"] == 0


def test_an_expired_request_begins_no_snapshot(rig):
    rig.replica.take_snapshot(rig.runtime.time - 1, [].append)
    rig.replica.expire()
    rig.tick()

    assert rig.consensus.sinks == []


def test_an_expired_request_is_not_retried(rig):
    outcomes: list = []
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.tick()
    rig.tick(seconds=6.0)
    rig.consensus.sinks[0].dropped()
    rig.tick()

    assert (len(rig.consensus.sinks), len(outcomes)) == (1, 1)


def test_too_many_waiters_for_a_snapshot_are_an_overload(make_rig):
    rig = make_rig(limits=ReplicaLimits(snapshot_askers=1))
    rig.bootstrap()
    outcomes: list = []
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    assert [one.reason for one in outcomes] == [Reason.OVERLOAD]
    assert "(limit 1)" in outcomes[0].message

    rig.tick()
    rig.consensus.sinks[0].committed()
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    assert len(outcomes) == 2, "there is room again"


@pytest.mark.parametrize("why", ["no cluster", "stopping"])
def test_a_node_without_a_cluster_or_stopping_takes_no_snapshot(make_rig, why):
    rig = make_rig()
    if why == "stopping":
        rig.bootstrap()
        rig.replica.stop_accepting()
    outcomes: list = []
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.tick()

    reason = Reason.SHUTTING_DOWN if why == "stopping" else Reason.NO_QUORUM
    assert [(one.reason, one.outcome) for one in outcomes] == [(reason, Outcome.NOT_APPLIED)]
    assert rig.consensus.sinks == []


# -- hashes


def hash_outcomes(rig, seconds: float = 5.0) -> list:
    outcomes: list = []
    rig.replica.state_hash(rig.runtime.time + seconds, outcomes.append)
    return outcomes


def test_a_marker_refused_after_the_deadline_is_answered_once(rig):
    outcomes = hash_outcomes(rig, seconds=60.0)
    rig.tick()
    rig.tick(seconds=11.0)
    assert [(one.reason, one.outcome) for one in outcomes] == [(Reason.DEADLINE, Outcome.UNKNOWN)]

    rig.consensus.fail(Failure.LEADERSHIP_LOST)
    assert len(outcomes) == 1


@pytest.mark.parametrize("slow", ["n1", "n2"])
@pytest.mark.parametrize(("timeout_s", "answered_after_s"), [(600.0, 40), (25.0, 25)])
def test_the_wait_for_hashes_lasts_while_a_node_is_hashing(rig, slow, timeout_s, answered_after_s):
    rig.consensus.known |= {peer: rig.consensus.hello(peer) for peer in ("n2", "n3")}
    outcomes, began = hash_outcomes(rig, seconds=timeout_s), rig.runtime.time
    rig.tick()
    rig.consensus.commit()  # the node has no time for its own hash until the next `tick`
    while not outcomes:
        rig.runtime.time += 1.0
        if rig.runtime.time - began < 30.5 and slow == "n1":
            rig.replica.send_report(0)
        elif rig.runtime.time - began < 30.5:
            rig.replica.on_peer_message("n2", encode(StillHashing()))
        rig.replica.expire()

    assert rig.runtime.time - began == pytest.approx(answered_after_s, abs=1.01)
    told = [peer for peer, message in rig.consensus.sent if decode(message) == StillHashing()]
    assert set(told) == ({"n2", "n3"} if slow == "n1" else set())


def test_a_committed_marker_without_any_hash_returns_an_empty_list(follower):
    outcomes = hash_outcomes(follower)
    follower.tick()
    request_id = decode(follower.consensus.sent[-1][1]).request_id
    answer = Answer(DeleteResult(1), 5, 6)
    follower.replica.on_peer_message("n2", encode(ForwardReply(request_id, answer)))
    follower.tick(seconds=6.0)

    assert outcomes == [[]]


def test_a_node_with_too_many_views_says_so_and_is_missing(make_rig):
    rig = make_rig(limits=ReplicaLimits(hash_views=1))
    rig.bootstrap()
    rig.lead()
    machine = rig.replica.machine
    _, refused = outcomes = [[], []]
    for nonce in (1, 2):
        rig.runtime.random = lambda nonce=nonce: (nonce - 1) / (1 << 53)
        rig.replica.state_hash(rig.deadline, outcomes[nonce - 1].append)
    rig.tick()
    rig.consensus.commit()
    reports = [decode(payload) for _, payload in rig.consensus.sent]
    assert [(report.nonce, report.digest) for report in reports] == [(2, "")] * 2

    for name in ("n2", "n3"):
        report = HashReport(2, 5, machine.store.revision, "ab" * 32)
        rig.replica.on_peer_message(name, encode(report))
    assert [found.node for found in refused[0]] == ["n2", "n3"], "told at once, n1 is missing"


def test_hashes_in_progress_end_with_the_state_they_are_of(rig, make_rig):
    outcomes = hash_outcomes(rig)
    rig.tick()
    rig.consensus.commit()
    loading = rig.load(rig, 60)
    rig.replica.adopt(loading, 60)
    report = decode(rig.consensus.sent[-1][1])
    assert report.digest == ""
    for name in ("n2", "n3"):
        rig.replica.on_peer_message(name, encode(HashReport(report.nonce, 3, 1, "cd" * 32)))

    assert [found.node for found in outcomes[0]] == ["n2", "n3"]


def test_too_many_hashes_are_overload_and_propose_nothing(make_rig):
    rig = make_rig(limits=ReplicaLimits(hash_requests=1))
    rig.bootstrap()
    rig.lead()
    hash_outcomes(rig)
    refused = hash_outcomes(rig)
    rig.tick()

    assert refused[0].reason is Reason.OVERLOAD
    assert "(limit 1)" in refused[0].message
    assert [entry.commands for entry in rig.consensus.entries()] == [
        (HashMarker(int(0.25 * (1 << 53)) + 1),)
    ]


def test_only_a_complete_state_is_handed_out(rig):
    loading = rig.replica.begin_load(Source(b"", 60))
    with pytest.raises(CodecError, match="snapshot at index 60 is not loaded yet"):
        loading.machine()


def test_a_snapshot_continues_once_a_full_disk_has_room(rig):
    outcomes: list = []
    rig.consensus.backlog = 1 << 30
    rig.replica.take_snapshot(rig.deadline, outcomes.append)
    rig.tick()
    (sink,) = rig.consensus.sinks
    assert sink.blocks == []

    sink.backlog = 0
    rig.tick()
    assert sink.blocks
    rig.tick()
    assert len(rig.consensus.sinks) == 1, "one at a time, until it is durable"
    sink.committed()
    assert len(outcomes) == 1


def test_a_snapshot_in_progress_ends_with_the_state_it_is_of(rig):
    """It is dropped, and whoever asked gets one of the new state."""
    loading = rig.load(rig, 60)
    outcomes: list = []
    rig.runtime.step = 1.0
    rig.replica.take_snapshot(rig.runtime.time + 1000, outcomes.append)
    rig.tick()
    (first,) = rig.consensus.sinks
    assert first.committed is None

    rig.replica.adopt(loading, 60)
    assert first.aborted
    rig.runtime.step = 0.0
    rig.consensus.applied_index = 60
    while len(rig.consensus.sinks) < 2:
        rig.tick()
    _, second = rig.consensus.sinks
    rig.replica.adopt(loading, 60)
    assert not second.aborted, "what is only made durable now, is left to finish"
    second.committed()
    assert outcomes == [60]


def test_a_hash_takes_several_loop_iterations_and_lets_time_pass(rig):
    outcomes = hash_outcomes(rig)
    rig.tick()
    rig.consensus.commit()
    rig.runtime.step = 1.0
    turns = 0
    rig.replica.tick()
    while rig.replica._hashes.hashing:
        rig.runtime.loop.fire_timers()
        assert rig.runtime.loop.ready, "the hash goes on without another tick"
        rig.runtime.loop.iterate()
        turns += 1

    assert turns > 2
    assert len(decode(rig.consensus.sent[-1][1]).digest) == 64
    assert outcomes == []


def test_every_view_that_was_frozen_for_a_hash_is_given_back(rig, monkeypatch):
    """A view that is kept makes every later write keep what it replaces."""
    views: list = []
    freeze, release = StateMachine.freeze, FrozenState.release
    monkeypatch.setattr(StateMachine, "freeze", lambda self: views.append(1) or freeze(self))
    monkeypatch.setattr(FrozenState, "release", lambda self: views.pop() and release(self))
    for end in ("told", "replaced"):
        hash_outcomes(rig)
        rig.tick()
        rig.consensus.commit()
        assert len(views) == 1
        if end == "told":
            rig.tick()
        else:
            rig.replica._hashes.abort()
        assert views == []


def test_a_transfer_that_ended_is_forgotten(rig):
    rig.replica.transfer_leadership(None, rig.deadline, [].append)
    assert len(rig.replica.handover.deadlines) == 1
    rig.consensus.transfers[0][1](None)
    assert len(rig.replica.handover.deadlines) == 0


def test_the_view_of_a_snapshot_is_given_back(rig, monkeypatch):
    released: list = []
    release = FrozenState.release
    monkeypatch.setattr(FrozenState, "release", lambda self: released.append(1) or release(self))
    rig.replica.take_snapshot(rig.deadline, [].append)
    rig.tick()
    assert released == [1]
    rig.consensus.sinks[0].committed()
    rig.runtime.step = 1.0
    rig.replica.take_snapshot(rig.runtime.time + 1000, [].append)
    rig.tick()
    assert released == [1]
    rig.replica._snapshotter.abort()
    assert released == [1, 1]
