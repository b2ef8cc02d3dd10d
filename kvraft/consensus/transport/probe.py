"""Asks the node at a peer address for its name, if that node is waiting to join a cluster."""

import asyncio
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from kvraft.consensus.interface import Hello, ProtocolError
from kvraft.consensus.transport.hello import MAX_BODY_BYTES, HelloReader, encode_hello
from kvraft.consensus.transport.plane import TlsContexts
from kvraft.net.address import Address
from kvraft.problems import Code, Problem

TIMEOUT_S: Final = 2.0
PROBE_NAME: Final = "a probe, for MemberAdd"
"""The node name in a probe's handshake. No member's name contains a comma, so every node refuses
the probe instead of replacing a member's connection with it.
"""


async def waiting_at(address: Address, own: Hello, tls: TlsContexts | None) -> str | None:
    """Return the name of the node at `address` if it knows no members yet, and otherwise None.

    `own` is this node's handshake. The result is also None if the other node is configured with a
    different cluster name.
    """
    hello = replace(own, name=PROBE_NAME, cluster_id=0, members={}, is_configured=False)
    with suppress(OSError, ProtocolError, UnicodeError):
        async with asyncio.timeout(TIMEOUT_S):
            answer = await _answer(address, hello, tls)
        if isinstance(answer, Problem) and answer.code is Code.MEMBERS_UNKNOWN:
            return answer.fields.get("peer")
    return None


async def _answer(
    address: Address, hello: Hello, tls: TlsContexts | None
) -> Hello | Problem | None:
    reader, writer = await asyncio.open_connection(*address, ssl=tls and tls.client)
    with closing(writer):
        writer.write(encode_hello(hello))
        parser = HelloReader(answer=True)
        while data := await reader.read(MAX_BODY_BYTES):
            if (answer := parser.feed(data)) is not None:
                return answer
    return None
