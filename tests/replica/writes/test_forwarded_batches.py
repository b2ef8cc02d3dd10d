"""Small forwarded commands share a message, and so do small responses."""

import pytest

from kvraft.core.format.commands import (
    LeaseGrant,
    LeaseKeepAlive,
    Outcome,
    Put,
    Reason,
    RenewLeases,
)
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.results import DeleteResult
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer
from kvraft.replica.peer_messages import Batch, Forward, ForwardReply, HasRoom, decode, encode, join

PUTS = [Put(b"%d" % number, b"v") for number in range(3)]
BATCH_BYTES = ReplicaLimits().forward_batch_bytes


@pytest.fixture
def follower(follower):
    return follower


def messages(rig):
    """Return the parts of each message that was sent."""
    decoded = [decode(payload) for _, payload in rig.consensus.sent]
    return [each.messages if isinstance(each, Batch) else (each,) for each in decoded]


def commands(rig):
    return [[each.command for each in parts] for parts in messages(rig)]


def test_the_commands_of_an_iteration_share_a_message_and_each_gets_its_response(follower):
    outcomes = list(map(follower.submit, PUTS))
    follower.tick()
    assert commands(follower) == [PUTS]
    answers = [Answer(DeleteResult(number), 5, 6) for number in range(3)]
    replies = map(
        ForwardReply, [each.request_id for each in messages(follower)[0]], answers, strict=False
    )
    follower.replica.on_peer_message("n2", encode(Batch(tuple(replies))))
    assert outcomes == [[each] for each in answers]
    assert follower.replica.idle


def test_batches_are_bounded_and_a_large_command_keeps_its_position(follower):
    half, large = Put(b"half", bytes(BATCH_BYTES // 2)), Put(b"large", bytes(BATCH_BYTES))
    for command in (PUTS[0], large, PUTS[1], half, half, PUTS[2]):
        follower.submit(command)
    follower.tick()
    assert commands(follower) == [[PUTS[0]], [large], [PUTS[1], half], [half, PUTS[2]]]


def test_a_renewal_travels_alone_but_a_keepalive_stays_behind_its_grant(follower):
    sent = LeaseGrant(60_000, 7), LeaseKeepAlive(7), RenewLeases((8, 9))
    for command in sent:
        follower.submit(command)
    follower.tick()
    assert commands(follower) == [[sent[2]], [*sent[:2]]]


def test_a_command_goes_to_the_leader_for_which_it_was_accepted(follower):
    follower.submit(PUTS[0])
    follower.replica.on_following("n3", 2, "heard n3")
    follower.submit(PUTS[1])
    follower.tick()
    assert [peer for peer, _ in follower.consensus.sent] == ["n2", "n3"]
    assert commands(follower) == [[PUTS[0]], [PUTS[1]]]


def test_a_batch_that_cannot_be_sent_is_not_applied(follower):
    outcomes = list(map(follower.submit, PUTS))
    follower.consensus.full = True
    follower.tick()
    told = [(each.reason, each.outcome) for (each,) in outcomes]
    assert told == [(Reason.NOT_LEADER, Outcome.NOT_APPLIED)] * 3
    assert follower.replica.idle


def test_a_command_that_has_failed_is_not_sent_afterwards(follower):
    outcomes = follower.submit(PUTS[0])
    follower.replica.on_peer_lost("n2")
    follower.tick()
    assert (len(outcomes), follower.consensus.sent) == (1, [])


def test_the_responses_of_an_entry_share_bounded_messages(rig):
    for number in range(40):
        rig.replica.on_peer_message("n3", encode(Forward(number, 1_000, PUTS[0])))
    rig.tick()
    rig.consensus.commit()
    assert list(map(len, messages(rig))) == [32, 8]
    assert [each.request_id for parts in messages(rig) for each in parts] == list(range(40))


def test_each_command_of_a_batch_is_checked_on_its_own(rig):
    batch = Forward(1, 1_000, Put(b"", b"v")), Forward(2, 0, PUTS[0]), Forward(3, 1_000, PUTS[1])
    rig.replica.on_peer_message("n3", encode(Batch(batch)))
    rig.tick()
    rig.consensus.commit()
    told = {each.request_id: each.outcome for parts in messages(rig) for each in parts}
    assert (told[1].result.reason, told[2].reason) == (Reason.INVALID, Reason.DEADLINE)
    assert [rig.replica.store.keys.entry(put.key) is not None for put in PUTS[:2]] == [False, True]


def test_a_malformed_batch_is_rejected():
    part = encode(Forward(1, 1_000, PUTS[0]))
    batch = join([part, part])
    for data in (
        batch[:-1],
        batch + b"\0",
        join([part, b""]),
        join([part, batch]),
        join([part, encode(HasRoom())]),
    ):
        with pytest.raises(CodecError):
            decode(data)
