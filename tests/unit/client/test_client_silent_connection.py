"""Open connections to a node that no longer answers."""

import os
import socket
import threading
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from kvraft_client import Client
from tests.harness.waiting import until


class Relay:
    """A port in front of a node; once silenced it takes everything and passes nothing on."""

    def __init__(self, endpoint):
        host, port = endpoint.rsplit(":", 1)
        self._target = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.silenced = threading.Event()
        self._sockets = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self):
        while True:
            try:
                near = self._listener.accept()[0]
            except OSError:
                return
            far = socket.create_connection(self._target)
            self._sockets += [near, far]
            for pair in ((near, far), (far, near)):
                self._threads.append(threading.Thread(target=self._pass_on, args=pair))
                self._threads[-1].start()

    def _pass_on(self, source, sink):
        try:
            while data := source.recv(65_536):
                if not self.silenced.is_set():
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            return

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        for each in self._sockets:
            try:
                each.shutdown(socket.SHUT_RDWR)
            except OSError:
                continue  # it has ended already
        for thread in self._threads:
            thread.join()
        for each in (self._listener, *self._sockets):
            each.close()


@pytest.fixture
def relay(start):
    """Two nodes, the first one behind a relay."""
    nodes = start(2)
    relay = Relay(nodes[0].endpoint)
    yield relay, nodes
    relay.close()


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
        silent.silenced.set()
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
        assert unacknowledged_ms(node.endpoint) == [3_000]
