"""The reference clients report outcomes, losses and changes correctly, on a single node."""

import json
import os
import re
import shutil
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from queue import SimpleQueue
from uuid import uuid4

import grpc
import pytest

from kvraft.core.format.limits import ApplyLimits
from kvraft.v1 import cluster_pb2, session_pb2, session_pb2_grpc
from kvraft.v1.kv_pb2 import (
    CompareAndSetRequest,
    GetRequest,
    PutRequest,
    TxnRequest,
    UpdateRequest,
)
from kvraft.v1.lease_pb2 import GrantRequest, KeepAliveRequest
from kvraft_client import LeaseNotFound
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import LIMIT_S, own_time, until
from tests.interop.reference.client import CallError, ReferenceClient
from tests.support.manual.reader import COMMAND, section

# The first test of a client downloads and compiles it.
pytestmark = [pytest.mark.tier("slow"), pytest.mark.timeout(900)]

GOAWAY = bytes.fromhex("000008 07 00 00000000 00000000 00000000")
"""The HTTP/2 frame that closes a connection, and says that no pending request was processed."""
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


def compact(kv, key):
    kv.set_limits({"history_bytes": 16 << 20})
    for _ in range(20):
        kv.put(key, bytes(1 << 20))


def close_the_latest_session(node):
    with grpc.insecure_channel(node.endpoint) as channel:
        sessions = session_pb2_grpc.SessionServiceStub(channel)
        newer = sessions.Open(session_pb2.OpenRequest(), timeout=LIMIT_S).session_id
        sessions.Close(session_pb2.CloseRequest(session_id=newer - 1), timeout=LIMIT_S)


class OtherCluster(grpc.GenericRpcHandler):
    """Records the methods that are called, and reports its cluster ID once `may_answer` is set."""

    def __init__(self):
        self.methods, self.may_answer = SimpleQueue(), threading.Event()

    @contextmanager
    def serving(self):
        server = grpc.server(ThreadPoolExecutor(), [self])
        endpoint = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        try:
            yield endpoint
        finally:
            self.may_answer.set()
            server.stop(0).wait()

    def service(self, handler_call_details):
        self.methods.put(handler_call_details.method.rpartition("/")[2])
        return grpc.unary_unary_rpc_method_handler(self._answer)

    def _answer(self, _request, _context):
        self.may_answer.wait(LIMIT_S)
        return cluster_pb2.StatusResponse(header={"cluster_id": 1}).SerializeToString()


def run_example(language, **variables):
    return captured(tools.reference_program(language, "seats"), env=os.environ | variables)


@pytest.mark.tier("release")
def test_the_go_sources_pass_gofmt_and_vet():
    """The build of the TypeScript sources is their check."""
    options = {"cwd": tools.reference_client("go"), "env": tools.BUILD_VARIABLES | os.environ}
    unformatted = captured(["gofmt", "-l", "kv", "seats", "driver"], check=True, **options)
    vetted = captured(["go", "vet", *tools.GO_FLAGS, "./..."], **options)

    assert (unformatted.stdout, vetted.returncode) == ("", 0), vetted.stderr


def test_typescript_is_compiled_strictly():
    settings = json.loads((tools.reference_client("typescript") / "tsconfig.json").read_text())

    assert settings["compilerOptions"]["strict"]


@pytest.mark.tier("release")
def test_typescript_compiles_in_a_new_project(tmp_path):
    built = tools.reference_client("typescript")
    (tmp_path / "node_modules").symlink_to(built / "node_modules")
    shutil.copytree(built / "kvraft", tmp_path / "kvraft")
    for name in "kv.ts", "package.json":
        shutil.copy(built / name, tmp_path)
    captured(["node_modules/.bin/tsc", "--init"], cwd=tmp_path, check=True)
    done = captured(["node_modules/.bin/tsc", "--noEmit", "--types", "node"], cwd=tmp_path)

    assert done.returncode == 0, done.stdout


def test_the_example_prints_what_the_guide_shows(language, node):
    commands = COMMAND.findall(section("docs/other-languages.md", "Reference clients"))
    shown = next(output for _, output in commands if output.startswith("booked"))
    endpoint = node.endpoint.replace("127.0.0.1", "localhost")
    done = run_example(language, KVRAFT_ENDPOINTS=f" {endpoint}, {endpoint} ")

    assert (done.stdout, done.returncode) == (shown.partition("```")[0], 0), done.stderr


@pytest.mark.parametrize(
    ("endpoints", "advice"), [("127.0.0.1", "host:port"), ("0.0.0.0:{}", "configure TLS")]
)
def test_a_bad_configuration_is_refused(language, relay, endpoints, advice):
    endpoints = endpoints.format(relay.endpoint.partition(":")[2])
    done = run_example(language, KVRAFT_ENDPOINTS=endpoints, KVRAFT_TOKEN="secret")

    assert (done.returncode, advice in done.stderr, relay.dialed) == (1, True, []), done.stderr


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({"endpoints": [" 127.0.0.1:{}"]}, "host:port"),
        ({"endpoints": ["127.0.0.1:{} "]}, "host:port"),
        ({"endpoints": ["127.0.0.1:{}"], "token": "secret\n"}, "line break"),
    ],
)
def test_white_space_in_the_configuration_is_refused(language, relay, settings, advice):
    argument = json.dumps(settings).replace("{}", relay.endpoint.partition(":")[2])
    done = captured([*tools.reference_program(language, "driver"), argument], input="")

    assert (done.returncode > 0, advice in done.stderr) == (True, True), done.stderr


