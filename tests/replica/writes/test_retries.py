"""A node's retries apply a write exactly once, and fail it only with a truthful outcome."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Failure, Role
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Entry,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Outcome,
    Put,
    Reason,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    Update,
)
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.etcd_commands import EtcdDelete
from kvraft.core.format.results import LeaseResult, Replayed, Resolved, SessionResult, UpdateResult
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.peer_messages import Batch, ForwardReply, decode, encode
from tests.support.core.states import alter

COUNT = Update(b"n", (Action(ActionKind.ADD, 1),))
PUT = Put(b"k", b"v")


def start(rig, command=COUNT, connection="flood") -> list:
    outcomes: list = []
    rig.replica.retries.submit(command, rig.deadline, outcomes.append, connection)
    return outcomes


def run(rig, seconds: float = 0.2) -> None:
    """Let time pass while every proposal commits."""
    for _ in range(round(seconds / 0.05)):
        rig.tick(0.05)
        rig.consensus.commit()


def count(rig) -> int:
    found = rig.replica.store.keys.entry(b"n")
    return 0 if found is None else int(found.value)


def apply(rig, payload: bytes) -> list:
    rig.consensus.applied_index += 1
    return rig.replica.apply(rig.consensus.applied_index, payload).results


def depose(rig) -> bytes:
    """Take the leadership away while an entry is in flight; return that entry."""
    rig.tick()
    ((payload, _),) = rig.consensus.proposed
    rig.consensus.role, rig.consensus.reachable = Role.FOLLOWER, False
    rig.consensus.fail(Failure.LEADERSHIP_LOST)
    rig.replica.on_following(None, 2, "no quorum")
    return payload


def elect(rig) -> None:
    rig.consensus.reachable = True
    rig.lead()


def failure(outcomes: list) -> tuple[Reason, Outcome]:
    (denied,) = outcomes
    return denied.reason, denied.outcome


def unbatched(payload: bytes) -> list:
    message = decode(payload)
    return list(message.messages) if isinstance(message, Batch) else [message]


def count_sent(rig) -> int:
    return sum(len(unbatched(payload)) for _, payload in rig.consensus.sent)


def forwarded(rig):
    """Take the oldest forwarded command. The end of a loop iteration sends new ones."""
    sent = rig.consensus.sent
    if not sent:
        rig.tick()
    peer, payload = sent.pop(0)
    first, *others = unbatched(payload)
    sent[:0] = [(peer, encode(each)) for each in others]
    return first


def reply(rig, request, outcome) -> None:
    if not isinstance(outcome, RequestFailure):
        outcome = Answer(outcome, 1, 1)
    rig.replica.on_peer_message("n2", encode(ForwardReply(request.request_id, outcome)))


@pytest.fixture
def warm(rig):
    """A leader that already holds a session."""
    start(rig, PUT)
    run(rig)
    assert len(rig.replica.store.sessions) == 1
    return rig


@pytest.fixture
def warm_follower(follower):
    """A follower that holds session 7, with its first write unanswered."""
    outcomes = start(follower)
    reply(follower, forwarded(follower), SessionResult(7))
    follower.tick()
    return follower, outcomes


def test_a_node_opens_no_session_until_it_needs_one(rig):
    run(rig, 2)
    assert len(rig.replica.store.sessions) == 0
    outcomes = [start(rig) for _ in range(3)]
    run(rig)
    assert [each.result.entry.value for (each,) in outcomes] == [b"1", b"2", b"3"]
    assert len(rig.replica.store.sessions) == 1


@pytest.mark.parametrize("was_applied", [True, False])
def test_a_write_with_an_unknown_outcome_is_applied_once(warm, was_applied):
    outcomes = start(warm)
    entry = depose(warm)
    if was_applied:
        apply(warm, entry)
    revision = warm.replica.store.revision
    run(warm, 1)
    assert outcomes == []
    elect(warm)
    warm.submit(PUT)
    run(warm)
    (answer,) = outcomes
    assert isinstance(answer.result, UpdateResult)
    assert answer.revision == answer.result.entry.mod_revision
    assert (answer.revision == revision) == was_applied
    apply(warm, entry)  # a copy that arrives late
    assert count(warm) == 1


def test_a_truncated_stored_result_is_marked(warm):
    outcomes = start(warm, Put(b"k", bytes(10_000)))
    apply(warm, depose(warm))
    elect(warm)
    run(warm)
    assert isinstance(outcomes[0].result, Replayed)
    assert outcomes[0].result.omitted


def test_a_write_that_filled_the_store_still_gets_its_result(warm):
    outcomes = start(warm)
    apply(warm, depose(warm))
    elect(warm)
    warm.replica.space.state_limit = 1
    run(warm)
    assert isinstance(outcomes[0].result, UpdateResult)
    assert failure(start(warm)) == (Reason.NO_SPACE, Outcome.NOT_APPLIED)


def test_only_a_write_without_an_unknown_attempt_fails_as_not_applied(warm):
    unknown = start(warm)
    depose(warm)
    unsent = start(warm)
    run(warm, 4.9)
    assert unknown == unsent == []
    run(warm)
    assert failure(unknown) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)
    assert failure(unsent) == (Reason.NO_QUORUM, Outcome.NOT_APPLIED)
    elect(warm)
    run(warm)
    assert count(warm) == 0


def test_a_later_write_rules_out_a_write_that_timed_out(warm):
    start(warm)
    entry = depose(warm)
    run(warm, 6)
    elect(warm)
    start(warm, PUT)
    run(warm)
    apply(warm, entry)
    assert count(warm) == 0


def test_an_expired_session_is_replaced(warm):
    start(warm, PUT)
    warm.tick()
    (request,) = warm.consensus.entries()[0].commands
    warm.consensus.commit()
    apply(warm, encode_entry(Entry(None, (SessionClose(request.identity.session_id),))))
    outcomes = start(warm)
    run(warm, 0.5)
    assert isinstance(outcomes[0].result, UpdateResult)
    assert count(warm) == 1


def test_a_write_is_not_repeated_if_its_session_expired_with_the_result(warm):
    outcomes = start(warm)
    apply(warm, depose(warm))
    apply(warm, encode_entry(Entry(2 * 3_600_000, ())))
    elect(warm)
    run(warm)
    assert failure(outcomes) == (Reason.SESSION_EXPIRED, Outcome.UNKNOWN)
    assert count(warm) == 1


@pytest.mark.parametrize("limit", ["sessions", "outcome_bytes"])
def test_with_a_full_table_writes_work_but_are_not_repeated(rig, limit):
    machine = rig.replica.machine
    alter(machine, limits=replace(machine.store.limits, **{limit: 0}))
    first = start(rig)
    run(rig, 0.3)
    assert isinstance(first[0].result, UpdateResult)
    second = start(rig)
    apply(rig, depose(rig))
    assert failure(second) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)
    assert count(rig) == 2


@pytest.mark.tier("slow")
def test_a_burst_may_exceed_the_window_of_a_session(rig):
    outcomes = [start(rig) for _ in range(2_500)]
    run(rig, 2)
    assert count(rig) == 2_500
    assert all(isinstance(each.result, UpdateResult) for (each,) in outcomes)


def test_one_slow_write_does_not_hold_up_the_others(follower):
    machine, opened, sessions = follower.replica.machine, 0, []
    alter(machine, limits=replace(machine.store.limits, session_window=4))
    for number in range(12):
        start(follower)
        follower.tick()
        while follower.consensus.sent:
            request = forwarded(follower)
            if request.command == SessionOpen():
                reply(follower, request, SessionResult(opened := opened + 1))
                follower.tick()
                continue
            identity = request.command.identity
            assert identity.sequence < identity.first_unacked + 4
            sessions.append(identity.session_id)
            if number:
                reply(follower, request, UpdateResult(None, None))
    assert sessions == [1] * 4 + [2] * 8


def test_an_idle_node_closes_its_session_and_frees_the_stored_results(warm):
    machine = warm.replica.machine
    for _ in range(3):
        run(warm, 40)
        assert len(machine.store.sessions) == 1
        start(warm)
    run(warm, 63)
    warm.submit(PUT)
    run(warm)
    assert (len(machine.store.sessions), machine.store.amounts().outcome_bytes) == (0, 0)
    assert warm.replica.retries.due_at == float("inf")


@pytest.mark.parametrize("reason", [Reason.OVERLOAD, Reason.SHUTTING_DOWN, Reason.NOT_LEADER])
def test_a_write_waits_out_a_rejection_by_the_leader_and_keeps_its_position(warm_follower, reason):
    follower, outcomes = warm_follower
    reply(
        follower, forwarded(follower), RequestFailure(reason, Outcome.NOT_APPLIED, "", None, 1_000)
    )
    start(follower, PUT)
    start(follower, LeaseKeepAlive(1))
    follower.tick(0.05)
    assert [decode(sent).command for _, sent in follower.consensus.sent] == [LeaseKeepAlive(1)]
    follower.consensus.sent.clear()
    follower.tick(0.06)
    assert [forwarded(follower).command.mutation for _ in range(2)] == [COUNT, PUT]
    assert outcomes == []


def test_a_stopping_node_finishes_an_unknown_write_and_closes_its_session(warm_follower):
    follower, outcomes = warm_follower
    identity = forwarded(follower).command.identity
    follower.replica.on_peer_lost("n2")
    follower.replica.stop_accepting()
    assert failure(start(follower)) == (Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED)
    assert not follower.replica.idle
    follower.tick(0.1)
    query = forwarded(follower)
    assert query.command == Resolve(identity)
    reply(follower, query, Resolved(None))
    again = forwarded(follower)
    assert again.command == Request(COUNT, identity=replace(identity, sequence=3, first_unacked=3))
    reply(follower, again, UpdateResult(None, None))
    assert outcomes == [Answer(UpdateResult(None, None), 1, 1)]
    follower.tick()
    closing = forwarded(follower)
    assert closing.command == SessionClose(7)
    reply(follower, closing, SessionResult(7))
    assert follower.replica.idle


def test_a_stopping_leader_closes_its_session_through_its_successor(warm):
    warm.replica.stop_accepting()
    warm.consensus.role = Role.FOLLOWER
    warm.replica.on_following(None, 2, "leadership was transferred")
    warm.tick()
    assert not warm.replica.idle
    warm.replica.on_following("n2", 2, "n2 leads")
    warm.tick()
    assert isinstance(forwarded(warm).command, SessionClose)


def test_a_node_that_stops_without_a_leader_answers_every_waiting_request(warm):
    unknown = start(warm)
    depose(warm)
    unsent, read = start(warm), []
    warm.replica.retries.read_barrier(warm.deadline, read.append)
    warm.replica.stop_accepting()
    assert failure(unsent) == failure(read) == (Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED)
    assert unknown == []
    warm.replica.retries.stop(unsent[0])
    assert failure(unknown) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)


def test_a_cancelled_write_is_not_sent_again(warm):
    retries, outcomes = warm.replica.retries, []
    in_flight = retries.submit(COUNT, warm.deadline, outcomes.append)
    resolving = retries.submit(COUNT, warm.deadline, outcomes.append)
    in_flight.cancel()
    depose(warm)
    resolving.cancel()
    retries.submit(COUNT, warm.deadline, outcomes.append).cancel()
    elect(warm)
    run(warm, 63)
    assert (outcomes, count(warm), len(warm.replica.store.sessions)) == ([], 0, 0)


@pytest.mark.parametrize("limits", [{"retry_requests": 2}, {"queue_bytes": 2_500}])
def test_the_waiting_writes_are_bounded(make_rig, limits):
    rig = make_rig(limits=ReplicaLimits(**limits))
    for _ in range(2):
        first, second, third = (start(rig, Put(b"k", bytes(1_000))) for _ in range(3))
        assert first == second == []
        assert failure(third) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)
        assert f" {min(limits.values())} " in third[0].message.partition("(limits")[2]
        run(rig, 6)


def test_an_invalid_write_does_not_wait_for_a_leader(make_rig):
    (answer,) = start(make_rig(), Put(bytes(100_000), b""))
    assert answer.result.reason is Reason.TOO_LARGE


def test_reads_and_keepalives_outlast_an_election_but_other_commands_are_not_repeated(rig):
    rig.submit(LeaseGrant(60_000, 5))
    run(rig)
    keepalive, other, read = start(rig, LeaseKeepAlive(5)), start(rig, HashMarker(1)), []
    rig.replica.retries.read_barrier(rig.deadline, read.append)
    depose(rig)
    rig.consensus.barriers.pop()(Failure.NOT_LEADER)
    run(rig, 1)
    assert failure(other) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)
    assert keepalive == read == []
    elect(rig)
    run(rig)
    rig.consensus.barriers.pop()(None)
    assert isinstance(keepalive[0].result, LeaseResult)
    assert read == [None]


def test_a_node_is_leaderless_only_after_more_than_an_ordinary_failover(warm):
    warm.replica.send_report(0)
    start(warm, PUT)
    depose(warm)
    run(warm, 2)
    assert not warm.replica.is_leaderless()
    run(warm, 1.1)
    assert warm.replica.is_leaderless()
    elect(warm)
    assert not warm.replica.is_leaderless()


def test_the_writes_of_a_batch_that_cannot_be_sent_keep_their_order(warm_follower):
    follower, _ = warm_follower
    follower.consensus.sent.clear()
    commands = PUT, COUNT, EtcdDelete(b"lock/7")
    for command in commands:
        start(follower, command)
    follower.consensus.full = True
    follower.tick()
    follower.consensus.full = False
    follower.tick(0.2)
    assert tuple(forwarded(follower).command.mutation for _ in commands) == commands


# -- Overload

FULL = RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, "the write queue is too long")


@pytest.fixture
def overloaded(warm_follower):
    """A follower with 100 writes in the leader's queue, and 1,100 that the leader has rejected."""
    follower, _ = warm_follower
    follower.replica.retries.sessions._current.window = 10_000
    outcomes = [start(follower, PUT) for _ in range(1_199)]
    requests = [forwarded(follower) for _ in range(1_200)]
    for request in requests[100:]:
        reply(follower, request, FULL)
    return follower, requests[:100], outcomes


