"""`get_many`, `count`, and `list` with a limit or in reverse."""

from random import Random

import pytest

from kvraft_client import (
    Client,
    InvalidRequest,
    PermissionDenied,
    RevisionUnavailable,
    UpgradePending,
)
from kvraft_client.recipes import Bookings
from tests.support.client.many_keys import fill, keys_of, numbered
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures


@pytest.mark.tier("slow")
def test_get_many_returns_an_item_for_each_key_with_one_request(connect, start):
    node = start()
    kv = connect(node)
    first = kv.put("a", "1")
    kv.put("b", "2")
    assert kv.get_many([]) == []
    found = kv.get_many(iter(["none", "b", b"a", "b"]))
    assert (found, len(node.named("Get"))) == ([None, "2", "1", "2"], 1)
    assert found[2].cluster_id == first.cluster_id
    assert kv.get_many(["b", "a"], revision=first.mod_revision) == [None, "1"]


@pytest.mark.tier("slow")
def test_get_many_exceeds_the_limits_of_one_request(kv):
    keys = fill(kv, numbered("p/", 600))
    for key in keys[:4]:
        kv.put(key, b"x" * 1_500_000)
    assert kv.get_many(keys) == list(kv.list("p/"))


def test_mistaken_arguments_are_refused(kv):
    with pytest.raises(TypeError, match="collection"):
        kv.get_many("ab")
    with pytest.raises(TypeError, match="get_many"):
        kv.get(["a", "b"])
    with pytest.raises(InvalidRequest):
        kv.get_many(["a", "b" * 2_049])
    with pytest.raises(InvalidRequest, match="limit"):
        kv.list(limit=-1)
    with pytest.raises(RevisionUnavailable):
        kv.count(revision=99)


@pytest.mark.tier("slow")
def test_a_listing_asks_only_for_what_it_returns(connect, start):
    node = start()
    kv = connect(node)
    keys = fill(kv, numbered("p/", 9))
    assert kv.list("p/", limit=0) == []
    assert keys_of(kv.list("p/", limit=2)) == keys[:2]
    assert keys_of(kv.list("p/", limit=4, reverse=True, page_size=3)) == keys[::-1][:4]
    assert [each.limit for each in node.named("List")] == [2, 3, 1]
    assert keys_of(kv.list("p/", limit=1 << 40)) == keys
    assert (kv.count("p/"), kv.count("q/")) == (9, 0)


@pytest.mark.tier("slow")
def test_counts_and_listings_agree_with_a_set_at_every_revision(kv, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.PAGE_READ_KEYS", 2)
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.RANGE_READ_EVENTS", 7)
    monkeypatch.setattr("kvraft.api.native.keys.SHORT_PAGE", 3)
    chance, names = Random(1), [b"\0", b"a", b"a\0", *numbered("a", 12), b"\xff" * 2_048]
    states = {1: set()}
    assert kv.count(revision=1) == 0
    for revision in range(2, 60):
        key, before = chance.choice(names), states[revision - 1]
        kv.delete(key) if key in before else kv.put(key, "")
        states[revision] = before ^ {key}
    for revision, keys in [*states.items(), *[(None, states[59])] * 10] * 3:
        start, end = sorted(chance.sample([b"", *names], 2))
        span = {"start": start, "end": chance.choice([end, None]), "revision": revision}
        within = [key for key in keys if start <= key and (span["end"] is None or key < end)]
        assert kv.count(**span) == len(within)
        limit, reverse = chance.choice([None, 1, 5]), chance.random() < 0.8
        listed = kv.list(**span, limit=limit, reverse=reverse, page_size=chance.randrange(4))
        assert keys_of(listed) == sorted(within, reverse=reverse)[:limit]


def test_an_older_node_is_refused(start):
    def serve(request, _context):
        request.reverse = request.count_only = False

    node = start()
    node.script.update(List=[serve] * 2)
    with Client(node.endpoint) as kv:
        for read in lambda: kv.count("p/"), lambda: list(kv.list("p/", reverse=True)):
            with pytest.raises(UpgradePending):
                read()


@pytest.mark.tier("slow")
def test_reads_need_the_right_to_all_their_keys(closed_node):  # noqa: F811 - the fixture
    keys = fill(closed_node.admin, numbered("p/", 3))
    past = closed_node.admin.put("secret", "").mod_revision
    with closed_node.client(token=closed_node.user("app", "read p/")) as kv:
        for revision in (None, past):
            assert kv.count("p/", revision=revision) == 3
            assert keys_of(kv.get_many(keys, revision=revision)) == keys
            assert (
                keys_of(kv.list("p/", reverse=True, page_size=1, revision=revision)) == keys[::-1]
            )
            with pytest.raises(PermissionDenied):
                kv.get_many([*keys, "secret"], revision=revision)
            with pytest.raises(PermissionDenied):
                kv.count("p", revision=revision)
            with pytest.raises(PermissionDenied):
                next(kv.list(end="p0", limit=1, reverse=True, revision=revision))


@pytest.mark.tier("slow")
def test_bookings_count_their_seats_without_listing_them(connect, start):
    node = start()
    hall = Bookings(connect(node), "hall", capacity=5)
    assert hall.hold("ann", 3, ttl=60)
    assert hall.free() == 2
    assert [each.count_only for each in node.named("List")] == [True]
