"""A flooded leader stays within its memory budget, keeps its leadership, and serves other clients.

With `pytest -s`, each flood prints its figures.
"""

import resource
import sys
import time
from functools import partial
from urllib.request import ProxyHandler, build_opener

import grpc
import pytest

from kvraft.api.common.limits import ServiceLimits, service_limits
from kvraft.v1 import cluster_pb2, cluster_pb2_grpc, kv_pb2, lease_pb2, watch_pb2
from kvraft_client import Client, operations
from tests.harness.tiers import sampled
from tests.harness.waiting import until
from tests.support.net import raw_http2 as h2
from tests.support.processes.flood import WINDOW_S, Flood, Observer, memory_bytes, pour, running

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MIB = 1 << 20
MEMORY_LIMIT = 512 * MIB
BUDGET = service_limits(MEMORY_LIMIT, 1).buffer_bytes
CONNECTION_BYTES, CALL_BYTES, STREAM_BYTES = 110 << 10, 3 << 10, 10 << 10
"""The fixed costs that the manual states."""
TRANSIENT_BYTES = 32 * MIB
"""Memory for the work of one event loop iteration, and for gaps in the heap."""
CALLS_MEANWHILE = 3

START = h2.opening()
LARGE = kv_pb2.GetRequest(key=b"large")
LIST = kv_pb2.ListRequest(prefix=b"key/")
STREAMS = ServiceLimits().streams


def streams(frames, count=STREAMS, start=START):
    return start + b"".join(map(frames, range(1, 2 * count, 2)))


