"""The recipes for queues and bookings, on a real state machine whose clock is the test's."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_client import Client, InvalidRequest, KeyReused, actions, operations
from kvraft_client.recipes import Bookings, Queue
from kvraft_client.recipes._sync import queue_view
from tests.harness.waiting import until
from tests.support.nodes.shared_node import kv, node, nodes

__all__ = ["kv", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def queue(kv):
    return Queue(kv, "mails", tries=3, pause=60.0)


def pass_time(node, kv, seconds):
    """Let leases of the store expire; a client renews its own."""
    node.time_ms += seconds * 1_000
    kv.put("clock", "")


def test_items_are_done_once_by_several_workers(node, kv, queue):
    def handle(body):
        begun[body] += 1
        return [operations.update("done", actions.append(body + b" "))]

    begun = Counter()
    for number in range(100):
        assert queue.add(b"%d" % number)
    with ThreadPoolExecutor() as pool, Client(node.endpoint) as other:
        workers = queue, Queue(kv, "mails"), Queue(other, "mails")
        assert sum(pool.map(lambda each: each.work(handle), workers)) == 100
    assert len(begun) == sum(begun.values()) == 100
    assert sorted(map(int, kv.get("done").value.split())) == [*range(100)]
    assert list(kv.list("mails/")) == []


def test_one_worker_takes_the_oldest_first(queue):
    taken = []
    for number in range(5):
        queue.add(b"%d" % number, f"{number}")
    assert queue.work(taken.append, at_most=2) == 2
    assert queue.work(taken.append) == 3
    assert taken == [b"0", b"1", b"2", b"3", b"4"]


def test_steady_items_starve_neither_an_older_item_nor_a_retry(node, kv, monkeypatch):
    """Each attempt takes a second and adds an item, so the queue outlasts every listing."""
    queue, taken, ahead = Queue(kv, "mails", pause=1.0, ttl=60.0), [], 3
    monkeypatch.setattr(queue_view, "PAGE_MIN", 2)
    monkeypatch.setattr(queue_view, "now", lambda _: len(taken))

    def handle(body):
        queue.add(b"%d" % (ahead + len(taken)))
        taken.append(int(body))
        pass_time(node, kv, 1)
        if taken == [0]:
            raise ConnectionError("no")

    for number in range(ahead):
        queue.add(b"%d" % number)

    assert queue.work(handle, at_most=8) == 8
    assert taken == [0, 1, 0, 2, 3, 4, 5, 6, 7]  # the retry follows the current page


def test_an_item_that_fails_comes_back_after_a_pause_and_is_set_aside_at_last(node, kv, queue):
    tried = []

    def handle(body):
        tried.append(body)
        if body == b"bad":
            raise ConnectionError("no")

    queue.add(b"bad", "1")
    queue.add(b"good", "2")
    assert queue.work(handle) == 1
    assert queue.work(handle) == 0
    assert tried == [b"bad", b"good"]
    for pause_s in 61, 121:
        assert queue.dead() == []
        pass_time(node, kv, pause_s - 2)
        assert queue.work(handle) == 0
        pass_time(node, kv, 2)
        queue.work(handle)
    assert tried.count(b"bad") == 3

    (dead,) = queue.dead()
    assert (dead.item_id, dead.body, dead.error) == ("1", b"bad", "ConnectionError('no')")
    assert not queue.add(b"bad", "1")
    assert queue.revive("1")
    assert not queue.revive("1")
    assert queue.work(lambda body: None) == 1
    assert list(kv.list("mails/")) == []


def test_an_item_whose_changes_are_refused_is_set_aside_and_not_handled_for_ever(kv):
    returned = [operations.update("stock", "value -= 1")]
    kv.set_invariant(prefix="stock", minimum=0)
    kv.put("stock", "0")
    queue, sent = Queue(kv, "mails", tries=1), []
    queue.add(b"bad")
    queue.add(b"good")
    assert queue.work(lambda body: sent.append(body) or (returned if body == b"bad" else None)) == 1
    assert sent == [b"bad", b"good"]
    assert [each.body for each in queue.dead()] == [b"bad"]


def test_an_item_that_kills_its_workers_is_set_aside(kv):

    class Killed(BaseException):
        """Ends the worker, as the system does."""

    def handle(body):
        raise Killed

    queue = Queue(kv, "mails", tries=2)
    queue.add(b"bad", "1")
    for _ in range(2):
        with pytest.raises(Killed):
            queue.work(handle)
    assert queue.work(handle) == 0
    (dead,) = queue.dead()
    assert (dead.item_id, dead.body, dead.error) == ("1", b"bad", "its worker has died")


def test_waiting_ends_with_a_new_item(queue):
    assert not queue.wait(0.01)
    with ThreadPoolExecutor() as pool:
        waits = pool.submit(queue.wait, 30.0)
        queue.add(b"new")
        assert waits.result(30)


def test_an_invalid_item_is_refused(kv, queue):
    with pytest.raises(InvalidRequest, match="contain no '/'"):
        queue.add(b"", "a/b")
    with pytest.raises(InvalidRequest, match="non-empty"):
        queue.add(b"", "")
    with pytest.raises(TypeError, match=r"item_id must be .* not int: wrap it in str"):
        queue.add(b"", 17)
    with pytest.raises(InvalidRequest, match="at least 1"):
        Queue(kv, "mails", tries=0)
    with pytest.raises(InvalidRequest, match="at least 1 second"):
        Queue(kv, "mails", pause=0.5)


def test_seats_are_held_all_or_none(node, kv):
    hall = Bookings(kv, "hall", capacity=5)
    assert hall.hold("ann", 3, ttl=60.0)
    assert hall.hold("ann", 3, ttl=60.0)
    assert not hall.hold("bob", 3, ttl=60.0)
    assert hall.hold("bob", 2, ttl=60.0)
    assert hall.free() == 0
    with pytest.raises(KeyReused, match="has 3 seats, but this call asks for 2"):
        hall.hold("ann", 2, ttl=60.0)
    with pytest.raises(KeyReused, match="has 3 seats, but this call asks for 2"):
        hall.confirm("ann", 2)
    with pytest.raises(InvalidRequest):
        hall.hold("cyd", 0, ttl=60.0)
    with pytest.raises(TypeError, match=r"order must be .* not int: wrap it in str"):
        hall.hold(17, 1, ttl=60.0)

    assert hall.confirm("ann", 3)
    pass_time(node, kv, 61)
    until(lambda: hall.free() == 2)
    assert not hall.confirm("bob", 2)
    assert hall.give_back("ann") == 3
    assert hall.free() == 5


@pytest.mark.parametrize("expired", [[1], [1, 2], [2]])
def test_a_hold_that_an_older_node_has_partly_expired_counts_as_expired(kv, expired):
    hall = Bookings(kv, "hall", capacity=5)
    assert hall.hold("ann", 3, ttl=60.0)
    for seat in expired:
        kv.delete(f"hall/ann/{seat}")
    assert not hall.confirm("ann", 3)
    assert not hall.hold("ann", 3 - len(expired), ttl=60.0)
    assert {each.value for each in kv.list("hall/")} == {b"held"}
