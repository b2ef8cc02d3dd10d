"""The status of a link, compared with the messages that pass through its proxy."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from kvraft.cli.admin.local_proxy import Faults, faults_of
from kvraft.net.address import read_address
from kvraft_chaos.proxy.toxiproxy_client import STREAMS, ProxySpec
from kvraft_chaos.toxiproxy.toxics import ATTRIBUTES
from tests.support.consensus.peer_plane import free_addresses, make, running

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

LINK = "a-to-b"
SILENCE_S = 0.1
"""Time for which a cut link is watched. A busy machine can only hide a message here."""
TOXICS = [
    ("latency", {"latency": 10}),
    ("bandwidth", {"rate": 100}),
    ("bandwidth", {"rate": 0}),
    ("slow_close", {"delay": 10}),
    ("timeout", {"timeout": 0}),
    ("timeout", {"timeout": 60_000}),
    ("reset_peer", {"timeout": 0}),
    ("slicer", {"average_size": 4}),
    ("limit_data", {"bytes": 10_000}),
    ("limit_data", {"bytes": 0}),
]


@asynccontextmanager
async def linked(proxies):
    """Run the transports of two nodes, with a proxy on the link from the first to the second."""
    *nodes, front = free_addresses(3)
    addresses = dict(zip("ab", nodes, strict=True))
    listen = proxies.populate([ProxySpec(LINK, str(front), str(addresses["b"]))])[LINK]
    a, b = make("a", addresses, dial={"b": read_address(listen)}), make("b", addresses)
    try:
        async with running(b, a):
            await a.saw.until_up("b")
            yield a, b
    finally:
        proxies.delete(LINK)


async def test_the_table_has_every_toxic():
    assert {kind for kind, _ in TOXICS} == ATTRIBUTES.keys()


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize(("kind", "attributes"), TOXICS, ids=str)
async def test_a_link_is_cut_exactly_if_no_message_passes(proxies, kind, attributes, stream):
    async with linked(proxies) as (a, b):
        proxies.add_toxic(LINK, kind, stream, attributes, toxic="t")
        faults = faults_of([LINK], proxies.show_all())

        assert a.transport.send("b", b"message", bulk=False)
        with suppress(TimeoutError):
            async with asyncio.timeout(SILENCE_S if faults.cut else None):
                await b.saw.until(lambda: b.saw.messages)

        assert b.saw.messages == ([] if faults.cut else [("a", b"message")])
    is_ineffective = stream == "downstream" and not attributes.get("timeout")
    assert faults.ineffective == ({LINK: ["t"]} if is_ineffective else {})
    assert faults.links == [*faults.cut, *faults.degraded, *faults.ineffective] == [LINK]


@pytest.mark.parametrize(
    ("stream", "toxicity", "expected"),
    [
        ("UpStream", 1, Faults([LINK], [], {}, [LINK])),
        ("upstream", 0.5, Faults([], [LINK], {}, [])),
        ("downstream", 1, Faults([], [], {LINK: ["t"]}, [LINK])),
    ],
)
async def test_the_stream_and_the_toxicity_decide(proxies, stream, toxicity, expected):
    async with linked(proxies):
        proxies.add_toxic(LINK, "timeout", stream, {}, toxicity=toxicity, toxic="t")

        assert faults_of([LINK], proxies.show_all()) == expected