def repeating(frame, start=START, *, reads=True):
    return Flood(start, frame * (100_000 // len(frame) + 1), reads)


def expanding_headers(stream):
    """Return 100 bytes that expand to 28 KB, after the first stream."""
    first = h2.literal("kvraft-cluster", "x" * 4_000, 0x40) if stream == 1 else b"\xbe"
    block = h2.block("KVService/Get") + first + b"\xbe" * 6
    return h2.frame(h2.HEADERS, h2.END_HEADERS, stream, block)


def unfinished(stream):
    return h2.headers(stream, "KVService/Put") + h2.data(stream, h2.message(bytes(900_000))[:-1])


def sending(method, *requests):
    """Return the frames of a stream that sends many requests, and stays within its window."""
    body = b"".join(map(h2.message, requests))
    return lambda stream: h2.headers(stream, method) + h2.data(stream, body)


def batches(**call):
    for start in range(0, 5_000, 100):
        calls = [kv_pb2.PipelineCall(id=start + number, **call) for number in range(100)]
        yield kv_pb2.PipelineRequest(calls=calls)


def calls(method, request):
    return lambda stream: h2.call(stream, method, request)


HISTORY = watch_pb2.WatchRequest(key=b"large", start_revision=1)
KEEPALIVE = lease_pb2.KeepAliveRequest(lease_id=1)
OPEN_BLOCK = h2.frame(h2.HEADERS, 0, 1, h2.block("KVService/Get"))
HTTP_PUT = b"PUT /v1/kv/k HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 1000001\r\n\r\n"


def unary(count):
    return lambda connections: min(count * connections, ServiceLimits().all_calls()) * CALL_BYTES


def streaming(count, calls_of_each=0):
    each = unary(count * calls_of_each)
    return lambda connections: count * connections * STREAM_BYTES + each(connections)


# Each flood with the fixed cost of its open calls, as a function of the number of connections.
FLOODS = {
    "resets": lambda: (
        Flood(streams(lambda s: h2.call(s, "KVService/Get", LARGE) + h2.reset(s), 50_000)),
        unary(0),
    ),
    "pings": lambda: (repeating(h2.frame(h2.PING, 0, 0, bytes(8)), reads=False), unary(0)),
    "CONTINUATION": lambda: (
        repeating(h2.frame(h2.CONTINUATION, 0, 1, h2.literal("a", "x" * 999)), START + OPEN_BLOCK),
        unary(0),
    ),
    "SETTINGS and window updates": lambda: (
        repeating(
            h2.stream_windows(1) + h2.window(1, 1) * 20 + h2.stream_windows(2),
            streams(lambda s: h2.headers(s, "KVService/Get"), 100),
        ),
        unary(100),
    ),
    "empty DATA": lambda: (
        repeating(h2.data(1, b""), START + h2.headers(1, "KVService/Put")),
        unary(1),
    ),
    "expanding headers": lambda: (Flood(streams(expanding_headers)), unary(0)),
    "requests without a body": lambda: (
        Flood(streams(lambda s: h2.headers(s, "KVService/Put"))),
        unary(STREAMS),
    ),
    "unfinished requests": lambda: (Flood(streams(unfinished, 150)), unary(0)),
    "unread responses": lambda: (
        Flood(streams(calls("KVService/Get", LARGE)), reads=False),
        unary(50),
    ),
    "unread watches": lambda: (
        Flood(streams(calls("WatchService/Watch", HISTORY), 200, h2.opening(0))),
        streaming(200),
    ),
    "unread pipelines": lambda: (
        Flood(streams(sending("KVService/Pipeline", *batches(get=LARGE)), 50, h2.opening(0))),
        streaming(50),
    ),
    "tiny messages": lambda: (
        Flood(streams(sending("LeaseService/KeepAlive", *[KEEPALIVE] * 20_000), 50, h2.opening(0))),
        streaming(50),
    ),
    "List": lambda: (Flood(streams(calls("KVService/List", LIST))), unary(STREAMS)),
    "pipelined List": lambda: (
        Flood(streams(sending("KVService/Pipeline", *batches(list=LIST)), 1)),
        streaming(1, STREAMS),
    ),
    "Status": lambda: (Flood(streams(calls("ClusterService/Status", b""))), unary(STREAMS)),
    "unfinished HTTP bodies": lambda: (Flood(HTTP_PUT + bytes(1_000_000)), unary(0)),
}


@pytest.fixture
def limited_cluster(machines):
    """Three nodes that serve HTTP, and whose memory limit gives them a small budget."""
    soft, hard = resource.getrlimit(resource.RLIMIT_RSS)
    resource.setrlimit(resource.RLIMIT_RSS, (MEMORY_LIMIT, hard))
    try:
        for node in machines:
            node.start("--http-listen", node.http)
    finally:
        resource.setrlimit(resource.RLIMIT_RSS, (soft, hard))
    machines.wait_ready()
    with Client(machines.endpoints, timeout=60) as client:
        client.put("large", bytes(1_000_000))
        for first in range(0, 1_000, 100):
            client.txn(then=[operations.put(f"key/{first + at}", b"") for at in range(100)])
    return machines


def status_of(node):
    with grpc.insecure_channel(node.endpoint) as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        return stub.Status(cluster_pb2.StatusRequest(), timeout=60)


def leader_of(cluster):
    """Return the leader and its term."""

    def find():
        for node in cluster.nodes:
            if (status := status_of(node)).role == cluster_pb2.ROLE_LEADER:
                return node, status.header.raft_term
        return None

    return until(find)


def buffered_bytes(node):
    with build_opener(ProxyHandler({})).open(f"http://{node.endpoint}/metrics") as response:
        lines = response.read().decode().splitlines()
    return next(float(at.split()[1]) for at in lines if at.startswith("kvraft_client_buffer_bytes"))


def serve_meanwhile(node, flood_s):
    """Use a new client for the length of a flood. Return its longest write and read."""
    end, seconds = time.monotonic() + flood_s, []
    with Client(node.endpoint, timeout=60) as client:
        while time.monotonic() < end or len(seconds) < CALLS_MEANWHILE:
            began = time.monotonic()
            client.put("normal", value := b"%d" % len(seconds))
            assert client.get("normal").value == value
            seconds.append(time.monotonic() - began)
            time.sleep(0.1)  # the pace of this client
    return max(seconds)


@pytest.mark.exclusive  # a busy machine holds back the nodes, which causes elections
@pytest.mark.parametrize("name", sampled(FLOODS, "resets"))
def test_a_flood_stays_within_the_budget_and_deposes_no_leader(limited_cluster, name):
    (flood, cost), (leader, term) = FLOODS[name](), leader_of(limited_cluster)
    buffered_bytes(leader)  # the first scrape starts a thread
    before = memory_bytes(leader.pid, "VmRSS")

    for connections, flood_s in (1, 1.0), (300, 2.0):
        observer = Observer(leader.endpoint, leader.pid)
        with running(observer.run):
            with running(partial(pour, leader.endpoint, flood, connections)):
                latency_s = serve_meanwhile(leader, flood_s)
            until(lambda: buffered_bytes(leader) == 0)
        grown, status = memory_bytes(leader.pid, "VmHWM") - before, status_of(leader)
        sys.stdout.write(
            f"\n{name} x {connections}: +{grown / MIB:.0f} MiB, stall {observer.stall_s:.3f} s of "
            f"processor time, slowest write and read {latency_s:.2f} s"
        )
        assert grown < BUDGET + connections * CONNECTION_BYTES + cost(connections) + TRANSIENT_BYTES
        assert observer.stall_s < WINDOW_S
        assert (status.role, status.header.raft_term) == (cluster_pb2.ROLE_LEADER, term)
