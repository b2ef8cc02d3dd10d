"""Merged keepalives, their share of the log, and the pause of cluster time that protects them."""

from dataclasses import replace

import pytest

from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import (
    As,
    Attach,
    DeleteRange,
    Entry,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Outcome,
    Put,
    Reason,
    RenewLeases,
)
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.limits import RENEWED_LEASES
from kvraft.core.format.results import LeaseResult, RenewalResult
from kvraft.replica.cluster.leadership import PAUSE_SHARE, ClusterClock
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer
from kvraft.replica.peer_messages import ForwardReply, decode, encode
from tests.support.core.access import ADA, ALICE, BOB, SETUP

TTL_MS = 2_000
GATHER_S = ReplicaLimits().gather_ms / 1000 + 0.001


def applied(rig, *commands):
    rig.consensus.applied_index += 1
    payload = encode_entry(Entry(None, commands))
    return rig.replica.apply(rig.consensus.applied_index, payload).results


def with_leases(rig, count):
    applied(rig, *(LeaseGrant(TTL_MS, number) for number in range(1, count + 1)))
    return rig


def keep(rig, *lease_ids, caller=None):
    commands = map(LeaseKeepAlive, lease_ids)
    return [rig.submit(As(caller, each) if caller else each) for each in commands]


def proposed(rig):
    wanted = (As, Attach, LeaseKeepAlive, RenewLeases, Put, DeleteRange)
    entries = rig.consensus.entries()
    return [each for entry in entries for each in entry.commands if isinstance(each, wanted)]


def settle(rig, rounds=6):
    """Commit what is proposed in the next few timer ticks, and return those commands."""
    commands = []
    for _ in range(rounds):
        rig.tick(GATHER_S)
        commands += proposed(rig)
        rig.consensus.commit()
    return commands


def forwarded(rig):
    messages = [decode(payload) for _, payload in rig.consensus.sent]
    return [each for each in messages if hasattr(each, "command")]


def renewed(lease_id):
    return LeaseResult(lease_id, TTL_MS, TTL_MS)


# -- Merging


def test_one_command_renews_many_leases_and_each_keepalive_gets_its_own_result(rig):
    with_leases(rig, 4)
    outcomes = keep(rig, 1, 2, 3, 3, 4)
    applied(rig, LeaseRevoke(4))
    assert not any(outcomes), "nothing is acknowledged before its commit"
    assert settle(rig) == [LeaseKeepAlive(1), RenewLeases((2, 3, 4))]
    *results, gone = [each.result for (each,) in outcomes]
    assert (results, gone.reason) == (list(map(renewed, (1, 2, 3, 3))), Reason.LEASE_NOT_FOUND)


def test_repeats_of_a_renewal_in_flight_share_one_later_renewal(follower):
    with_leases(follower, 2)
    (first,) = keep(follower, 1)
    repeats = []
    for _ in range(10):
        repeats += keep(follower, 1)
        follower.tick(GATHER_S)
    keep(follower, 2)
    follower.tick(GATHER_S)
    sent = forwarded(follower)
    assert [each.command for each in sent] == [LeaseKeepAlive(1), LeaseKeepAlive(2)]
    reply = ForwardReply(sent[0].request_id, Answer(renewed(1), 1, 9))
    follower.replica.on_peer_message("n2", encode(reply))
    follower.tick(GATHER_S)
    assert (len(first), any(repeats)) == (1, False)
    (again,) = forwarded(follower)[2:]
    reply = ForwardReply(again.request_id, Answer(renewed(1), 1, 10))
    follower.replica.on_peer_message("n2", encode(reply))
    assert [each.index for (each,) in repeats] == [10] * 10


def test_a_command_for_several_leases_waits_for_the_next_renewal_of_each(follower):
    with_leases(follower, 3)
    keep(follower, 2)
    outcomes = follower.submit(RenewLeases((3, 2, 1)))
    follower.tick(GATHER_S)
    earlier, others = forwarded(follower)
    assert others.command == RenewLeases((3, 1))
    for request, result in ((earlier, renewed(2)), (others, RenewalResult((0, TTL_MS)))):
        reply = ForwardReply(request.request_id, Answer(result, 1, 9))
        follower.replica.on_peer_message("n2", encode(reply))
    follower.tick(GATHER_S)
    assert outcomes == [], "the renewal in flight began before the command arrived"
    reply = ForwardReply(forwarded(follower)[2].request_id, Answer(renewed(2), 1, 10))
    follower.replica.on_peer_message("n2", encode(reply))
    assert outcomes == [Answer(RenewalResult((0, TTL_MS, TTL_MS)), 1, 10)]


