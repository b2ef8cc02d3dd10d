"""Pitfalls of libnghttp2 and its binding. These tests must pass before the binding is upgraded."""

import pytest

from kvraft.frontends.grpc.nghttp2 import engine
from kvraft.v1 import kv_pb2, watch_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

GET = kv_pb2.GetRequest(key=b"k")
WATCH = watch_pb2.WatchRequest(key=b"k")
WINDOW = 1 << 16


async def test_paused_streams_are_held_at_their_window_and_block_no_other_call(tls):
    request = h2.message(b"\x08\x01\x7a\xf6\x07" + bytes(1_014))  # 1 KiB, with an unknown field
    async with serving(tls, stream_window_bytes=WINDOW, keepalives_in_flight=1) as served:
        served.node.hold = True
        client, streams = await served.connect(), range(1, 13, 2)
        await client.round_trip()
        for stream in streams:
            client.send(h2.headers(stream, "LeaseService/KeepAlive"), h2.data(stream, request * 64))
        client.send(h2.call(13, "ClusterService/Status", b""))
        assert (await client.reply(13)).status == 0
        await client.round_trip()
        assert [client.replies[stream].granted for stream in streams] == [0] * 6
        assert 6 * 60_000 < served.budget.used < 6 * 80_000

        served.node.hold = False
        served.node.release()
        await client.until(lambda: all(len(client.replies[s].messages) == 64 for s in streams))
        await client.until(lambda: all(client.replies[stream].granted for stream in streams))


@pytest.mark.parametrize("method", ["KVService/Missing", "LeaseService/KeepAlive"])
async def test_the_data_of_ended_streams_is_returned_to_the_connection(monkeypatch, method):
    monkeypatch.setattr(engine, "CONNECTION_WINDOW", 1 << 17)
    async with serving() as served:
        client = await served.connect()
        for stream in range(1, 101, 2):  # three times the window
            body = h2.data(stream, h2.message(bytes(4_000))) * 2  # the second frame is held
            client.send(h2.headers(stream, method), body, h2.reset(stream))
            await client.round_trip()
        assert (client.goaways, client.replies[0].granted > 300_000) == ([], True)


async def test_a_connection_that_loses_its_window_is_replaced_before_it_stalls(monkeypatch):
    """The binding loses the bytes of a DATA frame whose stream is reset in the middle of it."""
    monkeypatch.setattr(engine, "CONNECTION_WINDOW", 1 << 17)
    async with serving(keepalive_ms=60_000) as served:
        client = await served.connect()
        await client.round_trip()
        (connection,) = served.connections
        for stream in range(1, 15, 2):
            frame = h2.data(stream, b"\0\0\1\0\0".ljust(h2.FRAME_BYTES))
            before = connection.engine._session.local_window_size
            client.send(h2.headers(stream, "KVService/Put"), frame[:-1])
            left = before - h2.FRAME_BYTES + 1
            await eventually(lambda left=left: connection.engine._session.local_window_size == left)
            connection._streams[stream].expire()
            await client.until(lambda stream=stream: client.replies[stream].reset is not None)
            client.send(frame[-1:])
            await eventually(lambda left=left: connection.engine._session.local_window_size < left)
        await client.closed()
        assert client.goaways == [(h2.HUGE, h2.NO_ERROR), (13, h2.NO_ERROR)]


@pytest.mark.parametrize("stream_window", [0, h2.HUGE], ids=["closed window", "full socket"])
async def test_a_handler_waits_while_its_client_does_not_read(tls, stream_window):
    async with serving(tls) as served:
        backup = served.node.backup
        backup.data = bytes(20 << 20)
        client = await served.connect(h2.opening(stream_window))
        client.send(h2.call(1, "ClusterService/Snapshot", b""))
        await eventually(lambda: served.budget.used)
        other = await served.connect()
        for _ in range(50):
            await other.round_trip()
        (connection,) = (each for each in served.connections if each._streams)
        assert connection.engine.unsent() + connection._transport.get_write_buffer_size() < 1 << 20
        assert not backup.closed

        client.send(h2.stream_windows(h2.HUGE))
        reply = await client.reply(1)
        assert (reply.status, len(reply.body) > 20 << 20) == (0, True)


