"""Open connections to a node that no longer answers."""

import os
import socket
import threading
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from kvraft_client import Client
from tests.harness.relay import Relay
from tests.harness.waiting import until


@pytest.fixture
def relay(start):
    """Two nodes, the first one behind a relay."""
    nodes = start(2)
    with Relay(nodes[0].endpoint) as relay:
        yield relay, nodes


def ten_times_faster(address, _, options):
    """The same settings of gRPC, with a tenth of the time for what finds a dead peer."""
    pace = [
        (name, value // 10 if "keepalive_time" in name or "ping_timeout" in name else value)
        for name, value in options
    ]
    return grpc.insecure_channel(address, pace)


def test_a_watch_leaves_a_node_that_has_gone_silent(relay):
    silent, nodes = relay
    seen = []
    with (
        Client([silent.endpoint, nodes[1].endpoint], network=ten_times_faster) as kv,
        Client(nodes[1].endpoint) as other,
        kv.watch("k") as watch,
    ):
        thread = threading.Thread(target=lambda: seen.append(next(watch).entry.value))
        thread.start()
        silent.silent.add(nodes[0].endpoint)
        nodes[0].store.leader = "n2"
        other.put("k", "news")
        until(lambda: seen)  # at the usual pace it takes 11 s
        thread.join()

    assert seen == [b"news"]


def unacknowledged_ms(endpoint):
    """How long the system keeps each connection to `endpoint` whose bytes nobody acknowledges."""
    port = int(endpoint.rsplit(":", 1)[1])
    limits = []
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            if not descriptor.is_socket():
                continue  # socket() would fail and leave the duplicate open
            with socket.socket(fileno=os.dup(int(descriptor.name))) as sock:
                if sock.family != socket.AF_UNIX and sock.getpeername()[1] == port:
                    limits.append(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
    return limits


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="looks at its sockets by /proc")
def test_a_connection_that_drops_all_data_is_noticed_within_a_call(start):
    """A call has 5 s: time is left to dial anew, also where all connections die at once."""
    node = start(1)
    with Client(node.endpoint) as kv:
        kv.put("k", "v")
        assert set(unacknowledged_ms(node.endpoint)) == {3_000}
