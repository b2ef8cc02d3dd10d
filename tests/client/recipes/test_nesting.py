"""Recipes whose prefix contains the keys of another client's recipe."""

import pytest

from kvraft_client import Client, InvalidRequest
from kvraft_client.recipes import Bookings, Outbox, WorkQueue
from kvraft_client.testing import MemoryStore


@pytest.fixture
def clients():
    with MemoryStore() as store, Client(store.endpoints) as one, Client(store.endpoints) as other:
        yield one, other


def test_an_outbox_stops_at_a_nested_message(clients):
    kv, other = clients
    mail, texts, seen = Outbox(kv, "mail"), Outbox(other, "mail/sms"), []
    for outbox, body in (mail, b"before"), (texts, b"text"), (mail, b"after"):
        kv.txn(then=[outbox.message(body)])

    def deliver(_id, body):
        seen.append(body)

    for _ in range(2):  # The second call starts at the remembered blocker.
        with pytest.raises(InvalidRequest, match=r"nested recipe.*nested_ids=True"):
            mail.drain(deliver)
    with pytest.raises(InvalidRequest, match="nested recipe"):
        mail.settle(mail.pending()[0])
    assert seen == [b"before"]
    assert (texts.drain(deliver), mail.drain(deliver)) == (1, 1)
    assert seen == [b"before", b"text", b"after"]


def test_a_nested_item_blocks_only_its_ordering_key(clients):
    kv, other = clients
    jobs, seen = WorkQueue(kv, "jobs"), []
    jobs.add("urgent", b"before")
    WorkQueue(other, "jobs/urgent").add("ann", b"nested")
    jobs.add("urgent", b"after")
    jobs.add("bob", b"unrelated")
    for _ in range(2):
        with pytest.raises(InvalidRequest, match=r"nested recipe.*nested_ids=True"):
            jobs.work(lambda _key, body: seen.append(body))
    assert seen == [b"before", b"unrelated"]
    assert [each.value for each in jobs.waiting()] == [b"nested", b"after"]


def test_a_new_id_with_a_slash_is_refused(clients):
    kv, _ = clients
    with pytest.raises(InvalidRequest, match="nested_ids=True"):
        Outbox(kv, "mail").message(b"", "ann/1")
    with pytest.raises(InvalidRequest, match="nested_ids=True"):
        WorkQueue(kv, "jobs").add("key", b"", "ann/1")
    assert kv.count("jobs/") == 0


def test_nested_ids_own_the_whole_prefix(clients):
    kv, seen = clients[0], []
    outbox, queue = Outbox(kv, "a/mail", nested_ids=True), WorkQueue(kv, "a/jobs", nested_ids=True)
    kv.txn(then=[outbox.message(b"mail", "ann/1"), queue.item("key", b"job", "ann/1")])
    assert outbox.drain(lambda *got: seen.append(got)) == 1
    assert queue.work(lambda *got: seen.append(got)) == 1
    assert (seen, kv.count("a/")) == ([("ann/1", b"mail"), ("key", b"job")], 0)


def test_an_order_gives_back_no_seats_of_nested_bookings(clients):
    kv, other = clients
    show, vip = Bookings(kv, "show", capacity=99), Bookings(other, "show/vip", capacity=2)
    assert vip.hold("ann", 2, ttl=60)
    assert show.hold("bob", 64, ttl=60)
    assert (show.give_back("vip"), show.give_back("bob"), vip.free()) == (0, 64, 0)
