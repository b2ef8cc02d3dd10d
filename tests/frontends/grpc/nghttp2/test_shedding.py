"""A node that cannot keep up with its input rejects late writes, and serves everything else."""

import asyncio
import socket
from itertools import count

import pytest

from kvraft.core.format.commands import LeaseGrant, Put
from kvraft.etcd import kv_pb2 as etcd_pb2
from kvraft.frontends.grpc.nghttp2 import connection
from kvraft.scheduling.scheduler import Priority
from kvraft.v1 import kv_pb2, lease_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

PUT = kv_pb2.PutRequest(key=b"k", value=bytes(200))
STREAMS = range(1, 1_201, 2)
FEW = range(1, 21, 2)
ETCD_PUT = "/etcdserverpb.KV/Put"
NO_TIME_S = 1e-6
"""With this budget, a loop iteration parses one slice of input."""
ALWAYS_LATE = {"queue_wait_ms": 0, "burst_ms": 0, "waiting_writes": 50}


def puts(served):
    return sum(isinstance(command, Put) for command, _ in served.node.submitted)


def rejections(served):
    return {cause: count for cause, count in served.node.admission.rejected.items() if count}


def fill_retry_queue(served, rejects):
    """Make an overload last, and let `rejects` decide about each new write of etcd's API."""
    retries = served.node.retries
    retries.policy._waited_s, retries.is_overloaded = 60.0, rejects


async def test_late_writes_are_not_applied_but_reads_and_revocations_are_served(tls):
    async with serving(tls, NO_TIME_S, ALWAYS_LATE) as served:
        served.node.apply(LeaseGrant(60_000, 7))
        others = {
            401: h2.call(401, "KVService/Get", kv_pb2.GetRequest(key=b"k")),
            403: h2.call(403, "LeaseService/Revoke", lease_pb2.RevokeRequest(lease_id=7)),
        }
        client = await served.connect()
        client.send(*(others.get(n) or h2.call(n, "KVService/Put", PUT) for n in STREAMS))
        replies = {stream: await client.reply(stream) for stream in STREAMS}

        assert [replies.pop(stream).status for stream in others] == [0, 0]
        rejected = [each for each in replies.values() if each.status]
        assert {each.error for each in rejected} == {("OVERLOAD", "NOT_APPLIED")}
        assert {each.reset for each in rejected} == {None}
        assert len(rejected) > len(STREAMS) / 4
        assert puts(served) == len(replies) - len(rejected)
        assert replies[STREAMS[49]].status == 0, "a short queue is served, however long it waits"
        assert rejections(served) == {"input_wait": len(rejected)}
        assert served.node.scheduler.usage()[Priority.CONSENSUS].waits == 0


async def test_an_etcd_client_gets_the_error_that_etcd_has_for_overload():
    async with serving(None, NO_TIME_S, ALWAYS_LATE) as served:
        fill_retry_queue(served, lambda *_: True)
        client = await served.connect()
        client.send(h2.call(1, ETCD_PUT, etcd_pb2.PutRequest(key=b"k")))
        reply = await client.reply(1)
        assert (reply.status, reply.fields["grpc-message"]) == (8, "etcdserver: too many requests")
        assert served.node.submitted == []


async def test_accepted_writes_are_answered_although_heavy_work_gets_no_time():
    async with serving(None, NO_TIME_S, ALWAYS_LATE) as served:
        heavy = served.node.scheduler._classes[Priority.HEAVY]
        numbers = count()

        def is_late(*_):
            heavy.is_resting |= (number := next(numbers)) == 3
            return number not in range(3, 15)

        served.services.gateway._is_late = is_late
        client = await served.connect()
        client.send(*(h2.call(n, "KVService/Put", PUT) for n in STREAMS))
        await client.until(lambda: any(each.messages for each in client.replies.values()))
        assert heavy.is_resting
        heavy.is_resting = False


async def test_the_writes_that_arrive_together_are_rejected_together_and_all_counted():
    async with serving() as served:
        shedder, asked = served.router.shedder, []
        fill_retry_queue(served, lambda *_: asked.append(1) or True)
        client = await served.connect()
        put, get = etcd_pb2.PutRequest(key=b"k"), kv_pb2.GetRequest(key=b"k")
        client.send(*(h2.call(n, ETCD_PUT, put) for n in FEW), h2.call(99, "KVService/Get", get))
        assert {(await client.reply(stream)).status for stream in FEW} == {8}
        assert (await client.reply(99)).status == 0
        assert (len(asked), shedder.policy.writes) == (1, len(FEW))
        assert rejections(served) == {"retry_wait": len(FEW)}

        fill_retry_queue(served, lambda *_: False)
        client.send(h2.call(101, ETCD_PUT, put))
        await client.until(lambda: served.node.submitted or client.replies[101].has_ended)
        assert served.node.submitted


async def test_a_rejection_for_a_short_timeout_does_not_extend_to_longer_timeouts():
    async with serving() as served:
        fill_retry_queue(served, lambda _connection, left_s, *_: left_s < 5)
        client = await served.connect()
        put, timeouts = etcd_pb2.PutRequest(key=b"k"), {1: "5S", 3: "1M", 5: "4S"}
        client.send(*(h2.call(n, ETCD_PUT, put, **{"grpc-timeout": timeouts[n]}) for n in timeouts))
        assert [(await client.reply(stream)).status for stream in timeouts] == [8, 0, 8]


async def test_timeouts_that_differ_by_microseconds_share_one_decision():
    async with serving() as served:
        asked = []
        fill_retry_queue(served, lambda _connection, left_s, *_: asked.append(left_s) or True)
        client = await served.connect()
        put, timeouts = etcd_pb2.PutRequest(key=b"k"), {1: "4999001u", 3: "4999990u"}
        client.send(*(h2.call(n, ETCD_PUT, put, **{"grpc-timeout": timeouts[n]}) for n in timeouts))
        assert [(await client.reply(stream)).status for stream in timeouts] == [8, 8]
        assert len(asked) == 1