async def test_a_stream_that_is_closed_by_sending_is_released_without_further_input():
    async with serving() as served:
        client = await served.connect()
        await client.round_trip()
        client.send(h2.call(1, "KVService/Get", GET))
        await client.reply(1)
        assert served.router.open_streams == 0


@pytest.mark.parametrize(
    "method", ["KVService/Get", "KVService/Missing", "KVService/Pipeline", "WatchService/Watch"]
)
@pytest.mark.parametrize("request_", [GET, b"\xff"], ids=["valid", "malformed"])
async def test_a_stream_may_be_closed_before_its_events_are_handled(method, request_):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, method, request_), h2.reset(1), h2.call(3, "KVService/Get", GET))
        assert ((await client.reply(3)).status, client.replies[1].status) == (0, None)


@pytest.mark.parametrize("stream_window", [0, 3, h2.HUGE])
async def test_the_status_arrives_before_the_reset_of_an_unfinished_request(stream_window):
    async with serving() as served:
        client = await served.connect(h2.opening(stream_window))
        client.send(h2.headers(1, "KVService/Get"), h2.data(1, h2.message(GET)))
        reply = client.replies[1]
        await client.until(lambda: reply.fields or reply.reset is not None)
        await client.round_trip()
        client.send(h2.stream_windows(h2.HUGE))
        await client.until(lambda: reply.reset is not None)
        assert (len(reply.messages), reply.status, reply.reset) == (1, 0, h2.NO_ERROR)


async def test_a_client_may_cancel_any_number_of_calls():
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Get"), h2.reset(1) * 2_000)
        client.send(*(h2.call(s, "WatchService/Watch", WATCH) for s in range(3, 2_403, 2)))
        await eventually(lambda: len(served.node.watches) == 1_200)
        client.send(*map(h2.reset, range(3, 2_403, 2)), h2.call(2_403, "KVService/Get", GET))
        assert ((await client.reply(2_403)).status, client.goaways) == (0, [])


@pytest.mark.parametrize(
    "frames",
    [
        h2.frame(h2.HEADERS, 0, 3, h2.block("KVService/Get"))
        + h2.frame(h2.CONTINUATION, 0, 3, h2.literal("a", "x" * 16_000)) * 3,
        h2.frame(h2.HEADERS, 0, 3, h2.block("KVService/Get")) + h2.frame(h2.CONTINUATION, 0, 3) * 9,
        h2.headers(3, "KVService/Get", **{f"a{number}": "" for number in range(300)}),
        h2.frame(h2.DATA, 0, 0),
    ],
    ids=["long header", "CONTINUATION frames", "many headers", "protocol error"],
)
async def test_a_failed_engine_ends_its_connection_and_its_calls(tls, frames):
    async with serving(tls) as served:
        client = await served.connect()
        client.send(h2.call(1, "WatchService/Watch", WATCH))
        await client.until(lambda: client.replies[1].messages)
        client.send(frames)
        await client.closed()
        await eventually(lambda: not served.held())


async def test_a_call_that_a_goaway_frame_reports_as_unprocessed_is_not_applied():
    """The engine accepts new streams until the frame has been sent, and clients repeat them."""
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, "WatchService/Watch", WATCH))
        await client.round_trip()
        (connection,) = served.connections
        client.answers_pings = False
        connection.leave()
        late = h2.call(3, "KVService/Put", kv_pb2.PutRequest(key=b"k"))
        connection._parse(h2.frame(h2.PING, h2.ACK, 0, b"shutdown"), (0.0, 0))
        connection._parse(late, (0.0, 0))
        await client.until(lambda: (1, h2.NO_ERROR) in client.goaways)
        assert served.node.submitted == []
