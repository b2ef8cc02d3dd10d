"""The order in which a busy node starts new connections, and which of them it drops."""

import socket
import sys
from contextlib import ExitStack

import pytest

from kvraft.net import connection_queue
from kvraft.net.connection_queue import FEW, LONG_QUEUE, MANY, ConnectionQueue
from kvraft.scheduling.scheduler import Priority
from tests.support.frameworks.scheduling import ManualLoop

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
LIMIT_S = 10.0


class Busy:
    """A queue on a node whose clients' calls use up every loop iteration."""

    def __init__(self, stack):
        self.stack, self.loop, self.has_time = stack, ManualLoop(), False
        self.loop.scheduler.has_time = lambda: self.has_time
        self.accepted, self.started = [], []
        self.queue = ConnectionQueue(self.loop.scheduler, Priority.HANDSHAKE, self._start, LIMIT_S)

    def _start(self, sock):
        self.started.append(self.accepted.index(sock))

    def connect(self, count=1, sending=PREFACE):
        """Add connections, and return the client's end of the last."""
        for _ in range(count):
            client, accepted = map(self.stack.enter_context, socket.socketpair())
            client.send(sending)
            self.accepted.append(accepted)
            self.queue.add(accepted)
        return client

    @property
    def closed(self):
        return [number for number, sock in enumerate(self.accepted) if sock.fileno() < 0]


@pytest.fixture
def node(monkeypatch):
    with ExitStack() as stack:
        busy = Busy(stack)
        monkeypatch.setattr(connection_queue, "monotonic", lambda: busy.loop.now)
        yield busy


def test_a_node_with_time_starts_a_connection_at_once(node):
    node.has_time = True
    node.connect()
    assert node.started == [0]


def test_a_busy_node_starts_a_few_connections_in_each_iteration_in_their_order(node):
    node.connect(LONG_QUEUE)
    assert node.started == []
    node.loop.iterate()
    assert node.started == list(range(FEW))
    node.has_time = True
    node.connect()
    node.loop.iterate()
    assert node.started == list(range(FEW + MANY))


def test_a_long_queue_starts_its_newest_connections_first_and_all_in_the_end(node):
    node.connect(LONG_QUEUE + 2)
    node.loop.iterate()
    assert node.started == [LONG_QUEUE + 1, LONG_QUEUE, 0, 1]
    while node.loop.ready:
        node.loop.iterate()
    assert sorted(node.started) == list(range(LONG_QUEUE + 2))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a hangup behind data")
def test_a_long_queue_drops_the_clients_that_have_left_but_not_a_half_closed_http_request(node):
    node.connect().close()
    node.connect(sending=b"").close()
    node.connect(sending=b"GET / HTTP/1.1\r\n\r\n").shutdown(socket.SHUT_WR)
    node.connect(LONG_QUEUE)
    while node.loop.ready:
        node.loop.iterate()
    assert node.closed == [0, 1]
    assert sorted(node.started) == list(range(2, LONG_QUEUE + 3))


def test_a_long_queue_drops_the_connections_that_have_waited_too_long(node):
    node.connect(sending=b"PUT /v1/kv/a HTTP/1.1\r\n").close()
    node.connect()
    node.loop.now += LIMIT_S + 1
    node.connect(LONG_QUEUE)
    node.loop.iterate()
    assert node.closed == [0, 1]


def test_only_waiting_connections_are_dropped_or_closed(node):
    node.connect(FEW + 2)
    node.loop.iterate()
    node.queue.drop(node.accepted[0])
    node.queue.drop(node.accepted[FEW])
    assert node.closed == [FEW]
    node.queue.close()
    node.loop.iterate()
    assert (node.closed, node.started) == ([FEW, FEW + 1], list(range(FEW)))
