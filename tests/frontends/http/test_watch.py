"""Server-sent events: whole revisions, resumed without a gap."""

import asyncio
import json

import pytest

from kvraft.core.format.commands import Delete, Put, Txn
from kvraft.scheduling.scheduler import Priority
from tests.support.nodes.http_node import close

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


class Events:
    """An open stream, read as a browser reads it."""

    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        self.last_id = None

    async def next(self):
        """The next event: its type and data."""
        kind, data = "message", None
        while True:
            line = (await asyncio.wait_for(self._reader.readline(), 20)).decode().rstrip("\r\n")
            name, _, value = line.partition(": ")
            match name:
                case "id":
                    self.last_id = value
                case "event":
                    kind = value
                case "data":
                    data = json.loads(value)
                case "" if data is not None:
                    return kind, data

    async def close(self):
        await close(self._writer)


async def opened(http, target, **headers):
    reader, writer = await http.open()
    lines = "".join(f"{name.replace('_', '-')}: {text}\r\n" for name, text in headers.items())
    # HTTP/1.0, so that the body is not in chunks
    writer.write(f"GET {target} HTTP/1.0\r\nHost: localhost\r\n{lines}\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    return Events(reader, writer), head


async def test_every_change_comes_with_its_revision(http):
    http.node.apply(Put(b"a/1", b"one"))
    events, head = await opened(http, "/v1/watch?prefix=a/&after=1")
    assert b" 200 " in head.splitlines()[0]
    for header in (b"text/event-stream", b"no-store", b"X-Accel-Buffering: no", b"nosniff"):
        assert header in head
    kind, first = await events.next()
    assert (kind, first["type"], first["entry"]["value"], events.last_id) == (
        "message",
        "put",
        "one",
        "2",
    )
    http.node.apply(Put(b"b", b"another"))
    http.node.apply(Delete(b"a/1"))
    _, second = await events.next()
    assert (second["type"], second["cause"], second["entry"]) == (
        "delete", "request", {"key": "a/1", "mod_revision": 4},
    )  # fmt: skip
    await events.close()


async def test_a_partly_sent_revision_is_sent_again(http):
    """Only the last event of a revision has an id, from which a browser goes on."""
    http.node.apply(Txn(None, tuple(Put(b"a/%d" % each, b"v") for each in range(3)), ()))
    http.node.apply(Put(b"a/9", b"v"))
    events, _ = await opened(http, "/v1/watch?prefix=a/&after=1")
    seen = []
    for _ in range(4):
        _, change = await events.next()
        seen.append((change["entry"]["key"], events.last_id))
    assert seen == [("a/0", "1"), ("a/1", "1"), ("a/2", "2"), ("a/9", "3")]
    await events.close()
    again, _ = await opened(http, "/v1/watch?prefix=a/&after=1", Last_Event_ID="2")
    assert (await again.next())[1]["entry"]["key"] == "a/9"
    await again.close()


async def test_large_values_are_converted_as_bulk_work(http):
    http.node.apply(Txn(None, tuple(Put(b"%d" % each, b"x" * 40_000) for each in range(3)), ()))
    events, _ = await opened(http, "/v1/watch?after=1")
    assert len((await events.next())[1]["entry"]["value"]) == 40_000
    await events.close()
    assert (waits := http.node.scheduler.usage()[Priority.BULK].waits) > 0
    assert len((await http.ask("GET", "/v1/kv?values=true")).json["keys"]) == 3
    assert http.node.scheduler.usage()[Priority.BULK].waits > waits


async def test_a_watch_from_now_on_reports_its_first_revision(http):
    http.node.apply(Put(b"a", b"1"))
    reader, writer = await http.open()
    writer.write(b"GET /v1/watch?key=a HTTP/1.0\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"id: 2\n\n")
    await close(writer)


@pytest.mark.parametrize(
    ("known", "reason", "more"),
    [("2", "COMPACTED", {"oldest_revision": 6}), ("500", "FUTURE", {}), ("x", "INVALID", {})],
)
async def test_an_event_source_that_cannot_resume_gets_the_reason(http, known, reason, more):
    """At any status but 200 an `EventSource` gives up, and tells its page only `error`."""
    for number in range(5):
        http.node.apply(Put(b"a", b"%d" % number))
    http.node.machine._history.compacted_revision = 5
    told = await http.ask("GET", "/v1/watch", Last_Event_ID=known)
    assert (told.status, told.json["reason"]) == (410 if reason == "COMPACTED" else 400, reason)
    browser = {"Last_Event_ID": known, "Accept": "text/event-stream"}
    events, head = await opened(http, "/v1/watch", **browser)
    assert b" 200 " in head.splitlines()[0]
    kind, problem = await events.next()
    assert (kind, problem["reason"]) == ("end", reason)
    assert problem.items() >= more.items()
    await events.close()


async def test_a_browser_connects_again_until_there_is_a_majority(http):
    http.node.watches.stop("the node is stopping")
    told = await http.ask("GET", "/v1/watch?after=1")
    assert (told.status, told.json["reason"]) == (503, "SHUTTING_DOWN")
    events, head = await opened(http, "/v1/watch?after=1", Accept="text/event-stream")
    assert b" 200 " in head.splitlines()[0]
    kind, problem = await events.next()
    assert (kind, problem["reason"]) == ("end", "SHUTTING_DOWN")
    await events.close()


async def test_a_stopping_node_ends_the_stream_with_the_reason(http):
    events, _ = await opened(http, "/v1/watch?after=1")
    http.grpc.services.stop()
    kind, problem = await events.next()
    assert (kind, problem["reason"], problem["leader"]) == ("end", "SHUTTING_DOWN", "n1")
    await events.close()


@pytest.mark.parametrize(
    ("target", "headers", "named"),
    [
        ("/v1/watch?key=a&prefix=b", {}, "key and prefix"),
        ("/v1/watch?from=1", {}, "from"),
        ("/v1/watch?after=x", {}, "after"),
        (f"/v1/watch?after={2**63 - 1}", {}, "after"),
        ("/v1/watch?after=500", {}, "only at revision 1"),  # kept from another cluster
        ("/v1/watch", {"Last-Event-ID": "9" * 5000}, "Last-Event-ID"),
        ("/v1/watch", {"Last-Event-ID": "abc"}, "Last-Event-ID"),
        ("/v1/watch", {"Last-Event-ID": "500"}, "only at revision 1"),  # it was of another cluster
    ],
)
async def test_a_mistake_is_refused_by_name(http, target, headers, named):
    told = await http.ask("GET", target, **headers)
    assert (told.status, named in told.json["detail"]) == (400, True)
