"""Answers to forwarded commands wait for room on the link."""

import pytest

from kvraft.core.format.commands import Delete, Get, Put, RenewLeases, Txn
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.peer_messages import Forward, decode, encode

LARGE = Txn(None, (Get(b"k"),))


@pytest.fixture
def overloaded(rig):
    """A leader whose link to n3 is full, with a large value in `k`."""
    rig.submit(Put(b"k", b"v" * 5_000))
    rig.tick()
    rig.consensus.commit()
    rig.consensus.full = True
    return rig


def ask(rig, *commands) -> None:
    for number, command in enumerate(commands, 1):
        rig.replica.on_peer_message("n3", encode(Forward(number, 1000, command)))
    rig.tick()
    rig.consensus.commit()


def answered(rig) -> list[int]:
    return [decode(payload).request_id for _, payload in rig.consensus.sent]


def test_large_answers_wait_for_room_in_their_order(overloaded):
    ask(overloaded, LARGE, LARGE, Delete(b"other"))
    assert answered(overloaded) == [3], "a small one passes"

    overloaded.tick()  # still no room: they are kept
    overloaded.consensus.full = False
    overloaded.tick()
    assert answered(overloaded) == [3, 1, 2]


def test_steady_large_answers_do_not_overtake_a_waiting_answer(overloaded, monkeypatch):
    """The link gets room for one answer just before each new answer is ready."""
    consensus, ahead = overloaded.consensus, 3
    send = consensus.send_to_peer

    def fill_the_link(peer, payload, *, bulk=False):
        is_sent = send(peer, payload, bulk=bulk)
        consensus.full |= bulk
        return is_sent

    monkeypatch.setattr(consensus, "send_to_peer", fill_the_link)
    ask(overloaded, *[LARGE] * ahead)
    for number in range(1, 30):
        overloaded.replica.on_peer_message("n3", encode(Forward(ahead + number, 1000, LARGE)))
        overloaded.tick()
        consensus.full = False
        consensus.commit()
        overloaded.tick()
        assert answered(overloaded) == list(range(1, number + 1))


def test_an_answer_without_a_waiting_caller_is_dropped(overloaded):
    ask(overloaded, LARGE)
    overloaded.tick(seconds=1.1)
    overloaded.consensus.full = False
    overloaded.tick()
    assert answered(overloaded) == []


def test_a_lost_peer_gets_no_more_answers(overloaded):
    ask(overloaded, LARGE)
    overloaded.replica.on_peer_lost("n3")
    overloaded.consensus.full = False
    overloaded.tick()
    assert answered(overloaded) == []


def test_the_answer_to_many_keepalives_does_not_wait_for_the_link(overloaded):
    ask(overloaded, LARGE, RenewLeases(tuple(range(1, 501))))

    assert answered(overloaded) == [2]
    assert len(overloaded.consensus.sent[0][1]) > ReplicaLimits().small_answer_bytes
