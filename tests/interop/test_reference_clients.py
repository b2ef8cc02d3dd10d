"""The reference clients report outcomes, losses and changes correctly, on a single node."""

import json
import os
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from queue import SimpleQueue
from uuid import uuid4

import grpc
import pytest

from kvraft.core.format.limits import ApplyLimits
from kvraft.v1 import cluster_pb2, session_pb2, session_pb2_grpc
from kvraft.v1.kv_pb2 import GetRequest, PutRequest, UpdateRequest
from kvraft.v1.lease_pb2 import GrantRequest, KeepAliveRequest
from kvraft_client import LeaseNotFound
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import LIMIT_S, until
from tests.interop.reference.client import CallError, ReferenceClient
from tests.support.manual.reader import COMMAND, section

# The first test of a client downloads and compiles it.
pytestmark = [pytest.mark.tier("slow"), pytest.mark.timeout(900)]

CONTROL_FRAMES_BYTES = 60
"""Pings and window updates are shorter than this, and responses are longer."""


@pytest.fixture(params=tools.REFERENCE_CLIENTS)
def language(request):
    return request.param


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("single"), 1) as cluster:
        yield cluster.start()[0]


@pytest.fixture
def kv(node):
    with node.client() as made:
        yield made


@pytest.fixture
def relay(node):
    with Relay(node.endpoint) as made:
        yield made


@pytest.fixture
def client(language, relay):
    with ReferenceClient(language, relay.endpoint) as made:
        made.call(PutRequest(key=b"connected"))
        yield made


@pytest.fixture
def key():
    return uuid4().hex.encode()


def increment(key):
    return UpdateRequest(key=key, actions=[{"add": 1}])


def lose_the_next_response(relay, key):
    """Drop the traffic from the first long message after one with `key`; return a wait for that."""
    seen, dropped = [], []

    def mangle(data):
        if dropped or (seen and len(data) > CONTROL_FRAMES_BYTES):
            dropped.append(data)
            return b""
        if key in data:
            seen.append(data)
        return data

    relay.mangle = mangle
    return lambda: until(lambda: dropped)


def reconnect(relay):
    relay.cut(Cut.RESET)
    relay.mangle = bytes
    relay.cut(None)


def close_the_latest_session(node):
    with grpc.insecure_channel(node.endpoint) as channel:
        sessions = session_pb2_grpc.SessionServiceStub(channel)
        newer = sessions.Open(session_pb2.OpenRequest(), timeout=LIMIT_S).session_id
        sessions.Close(session_pb2.CloseRequest(session_id=newer - 1), timeout=LIMIT_S)


class OtherCluster(grpc.GenericRpcHandler):
    """Records the methods that are called, and reports its cluster ID once `may_answer` is set."""

    def __init__(self):
        self.methods, self.may_answer = SimpleQueue(), threading.Event()

    def service(self, handler_call_details):
        self.methods.put(handler_call_details.method.rpartition("/")[2])
        return grpc.unary_unary_rpc_method_handler(self._answer)

    def _answer(self, _request, _context):
        self.may_answer.wait(LIMIT_S)
        return cluster_pb2.StatusResponse(header={"cluster_id": 1}).SerializeToString()


def run_example(language, **variables):
    return captured(tools.reference_program(language, "seats"), env=os.environ | variables)


def test_the_go_sources_pass_gofmt_and_vet():
    """The build of the TypeScript sources is their check."""
    options = {"cwd": tools.reference_client("go"), "env": tools.BUILD_VARIABLES | os.environ}
    unformatted = captured(["gofmt", "-l", "kv", "seats", "driver"], check=True, **options)
    vetted = captured(["go", "vet", *tools.GO_FLAGS, "./..."], **options)

    assert (unformatted.stdout, vetted.returncode) == ("", 0), vetted.stderr


def test_typescript_is_compiled_strictly():
    settings = json.loads((tools.reference_client("typescript") / "tsconfig.json").read_text())

    assert settings["compilerOptions"]["strict"]


