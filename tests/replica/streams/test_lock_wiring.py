"""The replica passes changes of locks to streams and statistics."""

from kvraft.core.format.commands import Attach, Confirm, Entry, Outcome, Reason, Release
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.results import AcquireResult, LockRequestState
from kvraft.problems import Code
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.peer_messages import Forward, ForwardReply, decode, encode
from kvraft.replica.streams.locks import Waiter
from tests.support.nodes.lock_hub_harness import acquire, shown


def opened(rig, command) -> Waiter:
    stream = rig.replica.locks.acquire(command, rig.deadline, lambda: None)
    assert isinstance(stream, Waiter)
    return stream


def applied(rig, *commands) -> None:
    """Apply what another node's client asked."""
    rig.consensus.applied_index += 1
    stamp_ms = rig.replica.store.cluster_time_ms
    entry = encode_entry(Entry(stamp_ms, commands))
    rig.replica.apply(rig.consensus.applied_index, entry)


def test_a_leader_grants_queues_and_hands_over(rig) -> None:
    first, second = opened(rig, acquire(b"1")), opened(rig, acquire(b"2"))
    rig.tick()
    rig.consensus.commit()
    assert shown(first.take()) == ("granted", [(b"l", 1)])
    assert shown(second.take()) == ("queued", 0)
    rig.submit(Release(key=b"1"))
    rig.tick()
    rig.consensus.commit()
    assert shown(second.take()) == ("granted", [(b"l", 2)])  # with the answer to the release
    counters = rig.replica.counters()
    assert {name: counters[name] for name in counters if name.startswith("lock_")} == {
        "lock_streams": 2,
        "lock_grants": 2,
        "lock_waits": 1,
        "lock_waits_abandoned": 0,
        "lock_wait_ms": 0,
    }
    assert (counters["conditions"], counters["conflicts"]) == (0, 0)


def test_a_follower_forwards_and_attaches_through_the_leader(follower) -> None:
    applied(follower, acquire(b"holder"), Confirm(b"holder"), acquire(b"a"))
    opened(follower, acquire(b"a"))
    follower.tick()
    ((peer, payload),) = follower.consensus.sent
    forward = decode(payload)
    assert isinstance(forward, Forward)
    assert (peer, forward.command) == ("n2", acquire(b"a"))


def test_a_waiter_at_the_leader_is_kept(rig) -> None:
    opened(rig, acquire(b"1"))
    waiting = opened(rig, acquire(b"2"))
    rig.submit(Confirm(b"1"))
    rig.tick()
    rig.consensus.commit()
    attached = 0
    for _ in range(300):
        rig.tick(0.1)
        entries = rig.consensus.entries()
        attached += sum(type(each) is Attach for entry in entries for each in entry.commands)
        rig.consensus.commit()
    assert waiting.is_queued
    assert 8 <= attached <= 9


def test_a_waiter_that_reconnects_during_a_stall_keeps_its_position(rig) -> None:
    rig.submit(acquire(b"holder"))
    first, _second = opened(rig, acquire(b"a")), opened(rig, acquire(b"b"))
    rig.tick()
    rig.consensus.commit()
    assert shown(first.take()) == ("queued", 0)
    first.close()
    for _ in range(11):  # nothing is committed, and the client's retry is not read
        rig.tick(0.1)
    again = opened(rig, acquire(b"a"))
    for _ in range(30):
        rig.consensus.commit()
        rig.tick(0.1)

    assert shown(again.take()) == ("queued", 0)


def test_an_unattended_wait_ends_by_the_leaders_ticks(rig) -> None:
    """Control: without signs of life, the leader's ticks end the wait."""
    for key in (b"1", b"2"):
        rig.submit(acquire(key))
    rig.submit(Confirm(b"1"))
    rig.tick()
    rig.consensus.commit()
    assert len(rig.replica.store.locks) == 2
    for _ in range(101):
        rig.tick(0.1)
        rig.consensus.commit()
    assert len(rig.replica.store.locks) == 1


def test_an_installed_snapshot_ends_the_streams(follower, rig) -> None:
    applied(rig, acquire(b"holder"), acquire(b"a"))
    stream = opened(follower, acquire(b"a"))
    follower.install(rig)
    assert isinstance(stream.ended, RequestFailure)
    assert (stream.ended.reason, stream.ended.outcome) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)
    assert len(follower.replica.store.locks) == 2


def test_a_follower_without_a_leader_ends_its_streams(follower) -> None:
    stream = opened(follower, acquire(b"a"))
    follower.tick()
    forward = decode(follower.consensus.sent[-1][1])
    assert isinstance(forward, Forward)
    queued = Answer(AcquireResult(1, LockRequestState.QUEUED), 5, 6)
    follower.replica.on_peer_message("n2", encode(ForwardReply(forward.request_id, queued)))
    follower.tick(1.0)
    assert stream.ended is None
    follower.replica.on_following(None, 2, "lost n2")
    follower.tick(2.9)
    assert stream.ended is None
    follower.tick(0.2)
    assert isinstance(stream.ended, RequestFailure)
    assert (stream.ended.reason, stream.ended.outcome) == (Reason.NO_QUORUM, Outcome.UNKNOWN)


def test_a_follower_with_a_hung_disk_ends_its_streams(follower) -> None:
    stream = opened(follower, acquire(b"a"))
    follower.tick()
    forward = decode(follower.consensus.sent[-1][1])
    queued = Answer(AcquireResult(1, LockRequestState.QUEUED), 5, 6)
    follower.replica.on_peer_message("n2", encode(ForwardReply(forward.request_id, queued)))
    hung = Code.DISK_HUNG.of(node="n1", operation="log write", seconds=2)
    follower.replica.problems = lambda: (hung,)
    follower.replica.send_report(0)
    follower.tick(3.1)
    assert stream.ended.reason is Reason.NO_QUORUM


def test_a_replica_has_waiters_while_a_lock_stream_is_open(follower) -> None:
    assert not follower.replica.has_waiters
    opened(follower, acquire(b"1"))
    assert follower.replica.has_waiters