def complete(follower, requests, count):
    """Answer `count` writes within a few milliseconds, beginning with the given ones."""
    for _ in range(count):
        reply(
            follower, requests.pop() if requests else forwarded(follower), UpdateResult(None, None)
        )
        follower.tick(1e-5)


def test_rejected_writes_are_sent_again_only_as_fast_as_others_complete(overloaded):
    follower, accepted, _ = overloaded
    follower.tick(0.2)
    assert follower.consensus.sent == []
    for request in accepted[:25]:
        reply(follower, request, UpdateResult(None, None))
    follower.tick(0.02)
    assert count_sent(follower) == 11, "the window has shrunk to 75, and grown a little"
    for request in accepted[25:50]:
        reply(follower, request, UpdateResult(None, None))
    follower.tick(0.02)
    assert count_sent(follower) == 11 + 25 + 8


def test_a_lasting_overload_rejects_new_writes_at_once_but_keeps_the_waiting_ones(overloaded):
    follower, accepted, outcomes = overloaded
    follower.tick(1.9)
    assert start(follower, PUT) == []
    follower.tick(0.2)
    assert failure(start(follower, PUT)) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)
    assert not any(outcomes)
    complete(follower, accepted, 600)
    assert follower.replica.retries.writes.waiting
    assert start(follower, PUT) == []


