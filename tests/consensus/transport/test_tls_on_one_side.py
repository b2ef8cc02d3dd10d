"""Two nodes of which only one uses TLS: both logs name the cause, unless it is optional."""

import asyncio
import re

import pytest
import trustme

from kvraft.consensus.settings import Timing
from kvraft.net.tls import Certificates, TlsFiles
from tests.support.consensus.peer_plane import free_addresses, make, running


@pytest.fixture
def contexts(tmp_path):
    authority = trustme.CA()
    issued = authority.issue_cert("node.example")
    paths = TlsFiles(*(str(tmp_path / name) for name in ("ca", "cert", "key")))
    authority.cert_pem.write_to_path(paths.ca)
    issued.cert_chain_pems[0].write_to_path(paths.cert)
    issued.private_key_pem.write_to_path(paths.key)
    return {"tls": Certificates(paths)}


@pytest.mark.asyncio
async def test_both_logs_name_the_side_without_tls(contexts):
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    secured, plain = make("a", addresses, **contexts), make("b", addresses)
    async with running(plain, secured):
        for node, words in (
            (
                secured,
                "an inbound connection failed .*: the peer does not use TLS, and this node does;",
            ),
            (
                secured,
                "cannot reach b at .*: the peer closed the TLS handshake, and probably .* TLS;",
            ),
            (
                plain,
                (
                    "closed a connection with an unknown host at .*: the peer uses TLS, "
                    "and this node does not;"
                ),
            ),
        ):
            told = re.compile(f"{words} set --peer-tls-\\* on all nodes or on none")
            await node.saw.until(lambda node=node, told=told: any(map(told.match, node.saw.lines)))


@pytest.mark.asyncio
@pytest.mark.parametrize("other", ["plain", "secured", "optional"])
async def test_a_node_for_which_tls_is_optional_talks_to_all(contexts, other):
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    a = make("a", addresses, **contexts, tls_optional=True)
    options = {"plain": {}, "secured": contexts, "optional": {**contexts, "tls_optional": True}}
    b = make("b", addresses, **options[other])
    async with running(a, b):
        for one, its_peer in ((a, "b"), (b, "a")):
            await one.saw.until(lambda one=one, peer=its_peer: one.saw.count("out up", peer))
            await one.saw.until(lambda one=one, peer=its_peer: one.saw.count("in up", peer))
        connection = a.transport._dialers["b"].connection._transport
        if other != "optional":
            assert (connection.get_extra_info("cipher") is None) == (other == "plain")


@pytest.mark.asyncio
async def test_a_silent_connection_is_closed(contexts):
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    silent = Timing(handshake_ms=50)
    node = make("a", addresses, **contexts, tls_optional=True, timing=silent)
    async with running(node):
        reader, writer = await asyncio.open_connection(*addresses["a"])

        assert await reader.read() == b""
        assert node.counters["handshakes_timed_out"] == 1
        writer.close()
