"""A node notices that its machine has lost an address at which clients reach it."""

import asyncio
import socket
from contextlib import suppress

from kvraft.net.address import Address
from kvraft.node import address_monitor
from kvraft.node.address_monitor import AddressMonitor
from tests.harness.waiting import until

ELSEWHERE = "192.0.2.1"
"""An address for documentation (RFC 5737), which no machine has."""


def resolver(monkeypatch, *hosts: str):
    """Let any name lead to one host after the other; the last one stays."""
    left = [*hosts]

    def look_up(host: str, port: int, **_):
        where = left.pop(0) if left[1:] else left[0]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (where, port))]

    monkeypatch.setattr(address_monitor.socket, "getaddrinfo", look_up)


def watched(moves: list[str]) -> AddressMonitor:
    return AddressMonitor([Address("n1", 4379)], lambda: moves.append("moved"))


def test_a_node_follows_its_host_name_to_another_address(monkeypatch):
    resolver(monkeypatch, ELSEWHERE, "127.0.0.1")
    moves: list[str] = []
    asyncio.run(watched(moves).run(0.001))  # which ends then
    assert moves == ["moved"]


def test_a_lost_address_is_reported_while_there_is_no_other_one(monkeypatch):
    resolver(monkeypatch, ELSEWHERE)

    async def look() -> None:
        watch = watched([])
        looking = asyncio.create_task(watch.run(0.001))
        await asyncio.to_thread(
            until, lambda: "no client can reach n1:4379" in "".join(map(str, watch.problems()))
        )
        looking.cancel()
        with suppress(asyncio.CancelledError):
            await looking

    asyncio.run(look())


def test_addresses_of_this_machine_are_not_looked_up_again(monkeypatch):
    resolver(monkeypatch, "127.0.0.1", ELSEWHERE)
    watch = watched([])

    async def look() -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.05):
                await watch.run(0.001)

    asyncio.run(look())
    assert not [*watch.problems()]
