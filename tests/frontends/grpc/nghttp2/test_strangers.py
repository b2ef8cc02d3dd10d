"""Callers without a valid credential have allowances of their own, and give way first."""

import socket
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest

from kvraft.api.access.audit import Audit
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution import strangers as module
from kvraft.core.format.access_commands import AddToken, ChangeUser, Mode, SetAccess, token_digest
from kvraft.replica.access.credentials import ABSENT, Credential
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2
from tests.support.net.raw_http2 import RawClient, data, message
from tests.support.nodes.closed_node import PIPELINE, RECOVERY_TOKEN, bearer, closed_node, token

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

call, headers = (partial(each, te="trailers") for each in (raw_http2.call, raw_http2.headers))
ROOM = 8
SMALL = ServiceLimits(
    calls=ROOM,
    watches=1,
    stranger_calls=ROOM,
    connections=ROOM,
    stranger_bytes=1 << 18,
    buffer_bytes=1 << 18,
    keepalive_ms=100,
    keepalive_timeout_ms=60_000,
)
GET = kv_pb2.GetRequest(key=b"app/k")
READS = kv_pb2.PipelineRequest(calls=[{"id": n, "get": GET} for n in range(1, 101)])
USER = bearer("editor")
OK, EXHAUSTED, UNAVAILABLE = 0, 8, 14
HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
HELD = {
    "pipeline": lambda n: headers(n, PIPELINE),
    "keepalive": lambda n: headers(n, "LeaseService/KeepAlive"),
    "etcd watch": lambda n: headers(n, "/etcdserverpb.Watch/Watch"),
    "etcd keepalive": lambda n: headers(n, "/etcdserverpb.Lease/LeaseKeepAlive"),
    "wrong token": lambda n: headers(n, PIPELINE, **bearer("unknown")),
    "health watch": lambda n: call(n, HEALTH_WATCH, b""),
    "no request": lambda n: headers(n, "KVService/Get"),
}


@pytest.fixture(autouse=True)
def _prompt_reviews(monkeypatch):
    monkeypatch.setattr(module, "REVIEW_S", 0.01)


@asynccontextmanager
async def site(mode=Mode.ON, limits=SMALL):
    """Yield a node whose `connect` opens an HTTP/2 connection, and `dial` a silent one."""
    async with closed_node(mode, limits) as node:
        with ExitStack() as stack:

            async def connect(frontend="nghttp2", start=None):
                client = await RawClient.connect(await node.address(frontend), start=start)
                stack.callback(client.abort)
                return client

            async def dial(frontend, source="127.0.0.1"):
                host, _, port = (await node.address(frontend)).partition(":")
                made = socket.create_connection((host, int(port)), source_address=(source, 0))
                return stack.enter_context(made)

            node.connect, node.dial, node.strangers = connect, dial, node.services.strangers
            yield node


def ids(count, first=1):
    return range(first, first + 2 * count, 2)


def evictions(node, resource):
    return node.strangers.allowances[resource].evictions


async def user_read(client, stream):
    client.send(call(stream, "KVService/Get", GET, **USER))
    return (await client.reply(stream)).status


async def open_pipeline(client, stream, metadata):
    client.send(headers(stream, PIPELINE, **metadata))
    await use_pipeline(client, stream)


async def use_pipeline(client, stream):
    reply = client.replies[stream]
    before = len(reply.messages)
    client.send(data(stream, message(kv_pb2.PipelineRequest(calls=READS.calls[:1]))))
    await client.until(lambda: len(reply.messages) > before or reply.status is not None)
    assert reply.status is None


# -- Calls