def test_a_lease_that_the_follower_lacks_does_not_put_others_behind_writes(follower, monkeypatch):
    rig, queues = with_leases(follower, 1), []
    monkeypatch.setattr(rig.consensus, "send_to_peer", lambda *_, bulk: queues.append(bulk) or True)

    rig.submit(RenewLeases((1, 2)))
    rig.submit(LeaseKeepAlive(2))  # its grant may be on the way to the leader
    rig.tick()

    assert queues == [False, True]


def test_a_command_has_a_bounded_number_of_leases(follower):
    with_leases(follower, RENEWED_LEASES + 3)
    keep(follower, *range(1, RENEWED_LEASES + 4))
    follower.tick(GATHER_S)
    _, *merged = forwarded(follower)
    assert [len(each.command.lease_ids) for each in merged] == [RENEWED_LEASES, 2]


def test_each_merged_keepalive_keeps_its_own_deadline(follower):
    with_leases(follower, 3)
    keep(follower, 1)
    hurried, (patient,) = [], keep(follower, 3)
    follower.replica.submit(LeaseKeepAlive(2), follower.runtime.time + 0.1, hurried.append)
    follower.tick(GATHER_S)
    follower.tick(0.2)
    assert [(it.reason, it.outcome) for it in hurried] == [(Reason.DEADLINE, Outcome.UNKNOWN)]
    answer = Answer(RenewalResult((TTL_MS, TTL_MS)), 1, 9)
    reply = ForwardReply(forwarded(follower)[-1].request_id, answer)
    follower.replica.on_peer_message("n2", encode(reply))
    assert (len(hurried), patient[0].result) == (1, renewed(3))


def test_a_failure_reaches_every_keepalive_and_blocks_no_later_one(follower):
    with_leases(follower, 3)
    outcomes = keep(follower, 1, 2, 3)
    follower.tick(GATHER_S)
    follower.replica.on_peer_lost("n2")
    assert [each.outcome for (each,) in outcomes] == [Outcome.UNKNOWN] * 3
    assert follower.replica.idle
    keep(follower, 2, 3)
    assert not follower.replica.idle
    follower.tick(GATHER_S)
    assert forwarded(follower)[-1].command == RenewLeases((2, 3))


@pytest.mark.parametrize("mode", [Mode.ON, Mode.DRY_RUN])
def test_each_keepalive_is_authorized_for_its_own_caller(rig, mode):
    with_leases(rig, 0)
    applied(rig, *SETUP, As(ADA, SetAccess(mode)))
    owners = {1: ALICE, 2: ALICE, 3: BOB, 4: BOB}
    applied(rig, *(As(user, LeaseGrant(TTL_MS, number)) for number, user in owners.items()))
    own = keep(rig, 1, 2, caller=ALICE) + keep(rig, 3, 4, caller=BOB)
    (foreign,), (anonymous,) = keep(rig, 2, caller=BOB), keep(rig, 2)
    assert As(BOB, RenewLeases((3, 4, 2))) in settle(rig)
    assert [(it.result, it.denial) for (it,) in own] == [(renewed(n), None) for n in owners]
    reasons = [each.denial.refused.reason for each in foreign + anonymous]
    assert reasons == [Reason.PERMISSION_DENIED, Reason.UNAUTHENTICATED]
    for each in foreign + anonymous:
        assert each.result == (each.denial.refused if mode is Mode.ON else renewed(2))


# -- Neither keepalives nor other commands starve


@pytest.mark.parametrize("write", [Put(b"k", b"v"), DeleteRange(b"a", b"b")], ids=type)
def test_a_backlog_of_keepalives_leaves_room_for_writes_in_every_entry(rig, write):
    for number in range(3_000):  # the keepalives of lock requests are not merged
        rig.submit(Attach((number + 1,)))
    rig.tick(GATHER_S)
    outcomes = [rig.submit(write) for _ in range(3)]
    commands = settle(rig, 4)
    assert all(isinstance(each, Answer) for (each,) in outcomes)
    assert 3 * 128 <= len(commands) - 3 < 3_000


