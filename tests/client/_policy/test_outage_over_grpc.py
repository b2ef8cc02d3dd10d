"""Clients during an outage of all nodes, over real gRPC: what they dial, and how they return."""

import asyncio
import gc
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import grpc
import grpc.aio
import pytest
import trustme

from kvraft_chaos.machine import free_ports
from kvraft_client import AsyncClient, Client, ClientClosed, KvraftError, NoQuorum, Unreachable
from kvraft_client._backends import aio, threads
from kvraft_client._policy import outage
from kvraft_client._policy.failures import Failure
from kvraft_client._policy.locks import Phase
from kvraft_client._sync.attempts import AttemptError
from tests.harness.relay import Relay
from tests.harness.waiting import until
from tests.support.client.fake_node import NO_QUORUM, FakeNode
from tests.support.client.fixtures import connect_on_both_streams

pytestmark = pytest.mark.tier("slow")

connect = connect_on_both_streams("release")


@pytest.fixture(autouse=True)
def _early_outage(monkeypatch):
    """An outage begins as soon as every endpoint has failed."""
    monkeypatch.setattr(outage, "OUTAGE_AFTER_S", 0.0)


@pytest.fixture
def port():
    return free_ports(1)[0]


@pytest.fixture
def endpoint(port):
    return f"127.0.0.1:{port}"


@pytest.fixture
def seen(monkeypatch):
    """Record a "dial" for each new gRPC channel, and a "port" for each port check."""
    events = []

    def record(module, name, event):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *a, **k: events.append(event) or real(*a, **k))

    for module in grpc, grpc.aio:
        record(module, "insecure_channel", "dial")
    for module in threads, aio:
        record(module, "is_port_down", "port")
    monkeypatch.setattr(outage, "DOWN_MAX_S", 3_600.0)
    monkeypatch.setattr(outage, "CHECK_PAUSE_MAX_S", 0.0)
    return events


def is_held(kv):
    return bool(kv._caller.recovery._waiting)


def begin_outage(kv):
    """Tell a client that its endpoints have refused connections."""
    for each in kv._caller.addresses:
        refusal = Failure("UNAVAILABLE", "Connection refused", each, sent=False)
        kv._caller.recovery.failed(refusal, kv._caller.now())


def test_clients_on_several_threads_and_loops_share_their_checks(start, port, endpoint, seen):
    """Waiting clients open no channel, and each needs only one when the node is back."""
    sync, others = [Client(endpoint, timeout=50) for _ in range(5)], []

    async def write_with_five():
        made = [AsyncClient(endpoint, timeout=50) for _ in range(5)]
        others.extend(made)
        for kv in made:
            begin_outage(kv)
        await asyncio.gather(*(kv.put("k", "v") for kv in made))
        await asyncio.gather(*(kv.close() for kv in made))

    with ExitStack() as stack, ThreadPoolExecutor(7) as pool:
        for kv in sync:
            begin_outage(stack.enter_context(kv))
        writes = [pool.submit(sync[0].put, "k", "v")]
        until(lambda: is_held(sync[0]))
        writes += [pool.submit(kv.put, "k", "v") for kv in sync[1:]]
        writes += [pool.submit(asyncio.run, write_with_five()) for _ in range(2)]
        until(lambda: sum(map(is_held, sync + others)) == 15 and seen.count("port") >= 5)
        shared = {kv._caller.recovery._schedule for kv in sync + others}
        dials = seen.count("dial")
        node = start(port=port)
        for each in writes:
            each.result()

    assert (len(shared), dials) == (1, 0)
    assert node.store.entries[b"k"].version == 15
    assert seen.count("dial") < 2 * 15  # A busy machine may make a connection time out.


@pytest.mark.tier("release")
def test_calls_in_a_loop_open_no_channels(connect, endpoint, seen):
    kv = connect(endpoint)
    begin_outage(kv.kv)

    def fail():
        with pytest.raises(Unreachable, match="Connection refused"):
            kv.put("k", "v", timeout=0.1)

    until(lambda: fail() or seen.count("port") >= 25)

    assert "dial" not in seen


def test_an_outage_closes_the_failed_channels(connect, endpoint):
    kv = connect(endpoint)

    def has_no_channel():
        with pytest.raises(Unreachable):
            kv.get("k", timeout=0.1)
        return not kv.kv._caller.channels.all()

    until(has_no_channel, 10.0)


def test_calls_that_are_shorter_than_a_connection_attempt_recover(start, connect, port, endpoint):
    kv = connect(endpoint)
    begin_outage(kv.kv)
    node = start(port=port)
    node.script["Status"] = [lambda *_: threading.Event().wait(0.3) or None] * 1_000

    def is_served():
        with suppress(KvraftError):
            return kv.get("k", timeout=0.1) is None

    until(is_served)


def test_a_custom_network_is_not_bypassed(start, endpoint, seen):
    node = start()

    def tunnel(_endpoint, _credentials, options):
        return grpc.insecure_channel(node.endpoint, options)

    with Client(endpoint, network=tunnel, timeout=30) as kv:
        begin_outage(kv)
        assert kv.put("k", "v").version == 1

    assert "port" not in seen


def test_a_node_without_a_quorum_still_serves_reads(start, connect):
    node = start()
    kv = connect(node, timeout=30)
    kv.put("k", "v")
    node.has_quorum, node.script["Put"] = False, [NO_QUORUM] * 10_000

    def is_rejected():
        with pytest.raises(KvraftError) as raised:
            kv.put("k", "w", timeout=0.3)
        return raised.type is NoQuorum

    until(is_rejected)
    assert kv.kv._caller.recovery.outage.is_on([node.endpoint])
    assert kv.get("k") == "v"


