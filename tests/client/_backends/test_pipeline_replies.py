"""Both clients and a call that is answered more than once: a place in a queue, on a pipeline."""

import threading

import pytest

from kvraft.v1 import kv_pb2, lock_pb2
from kvraft_client import Client, LockTimeout
from kvraft_client._policy.locks import Phase
from kvraft_client._wire.pipeline import (
    CALLS_MAX,
    PipelinedCall,
    Window,
    ended,
    settle_all,
    settle_broken,
)
from tests.harness.waiting import until
from tests.support.client.fake_node import NO_QUORUM

pytestmark = pytest.mark.tier("slow")

QUEUED = lock_pb2.AcquireResponse(queued=lock_pb2.Queued(place=1))
GRANTED = lock_pb2.AcquireResponse(granted=lock_pb2.Granted(place=1))


# -- the window


class Waiting:
    """One call for a place, and what it was told."""

    def __init__(self, window):
        self.told = []
        self.call = PipelinedCall("acquire", None, 10, 5.0, self.told.append)
        window.enter(self.call)


def reply(window, waiting, answer, *, more):
    replies = [kv_pb2.PipelineReply(id=waiting.call.call_id, acquire=answer, more=more)]
    settle_all(window, kv_pb2.PipelineResponse(replies=replies))


def test_each_reply_is_delivered_up_to_the_last():
    window = Window()
    waiting = Waiting(window)
    window.take()
    for more, answer in ((True, QUEUED), (True, QUEUED), (False, GRANTED), (False, GRANTED)):
        reply(window, waiting, answer, more=more)
    assert waiting.told == [QUEUED, QUEUED, GRANTED]
    assert not waiting.call.has_more
    settle_broken(window, ended(None))
    assert len(waiting.told) == 3


def test_a_waiting_call_uses_no_window_and_has_no_deadline():
    window = Window()
    waiting = [Waiting(window) for _ in range(CALLS_MAX)]
    while batch := window.take():
        assert batch
    Waiting(window)
    assert not window.can_send
    for each in waiting:
        reply(window, each, QUEUED, more=True)
    assert window.can_send
    assert window.late(6.0) == [window.take()[0]]


def test_a_broken_stream_is_reported_to_waiting_calls():
    window = Window()
    waiting = Waiting(window)
    window.take()
    reply(window, waiting, QUEUED, more=True)
    settle_broken(window, ended(None))
    assert [type(each).__name__ for each in waiting.told] == ["AcquireResponse", "CallFailed"]


@pytest.mark.parametrize("answered", [True, False])
def test_a_cancelled_call_gets_no_reply(answered):
    window = Window()
    waiting = Waiting(window)
    window.take()
    if answered:
        reply(window, waiting, QUEUED, more=True)
    window.leave(waiting.call)
    reply(window, waiting, QUEUED, more=True)
    reply(window, waiting, GRANTED, more=False)
    settle_broken(window, ended(None))
    assert len(waiting.told) == answered
    assert window.broken() == ([], [])


# -- a client


def places(node):
    return [bool(each.tokens) for each in node.store.lock_requests]


def test_waiting_for_a_lock_uses_the_common_stream(start):
    node = start()
    had = []
    with Client(node.endpoint) as kv, kv.lock("a", ttl=60.0) as held:

        def wait():
            with kv.lock("a", ttl=60.0, owner="another") as lock:
                had.append((lock.token, lock.phase))

        thread = threading.Thread(target=wait)
        thread.start()
        until(lambda: places(node) == [True, False])
        held.release()
        thread.join(30)
    assert had == [(2, Phase.CONFIRMED)]
    assert len(node.named("Acquire")) == 2
    assert node.named("AcquireStream") == []
    assert node.streams == 1


@pytest.mark.parametrize("follows", [True, False])
def test_a_wait_lasts_longer_than_any_call_may(start, follows):
    node = start(follows=follows)
    had = []
    with Client(node.endpoint, timeout=2.0) as kv, kv.lock("a", ttl=60.0) as held:

        def wait():
            with kv.lock("a", ttl=60.0, owner="another") as lock:
                had.append(lock.token)

        thread = threading.Thread(target=wait)
        thread.start()
        until(lambda: places(node) == [True, False])
        thread.join(3.0)  # longer than a call may take
        assert places(node) == [True, False]
        held.release()
        thread.join(30)
    assert had == [2]


@pytest.mark.usefixtures("patient")
def test_a_wait_continues_after_a_broken_stream_and_confirms_its_grant(start):
    """The node of the broken stream may be giving the place up at this moment."""
    node = start()
    with Client(node.endpoint) as kv:
        held, other = kv.lock("a"), kv.lock("a", owner="another")
        held.acquire()
        waiting = threading.Thread(target=other.acquire)
        waiting.start()
        until(lambda: other.phase is Phase.QUEUED)  # without its first reply, it would ask again
        node.releases_abandoned = False
        node.script["Put"] = [node.cut]
        kv.put("k", "v", idempotency_key=b"one")  # breaks the stream, and is tried again
        until(lambda: node.named("AcquireStream"))
        assert not node.named("Confirm")
        held.release()
        waiting.join(30)
        assert other.held
        assert len(node.named("Confirm")) == 1
        keys = {each.key for each in node.named("AcquireStream")}
        assert keys == {node.named("Acquire")[1].key}
        other.release()


def test_giving_up_a_repeated_acquire_withdraws_it(start):
    """The store does not answer in time; the wait may end there much later."""
    node = start()
    with Client(node.endpoint) as kv, kv.lock("l"):
        node.notifies_waiters = False
        node.script["Release"] = [NO_QUORUM]  # a slow attempt would be repeated too
        with pytest.raises(LockTimeout):
            kv.lock("l", wait=0.2, timeout=1.0, owner=b"other").acquire()
        _, asked = node.named("Acquire")
        assert node.named("AcquireStream") == []
        until(lambda: len(node.named("Release")) > 1)
        assert {each.key for each in node.named("Release")} == {asked.key}
        until(lambda: places(node) == [True])


def test_a_grant_after_a_refusal_needs_no_confirmation(start):
    """A refused request leaves no stream that could release its place."""
    node = start()
    with Client(node.endpoint) as kv:
        node.script["Acquire"] = [NO_QUORUM]
        with kv.lock("l") as lock:
            assert len(node.named("Acquire")) == 2
            assert node.named("Confirm") == []
            assert lock.phase is Phase.GRANTED
