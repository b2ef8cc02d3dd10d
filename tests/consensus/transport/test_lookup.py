"""Peers by name: a name server that fails, hangs or is slow, and a name with several addresses."""

import asyncio
import contextlib
import socket

import pytest

from kvraft.consensus.settings import Timing
from kvraft.consensus.transport import rebind
from kvraft.net.address import Address
from kvraft.problems import DNS_CACHE, Code
from tests.support.consensus.peer_plane import free_addresses, make, running

pytestmark = pytest.mark.asyncio

QUICK = Timing(handshake_ms=200, lookup_ms=50)
PATIENT = Timing(handshake_ms=60_000, lookup_ms=60_000)
"""For what must do without a second dial, also on a machine that halts."""


class Names:
    """A name server that knows one name."""

    def __init__(self, loop, monkeypatch):
        self.hosts = ["127.0.0.1"]
        self.delay_s = 0.0
        self.asked = self.open = self.open_most = 0
        self._real = loop.getaddrinfo
        monkeypatch.setattr(loop, "getaddrinfo", self._answer)

    async def _answer(self, host, port, **options):
        if host != "b.example":
            return await self._real(host, port, **options)
        self.asked += 1
        self.open += 1
        self.open_most = max(self.open, self.open_most)
        try:
            await asyncio.sleep(self.delay_s)
        finally:
            self.open -= 1
        if not self.hosts:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (at, port)) for at in self.hosts]


@contextlib.asynccontextmanager
async def by_name(monkeypatch, delay_s=0.0, hosts=("127.0.0.1",), timing=QUICK):
    """Run a and b, of which a knows the other by its name."""
    names = Names(asyncio.get_running_loop(), monkeypatch)
    names.delay_s, names.hosts = delay_s, hosts
    a_at, b_at = free_addresses(2)
    a = make("a", {"a": a_at, "b": Address("b.example", b_at.port)}, timing=timing)
    b = make("b", {"a": a_at, "b": b_at}, timing=timing)
    async with running(b, a):  # whoever is dialled listens
        yield a, b, names


@contextlib.contextmanager
def black_hole(port):
    """An address that answers no SYN: its queue of connections is full."""
    with contextlib.ExitStack() as stack:
        full = stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
        for _ in range(3):
            sock = stack.enter_context(socket.socket())
            sock.setblocking(False)
            sock.connect_ex(full.getsockname())
        yield "127.0.0.2"


async def test_a_slow_answer_of_the_name_server_is_still_used(monkeypatch):
    async with by_name(monkeypatch, delay_s=0.5) as (a, _, names):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        assert "no DNS response within 200 ms" in a.saw.lines[0]
        assert names.open_most == 1


@pytest.mark.parametrize("trouble", ["fails", "hangs"])
async def test_without_a_name_server_a_peer_is_dialled_where_it_was(monkeypatch, trouble):
    async with by_name(monkeypatch) as (a, _, names):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        if trouble == "fails":
            names.hosts = []
        else:
            names.delay_s = 60.0
        a.transport.reset("b", "a test")
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)


async def test_an_unresponsive_address_does_not_hide_the_others(monkeypatch):
    async with by_name(monkeypatch) as (a, b, names):
        with black_hole(b.transport.address.port) as hole:
            names.hosts = [hole, "127.0.0.1"]
            a.transport.reset("b", "a test")
            await a.saw.until(lambda: a.saw.count("out up", "b"))


async def test_a_refused_address_is_followed_by_the_next_within_the_dial(monkeypatch):
    async with by_name(monkeypatch, timing=PATIENT) as (a, _, names):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        failures = a.counters["dial_failures"]
        names.hosts = ["127.0.0.2", "127.0.0.1"]
        a.transport.reset("b", "a test")
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)
        assert a.counters["dial_failures"] == failures


async def test_the_address_that_answered_last_is_tried_first(monkeypatch):
    hosts = ["127.0.0.1", "127.0.0.2"]
    async with by_name(monkeypatch, hosts=hosts, timing=PATIENT) as (a, b, names):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        with black_hole(b.transport.address.port):
            names.hosts = hosts[::-1]
            a.transport.reset("b", "a test")
            await a.saw.until(lambda: a.saw.count("out up", "b") == 2)