async def test_only_a_limited_number_of_rejected_writes_may_wait_for_their_requests(monkeypatch):
    monkeypatch.setattr(connection, "REJECTED_WRITES", 3)
    async with serving() as served:
        fill_retry_queue(served, lambda *_: True)
        client = await served.connect()
        client.send(*(h2.headers(stream, ETCD_PUT) for stream in FEW))
        assert {(await client.reply(stream)).status for stream in FEW[3:]} == {8}
        assert not any(client.replies[stream].has_ended for stream in FEW[:3])

        client.send(h2.reset(1), h2.reset(3), h2.data(5, b"", end=True))
        reply = await client.reply(5)
        assert (reply.status, reply.reset) == (8, None)
        client.send(*(h2.headers(stream, ETCD_PUT) for stream in (101, 103, 105, 107)))
        await client.reply(107)
        assert not client.replies[105].has_ended, "the ended calls have made room"


async def test_the_frames_of_two_streams_keep_their_messages_apart():
    async with serving() as served:
        for lease_id in (7, 300):
            served.node.apply(LeaseGrant(60_000, lease_id))
        small, large = (h2.message(lease_pb2.KeepAliveRequest(lease_id=n)) for n in (7, 300))
        client = await served.connect()
        client.send(
            *(h2.headers(stream, "LeaseService/KeepAlive") for stream in (1, 3)),
            *(h2.data(1, part) for part in (small, large, small[:3])),
            h2.data(3, large) * 2,
            h2.data(1, small[3:]),
            h2.data(1, large, end=True),
            h2.data(3, small, end=True),
        )
        for stream, lease_ids in {1: [7, 300, 7, 300], 3: [300, 300, 7]}.items():
            responses = map(
                lease_pb2.KeepAliveResponse.FromString, (await client.reply(stream)).messages
            )
            assert [each.lease_id for each in responses] == lease_ids


@pytest.mark.parametrize(
    "limit", [{"queue_wait_ms": 60_000}, {"burst_ms": 60_000}, {"waiting_writes": 1_000}]
)
async def test_a_burst_within_any_of_the_limits_is_served(limit):
    async with serving(None, NO_TIME_S, ALWAYS_LATE | limit) as served:
        client = await served.connect()
        client.send(*(h2.call(stream, "KVService/Put", PUT) for stream in STREAMS))
        assert {(await client.reply(stream)).status for stream in STREAMS} == {0}


async def test_late_keepalives_are_answered_although_heavy_work_gets_no_time():
    async with serving(None, NO_TIME_S, {"queue_wait_ms": 1}) as served:
        served.node.apply(LeaseGrant(60_000, 7))
        heavy = served.node.scheduler._classes[Priority.HEAVY]
        keepalive = h2.message(lease_pb2.KeepAliveRequest(lease_id=7))
        client = await served.connect()
        client.send(h2.headers(1, "LeaseService/KeepAlive"), h2.data(1, keepalive * 3))
        await client.until(lambda: len(client.replies[1].messages) == 3)
        heavy.is_resting = True
        client.send(h2.data(1, keepalive) * 1_100, h2.data(1, b"", end=True))
        reply = await client.reply(1)
        heavy.is_resting = False
        assert (reply.status, len(reply.messages)) == (0, 1_103)


async def test_reading_ahead_is_bounded_and_ends_with_the_connection():
    async with serving(None, NO_TIME_S, buffer_bytes=1 << 20) as served:
        shedder, most = served.router.shedder, []
        on_queued = shedder.on_queued
        shedder.on_queued = lambda *args: (on_queued(*args), most.append(shedder.waiting_bytes))
        client = await served.connect()
        large = kv_pb2.PutRequest(key=b"k", value=bytes(5_000))
        client.send(*(h2.call(stream, "KVService/Put", large) for stream in STREAMS))
        await client.reply(STREAMS[100])
        await served.disconnect_all()
        assert 1 << 17 <= max(most) <= (1 << 17) + (256 << 10)
        assert shedder.waiting_bytes == 0


async def test_input_that_waits_is_still_parsed_after_the_client_has_closed_its_side():
    async with serving(None, NO_TIME_S) as served:
        client = await served.connect()
        client.send(*(h2.call(stream, "KVService/Put", PUT) for stream in STREAMS))
        client._writer.write_eof()
        await client.closed()
        assert puts(served) == len(STREAMS)


async def test_a_connection_that_fails_after_the_client_has_closed_its_side_is_released():
    """The node no longer reads the socket, so it could not notice a reset while it waited for the
    client to receive the last responses.
    """
    async with serving(None, NO_TIME_S, keepalive_ms=3_600_000) as served:
        served.put(b"unread", bytes(30_000))
        get = h2.call(1, "KVService/Get", kv_pb2.GetRequest(key=b"unread"))
        writes = [h2.call(stream, "KVService/Put", PUT) for stream in STREAMS[1:300]]
        violation = h2.data(9_999, b"the stream is idle")
        host, _, port = served.server.address.rpartition(":")
        loop = asyncio.get_running_loop()
        with socket.socket() as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            sock.setblocking(False)
            await loop.sock_connect(sock, (host, int(port)))
            await loop.sock_sendall(sock, h2.opening())
            (accepted,) = await eventually(lambda: tuple(served.connections))
            await loop.sock_sendall(sock, b"".join([get, *writes, violation, *writes]))
            sock.shutdown(socket.SHUT_WR)
            await eventually(lambda: accepted._output.is_closed)
        await served.disconnect_all()
