"""The choice of the sync client's pipeline stream, and the stream on its own socket."""

import logging
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest
import trustme

from kvraft.v1 import kv_pb2
from kvraft_client import Client
from kvraft_client._backends import socket_link, socket_route, socket_stream, threads
from kvraft_client._config.connection import SLOW_LINK_OPTIONS, configure
from kvraft_client._config.stream_choice import reason_for_grpcio
from kvraft_client._wire.http2 import Http2Pipeline
from kvraft_client._wire.pipeline import CallFailed
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import LIMIT_S, until
from tests.support.client.fake_members import FakeCluster
from tests.support.net import raw_http2 as h2

PLAIN = configure("n1:4379")
GET = kv_pb2.GetRequest(key=b"k")


@pytest.mark.parametrize("address", ["n1:1", "n_1.kv.example.:1", "10.0.0.1:1", "[::1]:1"])
def test_an_ordinary_address_gets_a_socket(address):
    assert reason_for_grpcio(address, PLAIN) is None


@pytest.mark.parametrize(
    "address",
    ["dns:n1:1", "ipv4:10.0.0.1:1", "unix:1", "n1.localhost:1", "ü.example:1", "[fe80::1%a]:1"],
)
def test_an_address_that_grpc_resolves_differently_stays_on_grpcio(address):
    assert "address" in reason_for_grpcio(address, PLAIN)


@pytest.mark.parametrize(
    ("change", "word"),
    [
        ({"network": print}, "network="),
        ({"is_short_lived": True}, "too few calls"),
        ({"channel_options": SLOW_LINK_OPTIONS}, "slow link"),
    ],
)
def test_a_setting_keeps_the_pipeline_on_grpcio(change, word):
    assert word in reason_for_grpcio("n1:1", replace(PLAIN, **change))


def test_tls_gets_a_socket_only_with_a_ca():
    authority = trustme.CA()
    issued = authority.issue_cert("client")
    own = {"cert": issued.cert_chain_pems[0].bytes(), "key": issued.private_key_pem.bytes()}

    assert "default CAs" in reason_for_grpcio("n1:1", configure("n1:1", **own))
    assert not reason_for_grpcio("n1:1", configure("n1:1", ca=authority.cert_pem.bytes(), **own))


def test_a_program_that_has_disabled_sockets_keeps_working(start, monkeypatch):
    node = start()
    monkeypatch.setattr(socket, "socket", lambda *_: pytest.fail("a socket was opened"))
    with Client(node.endpoint) as kv:
        assert kv.put("k", "v").version == 1


def test_the_debug_log_names_the_stream(start, stream_kind, caplog):
    node = start()
    with caplog.at_level(logging.DEBUG, "kvraft_client"), Client(node.endpoint) as kv:
        kv.get("k")

    choice = {"socket": "its own socket", "grpcio": "grpcio, because ngh2 is not installed"}
    assert f"the pipeline to {node.endpoint} uses {choice[stream_kind]}" in caplog.messages


@pytest.mark.usefixtures("patient")
def test_a_lone_caller_reads_its_own_replies(start, monkeypatch):
    readers, deliver = [], socket_stream.SocketStream._deliver
    monkeypatch.setattr(socket_stream, "INLINE_S", LIMIT_S)
    monkeypatch.setattr(
        socket_stream.SocketStream,
        "_deliver",
        lambda *them: (readers.append(threading.current_thread()), deliver(*them)),
    )
    with Client(start().endpoint) as kv:
        until(lambda: kv.get("k") is None and readers[-1] is threading.current_thread())


@pytest.mark.usefixtures("patient")
def test_a_second_caller_ends_the_inline_read_of_the_first(start, monkeypatch):
    monkeypatch.setattr(socket_stream, "INLINE_S", 10 * LIMIT_S)
    monkeypatch.setattr("kvraft_client._backends.thread_pipeline.OVERDUE_S", 10 * LIMIT_S)
    node, go = start(), threading.Event()
    with Client(node.endpoint, timeout=10 * LIMIT_S) as kv:
        until(lambda: kv.get("k") is None and not stream_of(kv)._thread_reads)
        node.script["Get"] = [lambda *_: go.wait(LIMIT_S) and None]
        first = threading.Thread(target=kv.get, args=["k"], daemon=True)
        first.start()
        until(lambda: not node.script["Get"])

        assert kv.put("k", "v").version == 1
        go.set()
        until(lambda: not first.is_alive())


