"""The gRPC library of each language works with a real node, directly and through nginx."""

import random
import time
from collections import Counter
from functools import partial
from uuid import uuid4

import pytest
from grpc import StatusCode
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from kvraft.api.common.limits import ServiceLimits
from kvraft.v1.kv_pb2 import CompareAndSetRequest, Expect, GetRequest, PutRequest
from kvraft.v1.lease_pb2 import GrantRequest, KeepAliveRequest
from kvraft.v1.watch_pb2 import WatchRequest
from tests.harness.tools import GRPC_CLIENTS
from tests.harness.waiting import until
from tests.interop.servers import CLUSTER, NODES, PROXIES, connections, restart

# The first test of a client downloads and compiles it.
pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(900)]

GET, PUT, CAS = (f"kvraft.v1.KVService/{name}" for name in ("Get", "Put", "CompareAndSet"))
GRANT, KEEP_ALIVE = (f"kvraft.v1.LeaseService/{name}" for name in ("Grant", "KeepAlive"))
WATCH = "kvraft.v1.WatchService/Watch"
LIMITS = ServiceLimits()
ROUTES = [
    *((client, node) for client in GRPC_CLIENTS for node in NODES),
    *(("grpcio-newest", proxy) for proxy in PROXIES),  # the node sees only nginx's own HTTP/2
]


@pytest.fixture(params=ROUTES, ids="+".join)
def route(request):
    return request.param


@pytest.fixture(scope="module")
def caller_of(driver_of, target_of):
    return lambda client, server: partial(driver_of(client).start, target_of(server))


@pytest.fixture
def call(route, caller_of):
    """Start a call; `Driver.start` has the parameters."""
    return caller_of(*route)


@pytest.fixture
def callers(configuration, caller_of):
    """The `call` of every route that leads to the node of a configuration."""
    routes = (route for route in ROUTES if PROXIES.get(route[1], route[1]) == configuration)
    return [caller_of(*route) for route in routes]


@pytest.fixture
def key():
    return uuid4().hex.encode()


def open_watch(call, request, **options):
    watch = call(WATCH, request, **options)
    assert not watch.response().events
    return watch


def next_value(watch):
    (event,) = watch.response().events
    return event.entry.value


def cancel(stream):
    stream.cancel()
    status = stream.status()
    assert status.code is StatusCode.CANCELLED, status
    return status


def test_put_get_and_compare_and_set(call, key):
    assert not call(GET, GetRequest(key=key)).result().HasField("entry")
    call(PUT, PutRequest(key=key, value=b"free")).result()
    won, lost = (
        call(CAS, CompareAndSetRequest(key=key, value=name, expect=Expect(value=b"free"))).result()
        for name in (b"ann", b"bob")
    )

    assert (won.succeeded, lost.succeeded, lost.entry.value) == (True, False, b"ann")
    assert call(GET, GetRequest(key=key)).result().entry.value == b"ann"


def test_an_error_has_its_status_message_and_details(call, key):
    feature = "größe 100%25 鍵 🔑"
    status = call(PUT, PutRequest(key=key, must_understand=[feature])).status()

    assert status.code is StatusCode.INVALID_ARGUMENT
    assert feature in status.text
    assert (status.details.code, status.details.message) == (status.code.value[0], status.text)
    assert (status.info.domain, status.info.reason) == ("kvraft", "INVALID")
    assert status.info.metadata["outcome"] == "NOT_APPLIED"


def test_the_cluster_name_is_checked_and_echoed(call, key):
    own, other = {"kvraft-cluster": CLUSTER}, {"kvraft-cluster": "other"}
    for method, request in {PUT: PutRequest(key=key), WATCH: WatchRequest(key=key)}.items():
        status = call(method, request, metadata=other).status()
        assert status.code is StatusCode.FAILED_PRECONDITION
        assert status.info.reason == "OTHER_CLUSTER"

    assert call(PUT, PutRequest(key=key), metadata=own).result().entry.version == 1
    assert cancel(open_watch(call, WatchRequest(key=key), metadata=own)).cluster == [CLUSTER]


def test_the_largest_value_travels_in_both_directions(call, key):
    value = random.Random(0).randbytes(1 << 20)
    watch = open_watch(call, WatchRequest(key=key))
    call(PUT, PutRequest(key=key, value=value)).result()

    assert call(GET, GetRequest(key=key)).result().entry.value == value
    assert next_value(watch) == value
    cancel(watch)


def test_a_compressed_request_is_served(call, key):
    put = call(PUT, PutRequest(key=key, value=bytes(10_000)), gzip=True)

    assert put.result().entry.value == bytes(10_000)


def test_a_refused_message_ends_only_its_own_call(call, key):
    watch = open_watch(call, WatchRequest(key=key))
    status = call(PUT, PutRequest(key=key, value=bytes(LIMITS.message_bytes))).status()
    assert status.code is StatusCode.RESOURCE_EXHAUSTED, status
    assert str(LIMITS.message_bytes) in status.text

    call(PUT, PutRequest(key=key, value=b"next")).result()
    assert next_value(watch) == b"next"
    cancel(watch)


def test_an_unknown_method_is_unimplemented(call, key):
    for method in ("kvraft.v1.KVService/Unknown", "unknown.Service/Get"):
        assert call(method, GetRequest(key=key)).status().code is StatusCode.UNIMPLEMENTED