@pytest.mark.tier("release")
def test_a_request_that_cannot_be_encoded_fails_at_once(client):
    began = own_time()

    assert not client.start_unencodable().error().is_unknown
    assert own_time() - began < LIMIT_S / 2


@pytest.mark.tier("release")
def test_decimal_operands_stay_exact(client, key):
    balance = "0.999999999999999999"
    client.call(PutRequest(key=key, value=b'{"balance":%b}' % balance.encode()))

    def withdraw(amount):
        clause = {"key": key, "target": "TARGET_JSON", "pointer": "/balance"}
        clause |= {"operator": "OPERATOR_GREATER_OR_EQUAL", "operands": [{"decimal": amount}]}
        action = {"json_add": {"pointer": "/balance", "decimal": f"-{amount}"}}
        return client.call(UpdateRequest(key=key, actions=[action], condition={"clause": clause}))

    assert withdraw("1").HasField("unmet")
    assert json.loads(withdraw("0.999999999999999998").entry.value) == {"balance": 1e-18}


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


LARGE = b"v" * 5_000
"""The store keeps no such value for a retry."""
LARGE_RESPONSES = {
    "put": lambda key: PutRequest(key=key, value=LARGE + b"2", return_previous=True),
    "put-omitted": lambda key: PutRequest(key=key, value=LARGE + b"2", omit_value=True),
    "swap": lambda key: CompareAndSetRequest(key=key, value=LARGE + b"2", expect={"version": 1}),
    "conflict": lambda key: CompareAndSetRequest(key=key, value=b"2", expect={"absent": True}),
    "update": lambda key: UpdateRequest(key=key, actions=[{"append": b"2"}]),
    "txn": lambda key: TxnRequest(
        then=[{"get": {"key": key}}, {"update": {"key": key, "actions": [{"append": b"2"}]}}]
    ),
}


def values_in(response):
    return re.findall(r"\bvalue(?:_omitted)?: .*", str(response))


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(kind, marks=[] if kind == "conflict" else pytest.mark.tier("release"))
        for kind in LARGE_RESPONSES
    ],
)
def test_a_replayed_response_has_its_values(client, relay, kv, key, kind):
    other = key[::-1]
    for each in key, other:
        kv.put(each, LARGE)
    expected = client.call(LARGE_RESPONSES[kind](other))
    await_loss = lose_the_next_response(relay, key)
    call = client.start(LARGE_RESPONSES[kind](key))
    await_loss()
    kv.put(key, "later")
    reconnect(relay)
    response = call.response()

    assert response.header.replayed
    assert values_in(response) == values_in(expected) != []


@pytest.mark.tier("release")
def test_a_renewal_needs_no_further_read(client, kv, key):
    kv.put(key, "5")
    response = client.call(UpdateRequest(key=key, actions=[{"max": 1}], ttl_ms=60_000))

    assert response.before_renewal.value_omitted


@pytest.mark.tier("release")
def test_a_value_that_cannot_be_read_again_is_an_error(client, relay, kv, key):
    kv.put(key, LARGE)
    await_loss = lose_the_next_response(relay, key)
    call = client.start(LARGE_RESPONSES["conflict"](key))
    await_loss()
    relay.cut(Cut.RESET)
    compact(kv, key)
    reconnect(relay)

    assert call.error().is_unknown


def long_keys(key):
    """Return keys that are too long in total to be stored for a retry, even without values."""
    return [b"%b/%d/%b" % (key, number, b"k" * 1_000) for number in range(5)]


def all_absent(keys):
    clause = {
        "target": "TARGET_VERSION",
        "operator": "OPERATOR_EQUAL",
        "operands": [{"integer": 0}],
    }
    return {"all": {"parts": [{"clause": {"key": each, **clause}} for each in keys]}}


def reads_of(keys):
    return [{"get": {"key": each}} for each in keys]


SHORTENED_RESPONSES = {
    "then": lambda keys: TxnRequest(then=[*reads_of(keys), {"put": {"key": keys[0]}}]),
    "otherwise": lambda keys: TxnRequest(
        condition=all_absent(keys[:1]), otherwise=[*reads_of(keys), {"put": {"key": keys[0]}}]
    ),
    "unmet-txn": lambda keys: TxnRequest(condition=all_absent(keys), then=[{"put": {"key": b"k"}}]),
    "unmet-put": lambda keys: PutRequest(key=keys[0], condition=all_absent(keys)),
}