def test_closing_ends_the_waiting_calls_and_the_checks(endpoint):
    before = set(threading.enumerate())
    with ThreadPoolExecutor() as pool:
        with Client(endpoint, timeout=3_600) as kv:
            begin_outage(kv)
            read = pool.submit(kv.get, "k")
            until(lambda: is_held(kv))

        assert isinstance(read.exception(5), ClientClosed)
    until(lambda: set(threading.enumerate()) <= before)


def test_a_waiting_watch_keeps_its_timeout_and_can_be_closed(endpoint, monkeypatch):
    monkeypatch.setattr("kvraft_client._sync.recovery.HOLD_MAX_S", 3_600)
    monkeypatch.setattr("kvraft_client._sync.watching.OUTAGE_WARNING_S", 3_600)
    with ThreadPoolExecutor() as pool, Client(endpoint) as kv:
        begin_outage(kv)
        watch = kv.watch("k", start_revision=1)
        assert pool.submit(watch.next, 0.01).result(30) is None
        assert isinstance(watch.outage, Unreachable)
        events = pool.submit(list, watch)
        until(lambda: is_held(kv))
        watch.close()

        assert events.result(30) == []


def test_a_lock_request_without_a_time_limit_outlasts_a_silent_endpoint(start, monkeypatch):
    """A health check that times out is not the end of the time for acquiring the lock."""
    monkeypatch.setattr(outage, "OUTAGE_AFTER_S", 3_600.0)
    node = start()
    with (
        ThreadPoolExecutor() as pool,
        Client(node.endpoint) as other,
        Client(node.endpoint) as kv,
    ):
        real = kv._caller.monitor.probes._ask
        timeouts = [Failure("DEADLINE_EXCEEDED", "late", node.endpoint, sent=False)]

        def ask(address, limit_s):
            if timeouts:
                raise AttemptError(timeouts.pop())
            real(address, limit_s)

        with other.lock("job"):
            lock = kv.lock("job", ttl=600)
            waiter = pool.submit(lambda: lock.acquire().release())
            until(lambda: lock.phase is Phase.QUEUED)
            kv._caller.monitor.probes._ask = ask
            kv._caller.channels.close_main(node.endpoint, "the connection broke")
            until(lambda: not timeouts)

        waiter.result(30)


def test_a_discovering_client_without_calls_stops_dialing(endpoint, seen, monkeypatch):
    monkeypatch.setattr("kvraft_client._policy.discovery.REFRESH_S", 0.02)
    monkeypatch.setattr("kvraft_client._policy.discovery.PAUSE_MIN_S", 0.01)
    with Client(endpoint, discover=True) as kv:
        kv.status()
        until(lambda: "port" in seen)
        seen.clear()
        until(lambda: seen.count("port") >= 25)

        assert "dial" not in seen


@pytest.mark.skipif(
    "opentelemetry" in grpc.aio.insecure_channel.__module__,
    reason="with interceptors, gRPC's own call objects form reference cycles",
)
@pytest.mark.asyncio
async def test_failed_calls_leave_no_call_objects():
    """Each one would keep its channel reconnecting until a garbage collection."""

    def calls():
        return [each for each in gc.get_objects() if issubclass(type(each), grpc.aio.Call)]

    node = FakeNode()
    gc.collect()
    gc.disable()
    try:
        before = len(calls())
        async with AsyncClient(node.endpoint) as kv, kv.watch("k") as watch:
            await kv.get("k")
            node.stop()
            while watch.outage is None:
                await watch.next(0.05)
            with suppress(KvraftError):
                await kv.get("k", timeout=0.1)

            async with asyncio.timeout(30):
                while len(calls()) > before:
                    await asyncio.sleep(0.1)
    finally:
        gc.enable()


@pytest.mark.tier("release")
def test_an_idle_client_stops_reconnecting(connect):
    """gRPC alone would connect about once a second, forever."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(3.0)

        def falls_silent():
            with suppress(TimeoutError):
                for _ in range(20):
                    listener.accept()[0].close()
                return False
            return True

        is_silent = pool.submit(falls_silent)
        connect(f"127.0.0.1:{listener.getsockname()[1]}").status()

        assert is_silent.result()


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("check", [threads.is_port_down, aio.is_port_down])
def test_a_port_is_down_unless_a_server_responds(check, tls, start, closed_port, black_hole):
    def is_down(address, timeout_s=30.0):
        result = check(address, timeout_s, tls=tls)
        return result if isinstance(result, bool) else asyncio.run(result)

    issued = trustme.CA().issue_cert("localhost")
    pair = (issued.private_key_pem.bytes(), issued.cert_chain_pems[0].bytes())
    node = start(credentials=grpc.ssl_server_credentials([pair]) if tls else None)

    assert not is_down(node.endpoint)
    assert not is_down(f"localhost:{node.port}")
    assert not is_down("no..name:1"), "only gRPC can tell whether it resolves a name"
    assert is_down(closed_port)
    assert is_down(black_hole, 0.05)
    with Relay(closed_port) as proxy:
        assert is_down(proxy.endpoint)


@pytest.mark.asyncio
async def test_the_checks_resume_after_their_task_was_cancelled_before_its_start(start):
    async with AsyncClient(start().endpoint, timeout=10) as kv:
        begin_outage(kv)
        kv._caller.recovery.defers_poll()
        (task,) = (each for each in asyncio.all_tasks() if each.get_name() == "kvraft recovery")
        task.cancel()
        await asyncio.wait([task])

        assert (await kv.put("k", "v")).version == 1
