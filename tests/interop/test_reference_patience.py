"""The reference clients wait for a slow transfer, but not for a node that has failed."""

from contextlib import suppress
from uuid import uuid4

import pytest

from kvraft.v1.kv_pb2 import GetRequest, PutRequest, UpdateRequest
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import own_time
from tests.interop.reference.client import CallError, ReferenceClient
from tests.support.net.grpc_proxies import grpc_proxy

# The first test of a client downloads and compiles it.
pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(900)]

KIB, MBIT = 1 << 10, 1e6 / 8
DEFAULT_TIMEOUT_S = 30
TTL_MS = 4_000
"""Shorter than each transfer."""


@pytest.fixture(params=tools.REFERENCE_CLIENTS)
def language(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("nodes")) as made:
        yield made.start()


@pytest.fixture
def relay(cluster):
    cluster.wait_ready()
    with Relay(cluster.endpoints) as made:
        yield made


@pytest.fixture
def client(language, relay):
    with ReferenceClient(language, relay.endpoints) as made:
        yield made


@pytest.fixture
def key():
    return uuid4().hex.encode()


@pytest.fixture
def lock(client, key):
    """A lock that the client must keep during the test."""
    held = client.lock(key.decode(), TTL_MS)
    fences = held.response().fences
    yield held
    client.call(PutRequest(key=key, fences=fences))
    assert held.events.empty(), held.error()


@pytest.mark.usefixtures("lock")
@pytest.mark.parametrize(
    ("copies", "kib", "mbit"), [(100, 256, 20), (70, 512, 20), (1, 1024, 1)], ids=str
)
def test_writes_cross_a_slow_link_once(client, relay, key, copies, kib, mbit):
    relay.bytes_per_s = mbit * MBIT
    request = PutRequest(key=key, value=bytes(kib * KIB), omit_value=True)
    client.start(request, DEFAULT_TIMEOUT_S, copies=copies).response()

    assert 1 <= relay.carried["requests"] / (copies * kib * KIB) <= 1.2


def test_large_writes_do_not_overflow_a_follower(language, cluster, relay, key):
    """gRPC interleaves concurrent requests, so all of them would reach the follower at once."""
    copies, value = 70, bytes(512 * KIB)
    relay.offer(next(node for node in cluster if node is not cluster.leader()).endpoint)
    relay.bytes_per_s = 50 * MBIT
    with ReferenceClient(language, relay.endpoint) as client:
        request = PutRequest(key=key, value=value, omit_value=True)
        client.start(request, DEFAULT_TIMEOUT_S, copies=copies).response()

    assert relay.carried["requests"] // len(value) == copies


@pytest.mark.usefixtures("lock")
def test_a_large_event_crosses_a_slow_link_once(client, cluster, relay, key):
    value = bytes(1_200 * KIB)
    with cluster.client() as kv:
        watch = client.watch(key=key, start_revision=kv.put(key, "first").mod_revision)
        watch.response()
        relay.bytes_per_s = 2 * MBIT
        kv.put(key, value)

    assert watch.response().entry.value == value
    assert 1 <= relay.carried["answers"] / len(value) <= 1.2


@pytest.mark.usefixtures("lock")
def test_thousands_of_concurrent_reads_succeed(client, key):
    client.start(GetRequest(key=key), DEFAULT_TIMEOUT_S, copies=20_000).response()


def test_a_slow_write_ends_behind_a_balancer(language, cluster, relay, key):
    """The probe reaches another node, so it cannot tell whether the write is only slow."""
    relay.offer(*(node.endpoint for node in cluster))
    relay.bytes_per_s = 2 * MBIT
    with ReferenceClient(language, relay.endpoint) as client:
        client.call(PutRequest(key=key, value=bytes(1024 * KIB), omit_value=True))


def has_read(client, key):
    with suppress(CallError):
        return client.start(GetRequest(key=key), cancel_s=1).response()
    return None


def test_cancelled_calls_leave_a_frozen_node(client, cluster, key):
    node = cluster[client.call(GetRequest(key=key)).header.node]
    node.pause()
    try:
        began = own_time()
        while not has_read(client, key) and own_time() - began < 4:
            pass
        assert own_time() - began < 4
    finally:
        node.resume()


def test_a_watch_alone_leaves_a_frozen_node(client, cluster, key):
    header = client.call(PutRequest(key=key)).header
    watch = client.watch(key=key, start_revision=header.revision)
    watch.response()
    cluster[header.node].pause()
    try:
        with cluster.client() as kv:
            kv.put(key, "later")
        assert watch.response().entry.value == b"later"
    finally:
        cluster[header.node].resume()


@pytest.mark.usefixtures("lock")
def test_a_broken_connection_to_a_working_node_is_replaced(client, relay, key):
    watch = client.watch(key=key, start_revision=client.call(PutRequest(key=key)).header.revision)
    watch.response()
    relay.cut(Cut.DROP)
    relay.cut(None)
    response = client.call(UpdateRequest(key=key, actions=[{"append": b"1"}]), DEFAULT_TIMEOUT_S)

    assert response.entry.value == watch.response().entry.value == b"1"


@pytest.mark.parametrize("has_traffic", [False, True])
def test_calls_pass_a_frozen_node_behind_a_proxy(language, cluster, key, tmp_path, has_traffic):
    """With traffic, the other nodes respond on the connection that has the unanswered call.

    Without it, the proxy's rotation must not lead each attempt to the frozen node.
    """
    cluster.wait_ready()
    follower = next(node for node in cluster if node is not cluster.leader())
    with (
        grpc_proxy("system-nginx", cluster.endpoints, tmp_path) as proxy,
        ReferenceClient(language, proxy) as client,
    ):
        client.call(PutRequest(key=key, value=b"0"))
        follower.pause()
        try:
            for count in b"1", b"2", b"3":
                call = client.start(UpdateRequest(key=key, actions=[{"add": 1}]), DEFAULT_TIMEOUT_S)
                while has_traffic and call.events.empty():
                    has_read(client, key)
                assert call.response().entry.value == count
        finally:
            follower.resume()