def test_a_lasting_overload_rejects_a_write_that_would_wait_for_half_of_its_timeout(overloaded):
    follower, accepted, _ = overloaded
    follower.tick(2.1)
    complete(follower, accepted, 600)  # the other 600 then take about two seconds
    patient, impatient, now = [], [], follower.replica.now()
    follower.replica.retries.submit(PUT, now + 6.0, patient.append, "flood")
    follower.replica.retries.submit(PUT, now + 3.0, impatient.append, "flood")
    assert follower.replica.retries.is_overloaded("flood", 6.0, coming=400)
    assert (patient, failure(impatient)) == ([], (Reason.OVERLOAD, Outcome.NOT_APPLIED))


def test_a_write_of_another_connection_is_neither_rejected_nor_waits_for_a_flood(overloaded):
    follower, accepted, _ = overloaded
    follower.tick(2.1)
    assert failure(start(follower, PUT)) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)
    assert start(follower, COUNT, "calm") == []
    complete(follower, accepted, 40)
    sent = [forwarded(follower).command.mutation for _ in range(2)]
    assert sent == [PUT, COUNT]


def test_under_a_steady_flood_each_connection_keeps_its_share_and_its_order(overloaded):
    """The flood adds a write for each that completes, and a calm connection always has one."""
    follower, in_flight, _ = overloaded
    follower.tick(0.2)
    for _ in range(30):
        start(follower, COUNT, "calm")
        sent = []
        while COUNT not in sent and len(sent) < 10:
            start(follower, Put(b"newer", b"v"))
            complete(follower, in_flight, 1)
            while follower.consensus.sent:
                in_flight.append(forwarded(follower))
                sent.append(in_flight[-1].command.mutation)
        assert COUNT in sent[:2]
        assert set(sent) <= {PUT, COUNT}, "a newer write has overtaken the rejected ones"


