"""A burst of TLS connections at the leader.

This file needs the machine alone: the node allows 10 s for the test's side of all handshakes.
"""

import resource
import selectors
import ssl
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from kvraft.node.server import allow_open_files
from kvraft_client import Client
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.listeners import PROBE, Site, context_of, dial, ports

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.exclusive,
    pytest.mark.usefixtures("forked_nodes"),
]

BURST = 1_000
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
"""The HTTP/2 preface, with an empty SETTINGS frame."""
PONG = bytes([0, 0, 8, 6, 1, 0, 0, 0, 0]) + bytes(8)


class Arrival:
    """A TLS client whose first message is prepared, so that many can be sent at once."""

    def __init__(self, context, request):
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session = context.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")
        self.request = request
        with suppress(ssl.SSLWantReadError):
            self.session.do_handshake()

    def advance(self, sock):
        """Process the input, and return whether the node has answered the request."""
        data = sock.recv(1 << 16)
        assert data, "the node closed the connection"
        self.incoming.write(data)
        try:
            if self.request:
                self.session.write(self.request)
                self.request = b""
            return bool(self.session.read())
        except ssl.SSLWantReadError:
            sock.sendall(self.outgoing.read())
            return False


@pytest.mark.parametrize("listener", ["client", "http"])
@pytest.mark.tier("release")
def test_a_thousand_tls_connections_at_once_depose_no_leader(machines, listener):
    allow_open_files()
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < 4 * BURST:
        pytest.skip("the limit on open files is too low")
    site = Site(machines)
    files = site.issue("alice")
    for machine in machines:
        machine.start(*ports(machine), *site.tls)
    with ExitStack() as stack:
        kv = stack.enter_context(
            Client([each.endpoint for each in machines], timeout=LIMIT_S, **files)
        )
        kv.put("a", "1")
        for machine in machines:
            machine.logged("serving metrics")
        leader, *_ = until(lambda: [each for each in machines if each.metric("kvraft_is_leader")])
        term = until(lambda: leader.metric("kvraft_term"))
        is_grpc = listener == "client"
        address = leader.endpoint if is_grpc else leader.http
        context = context_of(files, "h2" if is_grpc else "http/1.1")
        arrivals = [Arrival(context, PREFACE if is_grpc else PROBE) for _ in range(BURST)]
        selector = stack.enter_context(selectors.DefaultSelector())
        for arrival in arrivals:
            selector.register(stack.enter_context(dial(address)), selectors.EVENT_READ, arrival)
        for key in selector.get_map().values():
            key.fileobj.sendall(key.data.outgoing.read())

        kv.get("a")
        assert len(selector.select(0)) < BURST, "a connected client waited for all handshakes"
        answered = set()
        while len(answered) < BURST:
            ready = selector.select(LIMIT_S)
            assert ready
            for key, _ in ready:
                if key.data.advance(key.fileobj):
                    if is_grpc and key.data in answered:  # a slow burst outlasts the keepalive
                        key.data.session.write(PONG)
                        key.fileobj.sendall(key.data.outgoing.read())
                    answered.add(key.data)

        kv.put("a", "2")
        connections = f'kvraft_listener_connections{{listener="{listener}"}}'
        until(lambda: (leader.metric(connections) or 0) >= BURST)
        assert [until(partial(each.metric, "kvraft_term")) for each in machines] == [term] * 3
