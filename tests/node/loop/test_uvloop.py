"""The behaviour in which uvloop differs from the loop of `asyncio`."""

import asyncio
import os
import socket
import threading
import time

import pytest

from kvraft.consensus.settings import Timing
from kvraft.consensus.transport.tcp import OutboundConnection
from kvraft.net.client_listener import EVICTED
from kvraft.node.loop import NodeLoop
from tests.harness.waiting import LIMIT_S, eventually
from tests.net.test_client_listener import (  # noqa: F401 - tests that run on both loops
    files,
    listening,
    receive,
    send,
    test_a_connection_counts_until_it_is_closed_whatever_its_protocol,
    test_a_corrupt_record_ends_the_connection_with_an_alert,
    test_a_protocol_that_pauses_stops_the_client,
    test_a_slow_reader_pauses_the_protocol_and_gets_everything_before_close_notify,
    test_the_first_bytes_select_the_protocol_even_one_at_a_time,
    tls,
)
from tests.net.test_revocation import (  # noqa: F401
    site,
    test_a_revoked_peer_is_cut_off_in_both_directions,
)
from tests.support.consensus.peer_plane import free_addresses, make, running
from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.asyncio


class OldestFirst:
    """Admits every connection, and evicts the oldest one if the listener is full."""

    strangers = 0

    def __init__(self):
        self.evict, self.admitted, self.most_files = {}, 0, 0

    def admit(self, descriptor, _address, evict, *, is_full):
        if is_full:
            next(iter(self.evict.values()))()
        self.evict[descriptor], self.admitted = evict, self.admitted + 1
        self.most_files = max(self.most_files, open_files())
        return True

    def is_over_share(self, _descriptor):
        return False

    def forget(self, descriptor):
        del self.evict[descriptor]


def open_files():
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


async def test_the_tests_run_on_the_loop_of_a_node():
    assert isinstance(asyncio.get_running_loop(), NodeLoop)


@pytest.mark.tier("slow")
async def test_evictions_close_only_their_own_descriptors_and_hold_few_of_them():
    """If the listener closed an evicted socket itself, libuv would close the descriptor again,
    which by then belongs to a newer connection.
    """
    connection_limit, limit = OldestFirst(), 160
    async with listening(connection_limit=connection_limit, limit=limit) as port:
        old = [port.dial() for _ in range(limit)]
        await eventually(lambda: len(port.protocols) == limit and port.accepted())
        new = [port.dial() for _ in range(limit)]
        files = open_files()
        await eventually(lambda: connection_limit.admitted == 2 * limit)
        assert {await receive(sock) for sock in old} == {b""}
        for sock in new:
            await send(sock, b"x")
        await eventually(lambda: [it.received for it in port.protocols[limit:]] == [b"x"] * limit)
        assert connection_limit.most_files <= files + EVICTED


async def test_a_late_response_to_a_lost_http_connection_is_dropped():
    async with serving() as node:
        _, writer = await node.open()
        (connection,) = await eventually(lambda: set(node.http._connections))
        connection.abort()
        await eventually(lambda: not node.http._connections)
        connection.send(connection.head(408, [("Content-Length", "0")]))
        writer.close()
        assert (await node.ask("GET", "/livez")).status == 200


async def test_lookups_without_a_response_delay_no_other_lookup(monkeypatch):
    loop, answered = asyncio.get_running_loop(), threading.Event()

    def resolve(host, _port):
        return [host] if host == "quick.invalid" or answered.wait(LIMIT_S) else []

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    slow = [asyncio.create_task(loop.getaddrinfo("slow.invalid", 1)) for _ in range(4)]
    await asyncio.sleep(0)
    assert await loop.getaddrinfo("quick.invalid", 1) == ["quick.invalid"]
    answered.set()
    assert await asyncio.gather(*slow) == [["slow.invalid"]] * 4


@pytest.mark.parametrize("iterations", range(10))
async def test_a_transport_closes_at_any_step_of_a_dial_or_an_accept(iterations):
    """uvloop does not report the loss of a connection whose setup is cancelled."""
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    node = make("a", addresses)
    with socket.create_server(tuple(addresses["b"])):
        await node.transport.start(node.saw)
        with socket.create_connection(tuple(addresses["a"])):
            for _ in range(iterations):
                await asyncio.sleep(0)
            _, unfinished = await asyncio.wait(
                [asyncio.create_task(node.transport.close())], timeout=LIMIT_S
            )
    assert not unfinished


async def test_a_node_dials_again_if_it_stalls_past_the_timeout_of_a_dial(monkeypatch):
    timing, made, stalled = Timing(handshake_ms=200), OutboundConnection.connection_made, []
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    a, b = make("a", addresses, timing=timing), make("b", addresses)

    def stall_once(connection, transport):
        made(connection, transport)
        if not stalled:
            stalled.append(connection)
            time.sleep(1.5 * timing.handshake_ms / 1_000)

    async with running(b):
        monkeypatch.setattr(OutboundConnection, "connection_made", stall_once)
        b.transport.forget("a")
        async with running(a):
            await eventually(lambda: stalled and stalled[0].lost.done())
            await eventually(lambda: a.transport.send("b", b"x", bulk=False))