@pytest.mark.tier("slow")
@pytest.mark.parametrize(("calm_s", "is_rejected"), [(0.3, True), (0.5, False)])
def test_an_overload_ends_only_when_the_queue_stays_empty(overloaded, calm_s, is_rejected):
    follower, accepted, _ = overloaded
    follower.tick(2.4)
    complete(follower, accepted, 1_200)
    follower.tick(calm_s)
    for _ in range(1_100):
        start(follower, PUT)
    for request in [forwarded(follower) for _ in range(1_100)]:
        reply(follower, request, FULL)
    assert bool(start(follower, PUT)) is is_rejected


@pytest.mark.parametrize("command", [LeaseRevoke(7), EtcdDelete(b"lock/7")])
def test_a_lasting_overload_still_queues_the_end_of_a_lock(overloaded, command):
    follower, _, _ = overloaded
    follower.tick(2.1)
    assert start(follower, command) == []


def test_a_lasting_overload_rejects_the_waiting_writes_before_they_time_out(overloaded):
    follower, _, outcomes = overloaded
    release, left_s = (
        start(follower, EtcdDelete(b"lock/7")),
        follower.deadline - follower.replica.now(),
    )
    follower.tick(left_s / 2 - 0.1)
    assert not any(outcomes)
    follower.tick(0.2)
    rejected = [failure(each) for each in outcomes if each]
    assert rejected == [(Reason.OVERLOAD, Outcome.NOT_APPLIED)] * 1_100
    assert follower.replica.admission.rejected["retry_wait"] == 1_100
    assert release == []


def test_brief_rejections_do_not_add_up_to_a_lasting_overload(warm_follower):
    follower, _ = warm_follower
    follower.replica.retries.sessions._current.window = 10_000
    complete(follower, [], 1)
    for _ in range(60):
        start(follower, PUT)
        reply(follower, forwarded(follower), FULL)
        follower.tick(0.01)
        assert not follower.replica.retries.policy.has_lasted
        follower.tick(0.05)
        complete(follower, [], 1)
        follower.tick(0.5)


def test_an_election_ends_an_overload(overloaded):
    follower, _, _ = overloaded
    follower.tick(2.1)
    follower.replica.on_peer_lost("n2")
    assert start(follower, PUT) == []