@pytest.mark.usefixtures("patient")
def test_replies_of_any_size_are_reassembled(start):
    values = {str(size): os.urandom(size) for size in (0, 70_000, 1, 300_000, 65_500)}
    with Client(start().endpoint, timeout=LIMIT_S) as kv, ThreadPoolExecutor(5) as pool:
        list(pool.map(kv.put, values, values.values()))

        assert [each.value for each in pool.map(kv.get, [*values] * 3)] == [*values.values()] * 3


def stream_of(kv):
    (channel,) = kv._caller.channels.main.values()
    return channel.pipeline_stream


@pytest.fixture
def open_stream():
    """Return a function that opens a stream without the client's probe and retries."""
    with ExitStack() as stack:

        def begin(endpoint):
            connection = threads.Connection(endpoint, configure(endpoint), lambda: None)
            stack.callback(connection.close)
            return threads.Pipeline(lambda: connection.new_stream(threads.Nesting())).stream()

        yield begin


def test_no_call_is_sent_to_a_server_that_has_not_greeted(open_stream, black_hole, monkeypatch):
    monkeypatch.setattr(socket_route, "CONNECT_MS", 10)
    with pytest.raises(CallFailed, match="timed out") as raised:
        open_stream(black_hole).call("get", GET, LIMIT_S)
    assert not raised.value.sent


@pytest.mark.parametrize("first", ["frozen", "down"])
def test_the_next_address_of_a_name_is_tried(start, open_stream, black_hole, monkeypatch, first):
    node = start()
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = int(black_hole.rpartition(":")[2]) if first == "frozen" else unused.getsockname()[1]
        found = [(socket.AF_INET, 0, 0, "", ("127.0.0.1", it)) for it in (port, node.port)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        monkeypatch.setattr(socket_link, "NEXT_ADDRESS_S", 0.01)
        monkeypatch.setattr(socket_route, "CONNECT_MS", 10_000 * LIMIT_S)

        assert open_stream("localhost:1").call("get", GET, LIMIT_S).header.node == node.name


@pytest.mark.tier("slow")
@pytest.mark.usefixtures("patient")
def test_pings_end_an_idle_stream_whose_node_is_silent(start, open_stream, monkeypatch):
    monkeypatch.setattr(socket_route, "CONNECT_MS", 1_000 * LIMIT_S)
    with Relay(start().endpoint) as relay:
        stream = open_stream(relay.endpoint)
        stream.call("get", GET, LIMIT_S)
        relay.cut(Cut.DROP)
        monkeypatch.setattr(socket_stream, "PING_TIMEOUT_MS", 10)
        monkeypatch.setattr(socket_stream, "KEEPALIVE_MS", 10)
        stream.ping()  # The stream's thread plans its next wait again.

        until(lambda: stream.is_over)

    assert stream._end.details() == "ping timeout"


def test_a_sent_call_has_an_unknown_outcome_although_its_stream_is_refused():
    """A proxy can send REFUSED_STREAM after it has forwarded a request."""
    http2 = Http2Pipeline("n1:1", (), 1 << 20, tls=False)
    http2.open(pytest.fail)
    http2.send(kv_pb2.PipelineRequest(calls=[{"id": 1, "put": {"key": b"k"}}]))
    http2.output()
    refusal = h2.frame(h2.RESET, stream=1, payload=h2.REFUSED_STREAM.to_bytes(4))

    with pytest.raises(CallFailed, match="error code 7") as raised:
        http2.receive(h2.frame(h2.SETTINGS) + refusal)

    assert raised.value.sent


@pytest.mark.usefixtures("patient")
def test_the_first_socket_sends_no_write_to_a_cluster_that_the_probe_did_not_reach(monkeypatch):
    """A balancer keeps gRPC's connection, but routes new connections to another cluster."""
    with ExitStack() as stack:
        ours, other = FakeCluster(cluster_id=7), FakeCluster(cluster_id=8)
        stack.callback(ours.stop)
        stack.callback(other.stop)
        node, stranger = ours.join("n1"), other.join("n1")
        ports = iter([stranger.port])

        def resolve(*_, **__):
            return [(socket.AF_INET, 0, 0, "", ("127.0.0.1", next(ports, node.port)))]

        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        kv = stack.enter_context(Client(node.endpoint, timeout=LIMIT_S, exactly_once=False))

        assert kv.put("k", "v").version == 1
        assert (len(node.named("Put")), stranger.named("Put")) == (1, [])