def test_a_backlog_of_keepalives_does_not_get_writes_refused(rig):
    for number in range(ReplicaLimits().queue_burst + 1):
        rig.submit(Attach((number + 1,)))
    assert rig.submit(Put(b"k", b"v")) == []


def test_commands_that_fill_the_spare_room_do_not_keep_out_keepalives(make_rig):
    rig = make_rig(limits=replace(ReplicaLimits(), queue_commands=4, queue_spare_commands=4))
    rig.bootstrap()
    rig.lead()
    with_leases(rig, 1)
    *_, (refused,) = [rig.submit(LeaseRevoke(99)) for _ in range(9)]
    (outcome,) = keep(rig, 1)
    settle(rig)
    assert (refused.reason, outcome[0].result) == (Reason.OVERLOAD, renewed(1))


def test_a_follower_forwards_keepalives_although_writes_fill_its_limits(make_rig):
    rig = make_rig(limits=replace(ReplicaLimits(), forwarded=2, queue_spare_commands=2))
    rig.bootstrap()
    rig.replica.on_following("n2", 1, "heard n2")
    with_leases(rig, 1)
    *_, (refused,) = [rig.submit(LeaseRevoke(99)) for _ in range(5)]
    rig.consensus.full = True
    assert (refused.reason, keep(rig, 1)) == (Reason.OVERLOAD, [[]])
    assert forwarded(rig)[-1].command == LeaseKeepAlive(1)


# -- The pause of cluster time


def stall(rig, seconds):
    """Age the leases by 1.5 s. Then let time pass while an entry in flight delays a keepalive."""
    for _ in range(15):
        rig.tick(0.1)
        rig.consensus.commit()
    rig.submit(Put(b"a", b""))
    rig.submit(Put(b"b", b""))
    rig.tick()
    outcomes = keep(rig, 1, 2, 3)
    for _ in range(round(seconds * 10)):
        rig.tick(0.1)
    return outcomes


def test_a_lease_does_not_expire_while_its_keepalive_waits_on_the_leader(rig):
    with_leases(rig, 4)
    outcomes, machine = stall(rig, 1.9), rig.replica.machine
    settle(rig, 2)
    assert [each.result for (each,) in outcomes] == list(map(renewed, (1, 2, 3)))
    settle(rig)
    assert 4 not in machine.store.leases, "the pause ends with the renewal"
    for _ in range(18):
        rig.tick(0.1)
        rig.consensus.commit()
    assert 1 in machine.store.leases, "the pause is not made up"
    rig.tick(0.1)
    settle(rig)
    assert 1 not in machine.store.leases


def test_the_pause_is_bounded(make_rig):
    rig = make_rig(limits=replace(ReplicaLimits(), time_pause_ms=500))
    rig.bootstrap()
    rig.lead()
    outcomes = stall(with_leases(rig, 3), 1.9)
    settle(rig)
    assert [each.result.reason for (each,) in outcomes] == [Reason.LEASE_NOT_FOUND] * 3


def test_a_stall_of_any_length_takes_2_s_of_cluster_time(rig):
    before_ms = with_leases(rig, 1).replica.store.cluster_time_ms
    rig.submit(Put(b"a", b""))
    for _ in range(300):
        rig.tick(0.1)
    rig.consensus.commit()
    rig.submit(Put(b"b", b""))
    settle(rig)
    assert rig.replica.store.cluster_time_ms - before_ms == pytest.approx(2_100, abs=150)


def test_pauses_take_a_bounded_share_of_the_time_and_never_turn_it_back():
    clock = ClusterClock(1_000, 0.0, step_max_ms=500, pause_max_ms=5_000)
    stamps = [clock.advance(tenth / 10, 1_000) for tenth in range(1, 1_001)]
    assert stamps == sorted(stamps)
    assert stamps[49] == 1_000
    assert stamps[-1] - 1_000 == pytest.approx(100_000 * (1 - PAUSE_SHARE) - 5_000, abs=20)
    assert clock.advance(100.1) - stamps[-1] == pytest.approx(100, abs=1)