def test_the_example_prints_what_the_guide_shows(language, node):
    commands = COMMAND.findall(section("docs/other-languages.md", "Reference clients"))
    shown = next(output for _, output in commands if output.startswith("booked"))
    done = run_example(language, KVRAFT_ENDPOINTS=node.endpoint.replace("127.0.0.1", "localhost"))

    assert (done.stdout, done.returncode) == (shown.partition("```")[0], 0), done.stderr


@pytest.mark.parametrize(
    ("endpoints", "advice"), [("127.0.0.1", "host:port"), ("0.0.0.0:{}", "configure TLS")]
)
def test_a_bad_configuration_is_refused(language, relay, endpoints, advice):
    endpoints = endpoints.format(relay.endpoint.partition(":")[2])
    done = run_example(language, KVRAFT_ENDPOINTS=endpoints, KVRAFT_TOKEN="secret")

    assert (done.returncode, advice in done.stderr, relay.dialed) == (1, True, []), done.stderr


def test_large_numbers_stay_exact(client, key):
    number = 2**63 - 3
    client.call(UpdateRequest(key=key, actions=[{"add": number}]))

    assert client.call(increment(key)).entry.value == b"%d" % (number + 1)


def test_a_rejected_write_was_not_applied(client, key):
    client.call(PutRequest(key=key, value=b"text"))
    error = client.start(increment(key)).error()

    assert (error.reason, error.is_unknown) == ("WRONG_TYPE", False)


def test_an_oversized_write_is_not_repeated(client, relay, key):
    client.start(PutRequest(key=key, value=bytes(5 << 20))).error()

    assert len(relay.dialed) == 1


def test_a_write_that_never_reached_a_node_was_not_applied(language, key):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with ReferenceClient(language, f"127.0.0.1:{closed.getsockname()[1]}") as client:
            error = client.start(increment(key), timeout_s=1).error()

    assert not error.is_unknown
    assert re.search("refused", str(error), re.IGNORECASE), error


def test_a_lost_response_is_replayed(client, relay, kv, key):
    await_loss = lose_the_next_response(relay, key)
    call = client.start(increment(key))
    await_loss()
    reconnect(relay)

    assert call.response().header.replayed
    assert kv.get(key).value == b"1"


def test_a_replayed_rejection_settles_the_outcome(client, relay, key):
    client.call(PutRequest(key=key, value=b"text"))
    await_loss = lose_the_next_response(relay, key)
    call = client.start(increment(key))
    await_loss()
    reconnect(relay)
    error = call.error()

    assert (error.reason, error.is_unknown) == ("WRONG_TYPE", False)


def test_a_timeout_after_a_lost_response_is_unknown(client, relay, key):
    await_loss = lose_the_next_response(relay, key)
    call = client.start(increment(key), timeout_s=2)
    await_loss()
    relay.cut(Cut.RESET)

    assert call.error().is_unknown


def test_an_expired_session_is_replaced(client, node, key):
    close_the_latest_session(node)

    assert client.call(increment(key)).entry.value == b"1"


def test_a_write_is_not_repeated_in_a_new_session(client, node, relay, kv, key):
    await_loss = lose_the_next_response(relay, key)
    call = client.start(increment(key))
    await_loss()
    close_the_latest_session(node)
    reconnect(relay)
    error = call.error()

    assert (error.reason, error.is_unknown) == ("SESSION_EXPIRED", True)
    assert client.call(increment(key)).entry.value == b"2"


def test_more_writes_than_the_window_wait_for_room(client, key):
    count = ApplyLimits().session_window * 3 // 2
    calls = [client.start(increment(key)) for _ in range(count)]

    assert sorted(int(call.response().entry.value) for call in calls) == [*range(1, count + 1)]


def test_a_revoked_lease_is_reported(client, kv):
    lease = client.lease(3_000)
    kv.leases.revoke(lease.response().lease_id)

    assert lease.error().reason == "LEASE_LOST"
    client.revoke(lease).response()


def test_a_lease_is_reported_lost_during_an_outage(client, relay):
    lease = client.lease(2_000)
    lease.response()
    relay.cut(Cut.STALL)

    assert lease.error().reason == "LEASE_LOST"
    relay.cut(None)


