"""Deadlines, keepalives, limits on calls, and the ways in which the node ends a connection."""

import asyncio

import pytest

from kvraft.api.common.errors import StatusCode
from kvraft.frontends.grpc.nghttp2 import frontend, lifetime
from kvraft.frontends.grpc.status import TOO_MANY_CALLS
from kvraft.v1 import kv_pb2, watch_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.asyncio

GET = kv_pb2.GetRequest(key=b"k")
WATCH = watch_pb2.WatchRequest(key=b"k")


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch):
    monkeypatch.setattr(frontend, "CHECK_S", 0.01)


def gets(streams, **metadata):
    return b"".join(h2.call(stream, "KVService/Get", GET, **metadata) for stream in streams)


# -- Deadlines


@pytest.mark.parametrize(
    "frames",
    [
        h2.call(1, "WatchService/Watch", WATCH, grpc_timeout="50m"),
        h2.headers(1, "KVService/Pipeline", grpc_timeout="50m"),
        h2.headers(1, "KVService/Put", grpc_timeout="50m"),
        h2.headers(1, "ClusterService/Status", grpc_timeout="50m") + h2.data(1, b"\0\0"),
    ],
    ids=["watch", "pipeline", "no request", "half a request"],
)
async def test_a_call_ends_at_its_deadline(frames):
    async with serving() as served:
        client = await served.connect()
        client.send(frames)
        assert (await client.reply(1)).status == StatusCode.DEADLINE_EXCEEDED
        await eventually(lambda: served.held().keys() == {"connections"})


async def test_an_unread_response_is_dropped_at_its_deadline():
    async with serving() as served:
        client = await served.connect(h2.opening(0))
        client.send(gets([1], grpc_timeout="200m"))
        assert (await client.reply(1)).reset == h2.CANCEL
        await eventually(lambda: served.held().keys() == {"connections"})


@pytest.mark.tier("slow")
async def test_a_deadline_on_a_slow_connection_ends_no_other_call(tls):
    async with serving(tls) as served:
        served.put(b"k")
        client, streams = await served.connect(), range(1, 41, 2)
        client.send(gets(streams))
        await eventually(lambda: any(each._output.is_full for each in served.connections))
        other = await served.connect()
        for _ in range(20):
            await other.round_trip()
        (slow,) = (each for each in served.connections if each._output.is_full)
        expired = next(iter(slow._output._blocked))
        expired.expire()
        statuses = [(await client.reply(stream)).status for stream in streams]
        assert statuses == [None if stream == expired.id else 0 for stream in streams]


# -- Keepalive and handshake


async def test_a_client_that_answers_pings_stays_connected(tls):
    async with serving(tls, keepalive_ms=20, keepalive_timeout_ms=200) as served:
        client = await served.connect()
        await client.until(lambda: client.pings == 3)
        client.answers_pings = False
        await client.closed()
        assert client.pings == 4


async def test_a_client_that_reads_nothing_is_disconnected(tls):
    async with serving(tls, keepalive_ms=50, keepalive_timeout_ms=50) as served:
        served.put(b"k")
        (await served.connect()).send(gets(range(1, 101, 2)))
        await eventually(lambda: served.budget.used)
        await eventually(lambda: not served.held())


@pytest.mark.parametrize("start", [b"", h2.PREFACE[:10], h2.PREFACE, h2.opening()[:30]])
async def test_an_unfinished_handshake_is_ended(start):
    async with serving(handshake_ms=30, keepalive_ms=60_000) as served:
        await (await served.connect(start)).closed()


# -- Stopping


async def test_a_stop_finishes_the_calls_that_were_sent_before_the_client_knew(tls):
    async with serving(tls) as served:
        client = await served.connect()
        await client.round_trip()
        served.node.hold = True
        stopping = asyncio.create_task(served.server.stop(30))
        await client.until(lambda: client.goaways)
        client.send(gets([1]))
        await client.until(lambda: len(client.goaways) == 2)
        client.send(gets([3]))
        await client.round_trip()
        assert not stopping.done()
        served.node.release()
        await client.closed()
        await stopping
        assert client.goaways == [(h2.HUGE, h2.NO_ERROR), (1, h2.NO_ERROR)]
        assert (client.replies[1].status, client.replies[3].status) == (0, None)


