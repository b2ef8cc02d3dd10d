"""WatchService.History: pages of past changes, with their times and users."""

from unittest.mock import patch

import pytest

from kvraft.api.services import Services
from kvraft.core.format.commands import Delete, Entry, Put, Txn
from kvraft.core.format.versions import ACCESS_SINCE
from kvraft.core.tables import history_search
from kvraft.core.tables.history import Cause, Chunk, Event, History, Revision
from kvraft.v1 import kv_pb2, watch_pb2
from tests.support.core.states import alter, apply_entry
from tests.support.nodes.grpc_wire import failing
from tests.support.nodes.http_node import serving
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio
EVERYTHING = (kv_pb2.KeyRange(),)


async def pages(node, ranges=EVERYTHING, **fields):
    services = Services(node)
    handle = services.methods["/kvraft.v1.WatchService/History"].handler
    request, found = watch_pb2.HistoryRequest(ranges=ranges, **fields), []
    while not found or found[-1].HasField("next"):
        if found:
            request.position.CopyFrom(found[-1].next)
        found.append(await handle(request, services.gateway.context("test", None, None)))
    return found


def changes(found):
    return [(each.entry.mod_revision, each.entry.key) for page in found for each in page.events]


def put_all(node, *keys, value=b""):
    node.apply(Txn(None, tuple(Put(key, value) for key in keys), ()))


def only(key):
    return kv_pb2.KeyRange(start=key, end=key + b"\0")


@pytest.mark.parametrize("limit", [1, 2, 3, 0])
async def test_every_change_is_returned_once_whatever_the_page_size(node, limit):
    put_all(node, b"a", b"hidden", b"b", b"c")
    node.apply(Delete(b"a"))
    put_all(node, b"hidden")
    put_all(node, b"c", b"a")
    ranges = [kv_pb2.KeyRange(start=b"b", end=b"d"), only(b"a"), only(b"c")]

    found = await pages(node, ranges, limit=limit)

    assert changes(found) == [(5, b"a"), (5, b"c"), (3, b"a"), (2, b"c"), (2, b"b"), (2, b"a")]
    assert changes(await pages(node, ranges, after_revision=3)) == [(5, b"a"), (5, b"c")]


@pytest.mark.parametrize("limit", [4, 5, 0])
async def test_a_page_is_built_in_steps(node, monkeypatch, limit):
    monkeypatch.setattr("kvraft.api.native.watches.HISTORY_STEP_EVENTS", 2)
    for _ in range(3):
        put_all(node, b"a", b"b", b"c")

    found = await pages(node, limit=limit)

    assert changes(found) == [(number, key) for number in (4, 3, 2) for key in (b"c", b"b", b"a")]
    assert len(found[0].events) == (limit or 9)


async def test_a_call_searches_a_bounded_part_of_a_long_history(node, monkeypatch):
    monkeypatch.setattr(history_search, "SEARCHED_EVENTS", 50)
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_EVENTS", 50)
    put_all(node, b"rare")
    for _ in range(12):  # several chunks, with revisions that span two of them
        put_all(node, *(b"noise/%d" % each for each in range(40)), value=b"x" * 5000)
    put_all(node, b"rare")

    found = await pages(node, [only(b"rare")])

    assert changes(found) == [(15, b"rare"), (2, b"rare")]
    assert len(found) >= 4
    assert all(not page.next.key for page in found), "a position names no other key"
    everything = changes(await pages(node, max_value_bytes=0))
    assert len(everything) == len(set(everything)) == 482


async def test_a_page_inside_a_revision_does_not_create_the_earlier_pages_events(node, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_EVENTS", 8)
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_EXTEND_EVENTS", 8)
    keys = [b"%02d" % number for number in range(40)]
    put_all(node, *keys[:3])
    put_all(node, *keys)

    with patch.object(Chunk, "event", autospec=True, side_effect=Chunk.event) as event:
        found = await pages(node, limit=1)

    assert changes(found) == [(3, key) for key in keys[::-1]] + [(2, key) for key in keys[2::-1]]
    assert event.call_count <= 2 * len(found)


async def test_a_position_does_not_reveal_whether_another_key_has_changed(node):
    put_all(node, b"a", b"hidden")

    for key in (b"hidden", b"absent"):
        position = watch_pb2.HistoryPosition(revision=2, key=key)
        assert changes(await pages(node, [only(b"a")], position=position)) == []


async def test_large_values_shorten_a_page_or_are_omitted(node):
    for _ in range(3):
        node.apply(Put(b"large", b"x" * 600_000))

    assert [len(page.events) for page in await pages(node)] == [1, 1, 1]
    (page,) = await pages(node, max_value_bytes=10)
    assert [each.entry.value_omitted for each in page.events] == [True] * 3
    assert page.ByteSize() < 200


async def test_the_response_says_where_the_history_ends(node: ScriptedNode):
    machine = node.machine
    alter(machine, limits=type(machine.store.limits)(history_revisions=2, history_ms=0))
    for number in range(1, 6):
        alter(machine, version=ACCESS_SINCE)
        apply_entry(machine, Entry(number, (Put(b"a", b""),), 1000 * number))

    (page,) = await pages(node)

    assert [(each.entry.mod_revision, each.time_ms) for each in page.events] == [
        (6, 5000),
        (5, 4000),
    ]
    assert (page.oldest_revision, page.oldest_time_ms) == (5, 4000)


async def test_a_search_returns_the_user_and_the_time():
    history = History()
    event = Event(b"a", (b"", 2, 2, 1, 0), None, Cause.REQUEST)
    history.append(Revision(2, 7, (event,), "alice", 1234))

    assert list(history_search.search(history, [b""], 0, 2).changes) == [
        (2, event, ("alice", 1234))
    ]


async def test_a_request_without_a_range_is_rejected(wire):
    history = wire.channel.unary_unary("/kvraft.v1.WatchService/History")
    assert "ranges" in (await failing(history(b""))).message


async def test_a_change_without_a_time_shows_none_over_http():
    async with serving() as http:
        http.node.apply(Put(b"a", b""))
        (event,) = (await http.json("WatchService/History", {"ranges": [{}]})).json["events"]
    assert event.keys() == {"type", "cause", "entry"}