async def test_a_name_that_moves_is_followed(monkeypatch):
    async with by_name(monkeypatch) as (a, _, names):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        asked = names.asked
        a.transport.reset("b", "a test")
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)
        assert names.asked > asked


async def test_a_name_that_does_not_resolve_is_reported_at_once_with_the_dns_cache(monkeypatch):
    async with by_name(monkeypatch, hosts=()) as (a, _, names):
        await a.saw.until(lambda: a.saw.count("dial failed", "b"))
        (failure,) = a.transport.failures()
        assert (failure.code, failure.fields["peer"]) == (Code.HOST_UNRESOLVED, "b")
        assert DNS_CACHE in a.saw.lines[0]
        names.hosts = ["127.0.0.1"]
        await a.saw.until(lambda: a.saw.count("out up", "b"))


def replaced_container(monkeypatch, *, recorded_disk=1, announced="b.example"):
    """Return a and b. The name of b still resolves to an address at which nothing listens."""
    Names(asyncio.get_running_loop(), monkeypatch).hosts = ["127.0.0.2"]
    a_at, b_at = free_addresses(2)
    named = Address("b.example", b_at.port)
    a = make("a", {"a": a_at, "b": named}, timing=Timing(handshake_ms=60_000))
    b = make("b", {"a": a_at, "b": b_at}, timing=Timing(handshake_ms=60_000))
    a.saw.announces = {"members": {"b": recorded_disk}}
    b.saw.announces = {"address": f"{announced}:{b_at.port}"}
    return a, b


async def test_a_member_with_an_outdated_name_is_dialled_at_its_source_address(monkeypatch):
    a, b = replaced_container(monkeypatch)
    async with running(a, b):
        await a.saw.until_up("b")
        assert a.saw.reached_at == {"b": f"b.example:{b.transport.address.port}"}


@pytest.mark.parametrize("other", [{"recorded_disk": 2}, {"announced": "clone.example"}])
async def test_no_other_process_is_dialled_at_its_source_address(monkeypatch, other):
    a, b = replaced_container(monkeypatch, **other)
    async with running(a, b):
        await a.saw.until(lambda: a.saw.count("in up", "b"))
        failures = a.saw.count("dial failed", "b")
        await a.saw.until(lambda: a.saw.count("dial failed", "b") > failures + 3)
        assert a.saw.count("out up", "b") == 0


def listening_by_name(monkeypatch):
    """Return a, and b that listens at its name."""
    monkeypatch.setattr(rebind, "POLL_INTERVAL_S", 0.02)
    names = Names(asyncio.get_running_loop(), monkeypatch)
    a_at, b_at = free_addresses(2)
    addresses = {"a": a_at, "b": Address("b.example", b_at.port)}
    return make("a", addresses), make("b", addresses), names


async def test_a_node_rebinds_to_the_new_address_of_its_name(monkeypatch):
    a, b, names = listening_by_name(monkeypatch)
    async with running(b, a):
        await a.saw.until(lambda: a.saw.count("out up", "b"))
        await b.saw.until(lambda: b.saw.count("in up", "a"))
        asked = names.asked
        await asyncio.sleep(0.1)
        assert names.asked == asked, "nobody is missing, so it does not look"
        names.hosts = ["127.0.0.2"]
        a.transport.reset("b", "a test")
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)
        assert any("peers on 127.0.0.2:" in line for line in b.saw.lines)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", b.transport.address.port)


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        ("192.0.2.1", "the peer listener does not leave loopback"),
        ("127.0.0.2", "this node cannot listen for peers on"),
    ],
)
async def test_a_name_is_not_followed_beyond_loopback_or_to_a_port_in_use(
    monkeypatch, host, reason
):
    a, b, names = listening_by_name(monkeypatch)
    async with running(b):
        names.hosts = []
        await b.saw.until(lambda: any("host name b.example:" in each for each in b.saw.lines))
        names.hosts = [host]
        told = f"b.example now resolves to {host}, but {reason}"
        with socket.create_server(("127.0.0.2", b.transport.address.port)):
            await b.saw.until(lambda: any(told in each for each in b.saw.lines))
            names.hosts = ["127.0.0.1"]
            async with running(a):
                await a.saw.until(lambda: a.saw.count("out up", "b"))