@pytest.mark.parametrize(
    ("frontend", "kind"),
    [("nghttp2", kind) for kind in HELD] + [("grpcio", "pipeline"), ("grpcio", "health watch")],
)
async def test_the_oldest_calls_of_strangers_give_way_on_a_connection_with_users(frontend, kind):
    async with site(limits=replace(SMALL, calls=2 * ROOM, keepalive_ms=10_000)) as node:
        proxy = await node.connect(frontend)
        await open_pipeline(proxy, 1, USER)
        for count, stream in enumerate(ids(3 * ROOM, 3), 1):
            proxy.send(HELD[kind](stream))
            calls = node.strangers.calls
            await eventually(lambda count=count, calls=calls: calls.used + calls.evictions == count)
        evicted = [await proxy.reply(stream) for stream in ids(2 * ROOM, 3)]

        status = UNAVAILABLE if kind.startswith("etcd") else EXHAUSTED  # etcd's clients resume
        assert {each.status for each in evicted} == {status}
        assert node.strangers.calls.used == ROOM
        await use_pipeline(proxy, 1)
        assert await user_read(proxy, 101) == OK


async def test_users_keep_their_whole_limit_on_streams_and_health_watches():
    async with site() as node:
        stranger, user = await node.connect(), await node.connect()
        stranger.send(*map(HELD["pipeline"], ids(ROOM - 2)))
        stranger.send(*map(HELD["health watch"], ids(2, 101)))
        await stranger.until(lambda: stranger.replies[103].messages)
        for stream in ids(ROOM):
            await open_pipeline(user, stream, USER)
        user.send(call(101, HEALTH_WATCH, b"", **USER))
        await user.until(lambda: user.replies[101].messages)

        assert node.strangers.calls.evictions == 0


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.DRY_RUN])
async def test_nobody_is_a_stranger_until_access_control_is_on(mode):
    async with site(mode, replace(SMALL, stranger_calls=2)) as node:
        client = await node.connect()
        for stream in ids(ROOM):
            await open_pipeline(client, stream, {})
        assert not any(each.used or each.evictions for each in node.strangers.allowances.values())

        await node.apply(SetAccess(Mode.ON))
        await eventually(lambda: node.strangers.calls.evictions == ROOM - 2)


@pytest.mark.parametrize("frontend", ["nghttp2", "grpcio"])
async def test_the_streams_of_a_disabled_user_become_those_of_a_stranger(frontend):
    async with site(limits=replace(SMALL, stranger_calls=2, keepalive_ms=400)) as node:
        client = await node.connect(frontend)
        for stream in ids(5):
            await open_pipeline(client, stream, USER)
        await open_pipeline(client, 101, {"token": RECOVERY_TOKEN})
        await node.apply(ChangeUser("editor", enabled=False))
        await eventually(lambda: node.strangers.calls.evictions == 3)

        await use_pipeline(client, 101)
        assert node.strangers.calls.used == 2


async def test_a_token_that_the_node_has_just_learned_is_not_evicted(monkeypatch):
    monkeypatch.setattr(module, "REVIEW_S", 60)
    async with site() as node:
        client = await node.connect()
        await open_pipeline(client, 1, bearer("late"))
        await node.apply(AddToken("editor", token_digest(token("late").encode())))
        client.send(*map(HELD["pipeline"], ids(ROOM + 1, 3)))
        await client.reply(3)

        await use_pipeline(client, 1)


async def test_a_strangers_pipeline_waits_for_one_read_barrier_at_a_time(monkeypatch):
    async with site() as node:
        client, barrier, waiting, peaks = await node.connect(), node.node.read_barrier, [], []

        def observed(deadline, done, reads=1):
            waiting.append(reads)
            peaks.append(sum(waiting))
            barrier(deadline, lambda denied: (waiting.remove(reads), done(denied)), reads)

        monkeypatch.setattr(node.node, "read_barrier", observed)
        monkeypatch.setattr(node.node.scheduler, "should_yield", lambda: False)  # keeps one batch
        client.send(headers(1, PIPELINE), data(1, message(READS), end=True))
        assert (await client.reply(1)).status == OK
        client.send(headers(3, PIPELINE, **USER), data(3, message(READS), end=True))
        await client.reply(3)

        assert peaks == [1] * 100 + [100]


# -- Buffers