def test_a_watch_delivers_events_until_it_is_cancelled(call, key):
    watch = open_watch(call, WatchRequest(key=key))
    for value in (b"1", b"2", b"3"):
        call(PUT, PutRequest(key=key, value=value)).result()
        assert next_value(watch) == value
    cancel(watch)


@pytest.mark.parametrize("configuration", NODES)
def test_the_node_frees_cancelled_watches(configuration, node_of, callers, key):
    node = node_of(configuration)
    request = WatchRequest(key=key, progress_ms=LIMITS.watch_progress_max_ms)
    watches = [open_watch(call, request, timeout_s=600) for call in callers]
    until(lambda: node.metric("kvraft_watches") == len(watches))

    for watch in watches:
        cancel(watch)
    until(lambda: node.metric("kvraft_watches") == 0)


def test_a_keepalive_stream_answers_each_request_and_ends_with_the_requests(call):
    lease = call(GRANT, GrantRequest(ttl_ms=600_000)).result().lease_id
    stream = call(KEEP_ALIVE, KeepAliveRequest(lease_id=lease))
    assert stream.response().ttl_ms == 600_000
    for each in (lease + 1, lease):
        stream.send(KeepAliveRequest(lease_id=each))
    stream.close()

    assert [stream.response().ttl_ms for _ in range(2)] == [0, 600_000]
    assert stream.status().code is StatusCode.OK


def test_a_deadline_ends_a_call(call, key):
    started = time.monotonic()
    watch = call(WATCH, WatchRequest(key=key), timeout_s=0.3)
    status = watch.status(after_responses=True)

    assert status.code is StatusCode.DEADLINE_EXCEEDED, status
    assert time.monotonic() - started > 0.25


def test_many_calls_share_a_connection(call, key):
    """nginx allows 128 calls on a connection, so the watches leave room for the writes."""
    keys = [b"%b/%d" % (key, number) for number in range(100)]
    watches = [call(WATCH, WatchRequest(key=each)) for each in keys]
    assert not any(watch.response().events for watch in watches)
    puts = [call(PUT, PutRequest(key=each, value=each)) for each in keys]

    assert [put.result().entry.key for put in puts] == keys
    assert [next_value(watch) for watch in watches] == keys
    for watch in watches:
        cancel(watch)


@pytest.mark.parametrize("proxy", PROXIES)
def test_nginx_reuses_its_connections(proxy, caller_of, node_of, key):
    call, node = caller_of("grpcio-newest", proxy), node_of(proxy)
    before = connections(node)
    for _ in range(20):
        call(PUT, PutRequest(key=key)).result()
        assert call(PUT, PutRequest()).status().code is StatusCode.INVALID_ARGUMENT

    assert len(connections(node) - before) < 10  # nginx drops a connection that gets a late frame


def test_health(call):
    check, serving = "grpc.health.v1.Health/Check", HealthCheckResponse.SERVING
    assert call(check, HealthCheckRequest()).result().status == serving  # a message of zero bytes
    assert call(check, HealthCheckRequest(service="unknown")).status().code is StatusCode.NOT_FOUND

    watch = call("grpc.health.v1.Health/Watch", HealthCheckRequest())
    assert watch.response().status == serving
    cancel(watch)


def test_idle_streams_survive_keepalive_pings(caller_of, key):
    """grpcio and grpc-js ping every 3 s, the others every 10 s. nginx only answers pings."""
    idle_ms = LIMITS.keepalive_ms + LIMITS.keepalive_timeout_ms + 4_000
    request = WatchRequest(key=key, progress_ms=idle_ms)
    callers = [caller_of(*route) for route in ROUTES]  # builds the clients
    spares = [open_watch(call, request) for call in callers]
    watches = [open_watch(call, request) for call in callers]
    started = time.monotonic()
    # The node would also ping after 10 s. An unanswered cancellation lets the client ping first.
    time.sleep(3)
    for spare in spares:
        spare.cancel()

    for watch in reversed(watches):
        assert not watch.response().events
        assert time.monotonic() - started > idle_ms / 1000 - 3
        cancel(watch)


@pytest.mark.parametrize("configuration", NODES)
def test_clients_continue_after_a_graceful_restart(configuration, node_of, callers, key):
    node = node_of(configuration)
    revision = callers[0](PUT, PutRequest(key=key, value=b"before")).result().header.revision
    watches = [open_watch(call, WatchRequest(key=key)) for call in callers]
    keepalives = [call(KEEP_ALIVE, KeepAliveRequest(lease_id=1)) for call in callers]
    for stream in keepalives:
        stream.response()
    busy = [call(PUT, PutRequest(key=key + b"/busy")) for _ in range(30) for call in callers]

    restart(node)

    codes = Counter(put.status(after_responses=True).code for put in busy)
    if "grpcio" in configuration:  # that server cancels the calls that it has not accepted yet
        del codes[StatusCode.CANCELLED]
    assert codes.keys() <= {StatusCode.OK, StatusCode.UNAVAILABLE}
    assert (
        callers[0](GET, GetRequest(key=key + b"/busy")).result().entry.version
        >= codes[StatusCode.OK]
    )
    for stream in (*watches, *keepalives):
        status = stream.status()
        assert (status.code, status.info.reason) == (StatusCode.UNAVAILABLE, "SHUTTING_DOWN")
    callers[0](PUT, PutRequest(key=key, value=b"after")).result()
    for call in callers:
        resumed = open_watch(call, WatchRequest(key=key, start_revision=revision + 1))
        assert next_value(resumed) == b"after"
        cancel(resumed)