@pytest.mark.parametrize("count", [3, 4, 20])
async def test_a_stop_delivers_the_unread_responses(monkeypatch, tls, count):
    """Depending on their size, the last responses wait in the kernel or in the node."""
    monkeypatch.setattr(lifetime, "ROUND_TRIP_S", 0.01)
    async with serving(tls) as served:
        served.put(b"k", bytes(150_000))
        client, streams = await served.connect(), range(1, 2 * count, 2)
        await client.round_trip()
        client.send(gets(streams))
        await eventually(lambda: len(served.node.barriers) == count)
        stopping = asyncio.create_task(served.server.stop(30))
        await asyncio.wait([stopping], timeout=0.1)
        client.answers_pings = False
        client.send(h2.window(0, 1))  # a closed socket would answer with a reset
        for stream in streams:
            reply = await client.reply(stream)
            assert (reply.status, len(reply.body) > 150_000) == (0, True)
        await client.closed()
        await stopping


async def test_a_stop_ends_the_remaining_calls_after_its_grace_period():
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put"))
        await client.round_trip()
        await served.server.stop(0.02)
        await client.closed()
        assert client.goaways == [(h2.HUGE, h2.NO_ERROR), (1, h2.NO_ERROR)]


@pytest.mark.parametrize("is_leaving", [False, True])
async def test_a_retired_connection_ends_although_it_has_a_watch(monkeypatch, tls, is_leaving):
    monkeypatch.setattr(lifetime, "RETIRE_S", 0.2)
    async with serving(tls) as served:
        client = await served.connect()
        client.send(h2.call(1, "WatchService/Watch", WATCH))
        await client.until(lambda: client.replies[1].messages)
        (retired,) = served.connections
        if is_leaving:
            retired.leave()
        retired.retire()
        served.put(b"k", b"a late change")
        await client.closed()
        assert client.goaways == [(h2.HUGE, h2.NO_ERROR), (1, h2.NO_ERROR)]
        assert b"a late change" in client.replies[1].body


async def test_a_preface_that_waits_for_the_node_does_not_time_out(monkeypatch):
    async with serving() as served:
        client = await served.connect(b"PRI ")
        (connection,) = await eventually(lambda: served.connections)
        turns = []
        with monkeypatch.context() as busy:
            busy.setattr(connection._scheduler, "has_time", lambda: False)
            busy.setattr(connection._unparsed, "_schedule_parsing", lambda **_: turns.append(1))
            client.send(h2.opening()[4:], gets([1]))
            await eventually(lambda: turns)
        connection.check(asyncio.get_running_loop().time() + 11)
        connection._unparsed._parse_all()
        assert (await client.reply(1)).status == 0


# -- Limits on calls


async def test_a_stream_beyond_the_limit_of_its_connection_is_refused():
    async with serving(streams=2) as served:
        client = await served.connect(h2.PREFACE + h2.frame(h2.SETTINGS))  # unaware of the limit
        client.send(*(h2.headers(stream, "KVService/Get") for stream in (1, 3, 5)))
        assert (await client.reply(5)).reset == h2.REFUSED_STREAM
        client.send(h2.reset(1), gets([7]))
        assert (await client.reply(7)).status == 0


async def test_the_limits_on_calls_span_all_connections():
    async with serving(calls=2) as served:
        served.node.hold = True
        first, second = await served.connect(), await served.connect()
        first.send(gets([1, 3]))
        await served.node.until_held(2)
        second.send(gets([1]))
        assert (await second.reply(1)).error == ("OVERLOAD", "NOT_APPLIED")
        second.send(h2.headers(3, "KVService/Get"), h2.headers(5, "KVService/Get"), gets([7]))
        assert (await second.reply(7)).fields["grpc-message"] == TOO_MANY_CALLS.message
        served.node.release()
        assert (await first.reply(3)).status == 0


@pytest.mark.parametrize("has_request", [False, True], ids=["unfinished", "unread"])
async def test_stalled_calls_leave_a_reserve_for_other_clients(has_request):
    async with serving(calls=100, streams=50, reserved_calls=50) as served:
        served.put(b"k")
        for _ in range(5):
            stalled = await served.connect(h2.opening(0))
            for stream in range(1, 101, 2):
                stalled.send(gets([stream]) if has_request else h2.headers(stream, "KVService/Get"))
            await stalled.round_trip()
        client = await served.connect()
        client.send(gets([1]))
        assert (await client.reply(1)).status == 0
