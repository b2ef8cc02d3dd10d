"""Certificates are replaced while clients write: no call fails, and nobody restarts anything."""

import asyncio
import ssl
from pathlib import Path

import pytest
import trustme

from kvraft.net.cert_reload import POLL_S
from kvraft_client import AsyncClient
from tests.harness.waiting import until

CALLERS = 16

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.asyncio,
    pytest.mark.usefixtures("forked_nodes"),
]


class Issuer:
    """An authority, and the files of a node that it issues again and again."""

    def __init__(self, folder: Path) -> None:
        self.authority = trustme.CA()
        self.paths = {name: str(folder / f"{name}.pem") for name in ("ca", "cert", "key")}
        self.authority.cert_pem.write_to_path(self.paths["ca"])
        self.issue()

    def issue(self) -> str:
        issued = self.authority.issue_cert("127.0.0.1")
        issued.private_key_pem.write_to_path(self.paths["key"])
        issued.cert_chain_pems[0].write_to_path(self.paths["cert"])
        return issued.cert_chain_pems[0].bytes().decode()

    def flags(self, plane: str) -> list[str]:
        return [word for name, at in self.paths.items() for word in (f"--{plane}-tls-{name}", at)]


async def served(endpoint: str, certificate: str) -> None:
    """Wait until a node shows this certificate."""
    host, _, port = endpoint.partition(":")
    address = host, int(port)
    await asyncio.to_thread(until, lambda: ssl.get_server_certificate(address) == certificate)


async def test_certificates_are_looked_at_twice_within_the_two_seconds_of_the_manual():
    assert 2 * POLL_S < 2


async def test_no_call_fails_while_certificates_are_replaced(machines, tmp_path):
    clients, peers = (tmp_path / name for name in ("clients", "peers"))
    clients.mkdir()
    peers.mkdir()
    for_clients, for_peers = Issuer(clients), Issuer(peers)
    everyone = machines.nodes
    for machine in everyone:
        machine.start(*for_clients.flags("client"), *for_peers.flags("peer"))
    for machine in everyone:
        machine.logged("serving clients")
    endpoints = ",".join(machine.endpoint for machine in everyone)
    written = dict.fromkeys(range(CALLERS), 0)
    stopping = False

    async def write(kv: AsyncClient, caller: int) -> None:
        while not stopping:
            written[caller] += 1
            assert (await kv.put(f"k{caller}", "v")).version == written[caller]

    async with AsyncClient(endpoints, timeout=60.0, **for_clients.paths) as kv:
        await kv.put("before", "v")
        callers = asyncio.gather(*(write(kv, caller) for caller in written))
        for _ in range(2):
            renewed = for_clients.issue()
            for_peers.issue()
            await asyncio.gather(*(served(each.endpoint, renewed) for each in everyone))
            async with AsyncClient(endpoints, timeout=60.0, **for_clients.paths) as other:
                assert await other.get("before") is not None
        stopping = True
        await callers
    assert min(written.values()) > 1
    for machine in everyone:
        machine.logged("clients/cert.pem with its key and CA")
        machine.logged("peers/cert.pem with its key and CA")