async def test_unfinished_requests_of_strangers_do_not_displace_that_of_a_user():
    async with site() as node:
        user, stranger = await node.connect(), await node.connect()
        request = message(kv_pb2.PutRequest(key=b"app/k", value=bytes(200_000)))
        user.send(headers(1, "KVService/Put", **USER), data(1, request[:-1]))
        await user.round_trip()
        stranger.send(*(headers(n, "KVService/Put") + data(n, request[:-1]) for n in ids(4)))
        for stream in ids(3):
            assert (await stranger.reply(stream)).error == ("OVERLOAD", "NOT_APPLIED")
        head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999\r\n\r\n"
        web = await node.connect("http", head + bytes(500_000))
        await web.closed()
        user.send(data(1, request[-1:], end=True))

        assert (await user.reply(1)).status == OK
        assert node.services.buffers.evictions == 0


# -- Connections


@pytest.mark.parametrize(("frontend", "name"), [("nghttp2", "client"), ("http", "http")])
async def test_a_full_listener_evicts_strangers_and_keeps_users(frontend, name):
    async with site() as node:
        reader, writer = await (await node.web(frontend)).open()

        async def user_is_served():
            head = f"HEAD /v1/kv/app/k HTTP/1.1\r\nHost: localhost\r\ntoken: {token('editor')}"
            writer.write(f"{head}\r\n\r\n".encode())
            return (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 404")

        assert await user_is_served()
        for _ in range(3 * ROOM):
            await node.dial(frontend)
        await eventually(lambda: evictions(node, f"{name}_connections") == 2 * ROOM + 1)

        assert await user_is_served()
        assert (await (await node.web(frontend)).ask("GET", "/livez")).status == 200
        writer.close()


async def test_a_listener_that_is_full_of_users_refuses_until_their_credential_ends():
    async with site() as node:
        for _ in range(ROOM):
            assert await user_read(await node.connect(), 1) == OK
        await (await node.connect()).closed()
        await node.apply(ChangeUser("editor", enabled=False))
        await eventually(lambda: node.strangers.allowances["client_connections"].used == ROOM)

        client = await node.connect()
        client.send(call(1, "KVService/Get", GET, **bearer("reader")))
        assert (await client.reply(1)).status == OK


async def test_a_full_listener_refuses_while_access_control_is_off():
    async with site(Mode.OFF) as node:
        first, *_ = [await node.connect() for _ in range(ROOM)]
        await (await node.connect()).closed()

        assert await user_read(first, 1) == OK


# -- The order of evictions, and the audit log


async def test_the_address_that_holds_the_most_gives_way_and_is_audited():
    lines, evicted = [], []

    class Sink:
        def put(self, fields, *, is_frequent):
            lines.append((fields["event"], fields["address"], fields["count"], is_frequent))

    async with site() as node:
        node.services.access_controller.audit = Audit(Sink())
        for port, host in enumerate(["192.0.2.1"] * 2 + ["192.0.2.2"] * 100):
            node.strangers.call(f"{host}:{port}", ABSENT, lambda port=port: evicted.append(port))
        node.strangers.call("192.0.2.2:1", Credential.of_token(token("editor").encode()), None)
        await eventually(lambda: lines)

    assert evicted == list(range(2, 96))
    assert lines == [("refusal", "192.0.2.2", 94, True)]


async def test_a_listener_recognizes_an_address_after_its_first_eviction():
    async with site() as node:
        listener = node.strangers.listener("test", 2)
        for descriptor, host in enumerate(("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.1")):
            assert listener.admit(descriptor, f"{host}:1", bool, is_full=descriptor >= 2)
        assert (listener.is_returning(2), listener.is_returning(3)) == (False, True)
        assert not listener.is_over_share(3)


async def test_an_address_that_keeps_returning_gives_way_before_an_older_claim():
    """With more addresses than room, the oldest claim would be a user's login in progress."""
    async with site() as node:
        evicted = []

        def hold(address):
            node.strangers.call(f"{address}:1", ABSENT, partial(evicted.append, address))
            node.strangers.calls.enforce()

        returning = [f"10.0.0.{number}" for number in range(2 * ROOM)]
        for address in returning * 2 * module.FAIR_SHARE_COUNT:
            hold(address)
        hold("10.0.1.1")
        for address in returning * 2:
            hold(address)
        assert "10.0.1.1" not in evicted
        assert node.strangers.calls.used == ROOM