@pytest.mark.tier("release")
@pytest.mark.parametrize("kind", SHORTENED_RESPONSES)
def test_dropped_results_and_entries_never_look_empty(client, kv, key, kind):
    for each in long_keys(key):
        kv.put(each, "1")
    request = SHORTENED_RESPONSES[kind](long_keys(key))
    request.identity.idempotency_key = key
    client.call(request)
    error = client.start(request).error()

    assert (error.is_unknown, "too large" in str(error)) == (True, True), error


@pytest.mark.tier("release")
def test_a_replayed_transaction_with_an_empty_branch_lacks_nothing(client, kv, key):
    kv.put(key, LARGE)
    request = TxnRequest(
        condition=all_absent([key]), then=[{"put": {"key": key}}], identity={"idempotency_key": key}
    )
    first, second = client.call(request), client.call(request)

    assert (second.header.reply_omitted, second.unmet) == (True, first.unmet)


def test_a_restarted_program_repeats_a_write_with_its_key(language, client, relay, kv, key):
    request = UpdateRequest(key=key, actions=[{"add": 1}], identity={"idempotency_key": key})
    await_loss = lose_the_next_response(relay, key)
    call = client.start(request, cancel_s=0.5)
    await_loss()
    assert call.error().is_unknown
    reconnect(relay)
    with ReferenceClient(language, relay.endpoint) as restarted:
        response = restarted.call(request)
        request.actions[0].add = 2
        error = restarted.start(request).error()

    assert (response.header.replayed, kv.get(key).value) == (True, b"1")
    assert (error.reason, error.is_unknown) == ("KEY_REUSED", False)


@pytest.mark.tier("release")
@pytest.mark.parametrize("identity", [{"idempotency_key": b""}, {"session": {"sequence": 1}}])
def test_another_request_id_is_refused(client, kv, key, identity):
    error = client.start(PutRequest(key=key, identity=identity)).error()

    assert ("idempotency key" in str(error), error.is_unknown, kv.get(key)) == (True, False, None)


def test_a_replayed_rejection_settles_the_outcome(client, relay, key):
    client.call(PutRequest(key=key, value=b"text"))
    await_loss = lose_the_next_response(relay, key)
    call = client.start(increment(key))
    await_loss()
    reconnect(relay)
    error = call.error()

    assert (error.reason, error.is_unknown) == ("WRONG_TYPE", False)


@pytest.mark.tier("release")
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


@pytest.mark.tier("release")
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


@pytest.mark.tier("release")
def test_a_lock_names_its_process(client, kv, key):
    client.lock(key.decode(), 10_000).response()
    (holder,) = kv.describe_lock(key.decode()).holders

    assert holder.owner.decode().startswith(f"{socket.gethostname()[:40]}/{client.process.pid}/")


@pytest.mark.parametrize(
    "cause", ["released", pytest.param("revoked", marks=pytest.mark.tier("release"))]
)
def test_a_lost_lock_is_reported_within_half_the_ttl(client, kv, key, cause):
    lock = client.lock(key.decode(), 3_000)
    granted = lock.response()
    if cause == "released":
        assert kv.release_lock(key.decode(), granted.fences[0].token)
    else:
        kv.leases.revoke(granted.lease_id)
    began = own_time()

    assert lock.error().reason == "LEASE_LOST"
    assert own_time() - began < 1.5


@pytest.mark.tier("release")
def test_a_frozen_waiter_delays_the_others_for_less_than_its_ttl(client, kv, key):
    name = key.decode()
    with kv.lock(name):
        client.lock(name, 600_000)
        until(lambda: kv.describe_lock(name).waiters)
        client.process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: kv.describe_lock(name) is None)
    finally:
        client.process.send_signal(signal.SIGCONT)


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
    compact(kv, key)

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


def test_grpc_repeats_no_write_on_an_unchecked_connection(client, relay, key):
    """gRPC itself repeats a request that a proxy has declined as it closes the connection."""
    other, seen, declined = OtherCluster(), [], []
    other.may_answer.set()

    def decline_the_write(data):
        if seen and not declined and len(data) > CONTROL_FRAMES_BYTES:
            declined.append(data)
            return GOAWAY
        if key in data:
            seen.append(data)
        return data

    with other.serving() as endpoint:
        relay.offer(endpoint)
        relay.mangle = decline_the_write
        write = client.start(increment(key))

        assert other.methods.get(timeout=LIMIT_S) == "Status"
        assert write.error().reason == "CLUSTER_CHANGED"
        assert other.methods.empty()


def test_no_write_overtakes_the_check_of_a_new_connection(client, relay, key):
    """Another cluster can have a session with the same ID, and would apply the write."""
    other = OtherCluster()
    with other.serving() as endpoint:
        relay.lead_to(endpoint)
        read = client.start(GetRequest(key=key))
        methods = [other.methods.get(timeout=LIMIT_S)]
        write = client.start(increment(key))
        methods.append(other.methods.get(timeout=LIMIT_S))
        other.may_answer.set()
        errors = read.error(), write.error()

    assert methods == ["Status", "Status"]
    assert [(each.reason, each.is_unknown) for each in errors] == [("CLUSTER_CHANGED", False)] * 2