@pytest.mark.parametrize("renewals", [0, 1])
def test_a_loss_is_reported_before_the_store_expires_the_lease(client, relay, kv, key, renewals):
    """Responses are slow, so a client that counts the TTL from a response reports too late.

    A busy machine can delay any one report, so the test repeats. A wrong client is always late.
    """
    grant = GrantRequest(ttl_ms=2_000).SerializeToString()

    def is_reported_in_time():
        reconnect(relay)
        header = client.call(GetRequest(key=key)).header
        in_response = type(header)(cluster_id=header.cluster_id).SerializeToString()
        keepalive, sent = None, 0

        def mangle(data):
            nonlocal sent
            is_keepalive = keepalive is not None and keepalive in data
            sent += is_keepalive
            if sent > renewals:
                return b""
            if in_response in data:
                time.sleep(0.3)
            elif is_keepalive or grant in data:
                time.sleep(0.1)  # the time that the test has to ask the store
            return data

        relay.mangle = mangle
        lease = client.lease(2_000)
        try:
            lease_id = lease.response().lease_id
            request = KeepAliveRequest(lease_id=lease_id).SerializeToString()
            keepalive = len(request).to_bytes(5) + request
            assert lease.error().reason == "LEASE_LOST"
            kv.leases.describe(lease_id)
        except CallError, LeaseNotFound:
            return False
        return sent > renewals

    until(is_reported_in_time, 2 * LIMIT_S)


def test_a_lock_excludes_and_fences(client, kv, key):
    name = key.decode()
    first = client.lock(name, 10_000)
    stale = first.response().fences
    assert not client.lock(name, 10_000, timeout_s=0.3).error().is_unknown
    second = client.lock(name, 10_000)
    client.revoke(first).response()

    client.call(PutRequest(key=key, fences=second.response().fences))
    error = client.start(PutRequest(key=key, fences=stale)).error()
    assert (error.reason, error.is_unknown) == ("STALE_FENCE", False)


def test_a_watch_repeats_no_part_of_a_large_revision(client, relay, kv, key):
    keys = [b"%b/%d" % (key, number) for number in range(8)]
    with kv.transaction() as transaction:
        for each in keys:
            transaction.put(each, bytes(100_000))
    await_loss = lose_the_next_response(relay, keys[4])
    watch = client.watch(prefix=key, start_revision=kv.get(keys[0]).mod_revision)
    await_loss()
    reconnect(relay)
    kv.put(key + b"/last", "")

    assert [watch.response().entry.key for _ in range(9)] == [*keys, key + b"/last"]


def test_a_compacted_watch_ends(client, kv, key):
    first = kv.put(key, "1").mod_revision
    kv.set_limits({"history_bytes": 16 << 20})
    for _ in range(20):
        kv.put(key, bytes(1 << 20))

    assert client.watch(key=key, start_revision=first).error().reason == "COMPACTED"


def test_the_client_stops_when_the_cluster_changes(client, relay, tmp_path, key):
    lease, watch = client.lease(60_000), client.watch(key=key)
    lease.response()
    with Cluster(tmp_path, 1) as other, closing(other.start().client()) as kv:
        relay.lead_to(other[0].endpoint)
        calls = lease, watch, client.start(increment(key)), client.start(GetRequest(key=key))
        errors = [call.error() for call in calls]
        later = client.start(increment(key)).error()

        assert {error.reason for error in (*errors, later)} == {"CLUSTER_CHANGED"}
        assert not later.is_unknown
        assert kv.get(key) is None


def test_no_write_overtakes_the_check_of_a_new_connection(client, relay, key):
    """Another cluster can have a session with the same ID, and would apply the write."""
    other = OtherCluster()
    server = grpc.server(ThreadPoolExecutor(), [other])
    endpoint = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        relay.lead_to(endpoint)
        read = client.start(GetRequest(key=key))
        methods = [other.methods.get(timeout=LIMIT_S)]
        write = client.start(increment(key))
        methods.append(other.methods.get(timeout=LIMIT_S))
        other.may_answer.set()
        errors = read.error(), write.error()
    finally:
        other.may_answer.set()
        server.stop(0).wait()

    assert methods == ["Status", "Status"]
    assert [(each.reason, each.is_unknown) for each in errors] == [("CLUSTER_CHANGED", False)] * 2
