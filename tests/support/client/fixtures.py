"""Fake nodes, and drivers that run one test with both clients."""

import asyncio
import inspect
import re
import socket
import threading

import grpc
import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client.testing import MemoryStore
from tests.harness.waiting import be_patient, until
from tests.support.client.fake_node import FakeNode, FakeStore
from tests.support.client.few_tries import few_tries  # noqa: F401 - a fixture
from tests.support.client.thread_starts import locked_thread_starts  # noqa: F401 - a fixture


class SyncDriver:
    """The sync client, as it is."""

    def __init__(self, endpoints, **options):
        self.kv = Client(endpoints, **options)

    def __getattr__(self, name):
        return getattr(self.kv, name)

    def list(self, *arguments, **options):
        return list(self.kv.list(*arguments, **options))

    def run(self, function):
        """Run a test's own function of the client."""
        return function(self.kv)


class AsyncDriver:
    """The async client with each call run to its end, so that one test serves both."""

    def __init__(self, endpoints, **options):
        self.runner = asyncio.Runner()
        self.kv = AsyncClient(endpoints, **options)

    def __getattr__(self, name):
        method = getattr(self.kv, name)

        def run(*arguments, **options):
            async def call():
                result = method(*arguments, **options)
                if name == "list" or inspect.isasyncgen(result):
                    return [each async for each in result]
                return await result if inspect.isawaitable(result) else result

            return self.runner.run(call())

        return run

    def close(self):
        self.runner.run(self.kv.close())
        self.runner.close()


@pytest.fixture(params=["socket", "grpcio"])
def stream_kind(request, monkeypatch):
    """Run a test with each of the sync client's pipeline streams."""
    if request.param == "grpcio":
        use_grpcio(monkeypatch)
    return request.param


def switch_pings_off(monkeypatch):
    """Let no timer end the connections of new sync clients, neither a ping nor gRPC's idle time."""
    dial = grpc.insecure_channel

    def without_timers(target, options=()):
        return dial(target, [it for it in options if not re.search("keepalive|idle", it[0])])

    monkeypatch.setattr(grpc, "insecure_channel", without_timers)
    monkeypatch.setattr("kvraft_client._backends.socket_stream.KEEPALIVE_MS", 1e7)


def use_grpcio(monkeypatch):
    """Keep the pipelines of new sync clients on grpcio, as on a platform without ngh2."""
    monkeypatch.setattr("kvraft_client._config.stream_choice.find_spec", lambda _: None)


@pytest.fixture(params=["sync", "async"])
def connect(request, monkeypatch):
    """Make clients that are closed with the test. The sync client uses its own socket."""
    yield from _clients(request, monkeypatch)


def connect_on_both_streams(tier):
    """Return a module's replacement for `connect`, which adds a sync client on grpcio's stream."""

    @pytest.fixture(params=["sync", pytest.param("grpcio", marks=pytest.mark.tier(tier)), "async"])
    def connect(request, monkeypatch):
        yield from _clients(request, monkeypatch)

    return connect


def _clients(request, monkeypatch):
    made = []
    if request.param == "grpcio":
        use_grpcio(monkeypatch)

    def make(*nodes, **options):
        kind = AsyncDriver if request.param == "async" else SyncDriver
        if isinstance(nodes[0], MemoryStore):
            endpoints = nodes[0].endpoints
        else:
            endpoints = [node if isinstance(node, str) else node.endpoint for node in nodes]
        made.append(kind(endpoints, **options))
        return made[-1]

    yield make
    for driver in made:
        driver.close()


@pytest.fixture
def store(kvraft_store):
    """A store in memory, with the real rules: for tests that need not say what a node does."""
    return kvraft_store


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as client:
        yield client


@pytest.fixture
def start():
    """Start fake nodes that are stopped with the test."""
    nodes = []

    def begin(count=1, **options):
        store = FakeStore()
        started = [FakeNode(f"n{number + 1}", store, **options) for number in range(count)]
        nodes.extend(started)
        return started if count > 1 else started[0]

    yield begin
    for node in nodes:
        node.stop()


@pytest.fixture
def patient_close(monkeypatch):
    """Closed clients finish their releases and end their sessions, however busy the machine is."""
    for kind in ("_sync", "_async"):
        for module in ("cleanup", "mutations"):
            monkeypatch.setattr(f"kvraft_client.{kind}.{module}.CLOSE_TIMEOUT_S", 30.0)


@pytest.fixture
def patient(monkeypatch):
    """A pause of the machine causes no retry, which would add a request or skip a scripted one."""
    be_patient(monkeypatch)


@pytest.fixture
def frequent_renewals(monkeypatch):
    """Renew a 60 s lease every 0.1 s. A lease with a short TTL would expire during a pause."""
    monkeypatch.setattr("kvraft_client._policy.leases.RENEWALS_PER_TTL", 600)


@pytest.fixture
def black_hole():
    """An endpoint that accepts connections and never answers."""
    listener = socket.create_server(("127.0.0.1", 0))
    accepted = []

    def accept():
        while True:
            try:
                accepted.append(listener.accept()[0])
            except OSError:
                return

    thread = threading.Thread(target=accept)
    thread.start()
    yield f"127.0.0.1:{listener.getsockname()[1]}"
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()
    thread.join()
    for connection in accepted:
        connection.close()


def idle_until(driver, condition):
    """Make no call until it holds, and let the client's event loop turn meanwhile."""
    if isinstance(driver.kv, AsyncClient):
        driver.runner.run(asyncio.to_thread(until, condition))
    else:
        until(condition)
