"""Links over real sockets: connecting, order of messages, and one-way failures."""

import asyncio
import logging
import socket
from unittest.mock import Mock

import pytest

from kvraft.consensus.interface import ANY_MEMBER, ProtocolError
from kvraft.consensus.settings import Flow, Timing
from kvraft.consensus.transport.sockets import PeerListenError, cause
from kvraft.consensus.transport.tcp import PeerTransport
from kvraft.net.address import Address
from kvraft.problems import Code
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import eventually
from tests.support.consensus.peer_plane import Recorder, free_addresses, make, pair, running

pytestmark = pytest.mark.asyncio


async def test_three_nodes_exchange_messages_in_order():
    addresses = dict(zip("abc", free_addresses(3), strict=True))
    nodes = {name: make(name, addresses) for name in "abc"}
    async with running(*nodes.values()):
        for name, node in nodes.items():
            await node.saw.until_up(*(set("abc") - {name}))
        sent = [b"%d" % i * 50 for i in range(500)]
        for name, node in nodes.items():
            for message in sent:
                for peer in set("abc") - {name}:
                    assert node.transport.send(peer, message, bulk=False)
        for name, node in nodes.items():
            await node.saw.until(lambda saw=node.saw: len(saw.messages) >= 1_000)
            for peer in set("abc") - {name}:
                assert [m for p, m in node.saw.messages if p == peer] == sent
            assert node.counters["malformed_frames"] == 0
            assert node.counters["messages_sent"] == node.counters["messages_received"] == 1_000


def writes_of(node, peer):
    """Return the sizes of the node's writes to the peer from now on."""
    transport, writes = node.transport._dialers[peer].connection._transport, []
    write = transport.write
    transport.write = lambda data: (writes.append(len(data)), write(data))
    return writes


async def test_messages_of_one_loop_iteration_are_sent_in_one_write():
    async with pair() as (a, b):
        writes = writes_of(a, "b")
        for _ in range(100):
            a.transport.send("b", b"x" * 100, bulk=False)
            a.transport.send("b", b"y" * 100, bulk=True)
        assert writes == []
        await b.saw.until(lambda: len(b.saw.messages) == 200)
        assert writes == [200 * 116]


async def test_corked_messages_are_flushed_without_another_loop_iteration(monkeypatch):
    async with pair() as (a, b):
        writes, later = writes_of(a, "b"), Mock()

        def work(count):
            for _ in range(count):
                a.transport.send("b", b"x" * 100, bulk=False)
            assert writes == []

        with monkeypatch.context() as patch:
            patch.setattr(asyncio.get_running_loop(), "call_soon", later)
            a.transport.corked(work, 3)

        assert writes == [3 * 116]
        later.assert_not_called()
        a.transport.send("b", b"uncorked", bulk=False)
        await b.saw.until(lambda: len(b.saw.messages) == 4)


async def test_an_answer_leaves_in_the_loop_iteration_that_read_the_message():
    async with pair() as (a, b):
        writes, in_next_turn = writes_of(b, "a"), []

        def answer(peer, message):
            asyncio.get_running_loop().call_soon(lambda: in_next_turn.extend(writes))
            b.transport.send(peer, message, bulk=False)

        b.saw.react = answer
        a.transport.send("b", b"x" * 100, bulk=False)
        await a.saw.until(lambda: a.saw.messages)

        assert in_next_turn == [116]


async def test_messages_queued_before_a_malformed_one_are_still_sent():
    async with pair() as (a, b):

        def work(_):
            a.transport.send("b", b"queued", bulk=False)
            raise ProtocolError("malformed")

        with pytest.raises(ProtocolError):
            a.transport.corked(work, None)
        a.transport.send("b", b"next", bulk=False)

        await b.saw.until(lambda: b.saw.messages == [("a", b"queued"), ("a", b"next")])


async def test_a_flush_writes_at_once():
    async with pair() as (a, b):
        writes = writes_of(a, "b")
        a.transport.send("b", b"x" * 100, bulk=False)
        a.transport.flush()

        assert writes == [116]
        await b.saw.until(lambda: b.saw.messages)
        assert writes == [116]


async def test_packets_fit_through_a_tunnel():
    async with pair() as (a, b):
        for side in (a.transport._dialers["b"].connection, b.transport._acceptor.connection("a")):
            sock = side._transport.get_extra_info("socket")
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1_220


async def test_a_lost_packet_is_sent_again_soon_where_the_system_can():
    async with pair() as (a, _):
        sock = a.transport._dialers["b"].connection._transport.get_extra_info("socket")
        try:
            resent_after_us = sock.getsockopt(socket.IPPROTO_TCP, 45)
        except OSError:
            pytest.skip("Linux has had TCP_RTO_MIN_US since 6.15")
        assert resent_after_us < 60_000, "not 200 ms"


async def test_control_overtakes_bulk_and_pieces_show_life():
    async with pair() as (a, b):
        bulk = bytes(4 << 20)
        assert a.transport.send("b", bulk, bulk=True)
        assert not a.transport.send("b", b"more", bulk=True), "the bound is 4 MiB"
        for _ in range(3):  # bulk is on its way
            seen = b.saw.count("piece")
            await b.saw.until(lambda seen=seen: b.saw.count("piece") > seen)
        assert a.transport.send("b", b"heartbeat", bulk=False)
        await b.saw.until(lambda: len(b.saw.messages) == 2)
        assert [m for _, m in b.saw.messages] == [b"heartbeat", bulk]
        await a.saw.until(lambda: a.saw.count("writable", "b") == 1)
        assert a.transport.send("b", b"more", bulk=True)


async def test_a_paused_reader_blocks_bulk_only_and_a_full_control_buffer_resets():
    flow = Flow(control_buffer_bytes=100_000)
    async with pair(flow=flow) as (a, b):
        b.transport._acceptor.connection("a")._transport.pause_reading()
        while a.transport.send("b", bytes(1 << 20), bulk=True):
            await asyncio.sleep(0)  # the kernel takes some
        taken = 0
        while a.transport.send("b", bytes(10_000), bulk=False):
            taken += 1
        assert 5 < taken < 12
        assert not a.transport.send("b", b"x", bulk=False), "a link that lost a message is down"
        assert a.saw.count("out down") == 0, "not from within send"
        await a.saw.until(lambda: a.saw.count("out down", "b") == 1)
        assert a.counters["control_overflows"] == 1
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)


@pytest.fixture
def relayed():
    """The addresses of a and b, a relay to b, and the relay's address."""
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    with Relay(str(addresses["b"])) as relay:
        yield addresses, relay, ("127.0.0.1", int(relay.endpoint.rpartition(":")[2]))


async def test_cutting_one_direction_leaves_the_other_connected(relayed):
    addresses, relay, through = relayed
    a, b = make("a", addresses, dial={"b": through}), make("b", addresses)
    async with running(a, b):
        await a.saw.until_up("b")
        await b.saw.until_up("a")
        dials = len(relay.dialed)
        relay.lead_to(str(addresses["b"]))
        await a.saw.until(lambda: a.saw.count("out up", "b") == 2)
        await b.saw.until(lambda: b.saw.count("in up", "a") == 2)
        assert [e[0] for e in a.saw.links("b") if "out" in e[0]] == [
            "out up",
            "out down",
            "out up",
        ]
        assert a.saw.count("in down") == b.saw.count("out down") == 0
        assert len(relay.dialed) == dials + 1, "the override carries every dial"


async def test_a_silent_cut_keeps_the_other_direction_talking(relayed):
    addresses, relay, through = relayed
    a = make("a", addresses, dial={"b": through})
    b = make("b", addresses)
    async with running(a, b):
        await a.saw.until_up("b")
        await b.saw.until_up("a")
        relay.silent.add(str(addresses["b"]))
        assert a.transport.send("b", b"lost", bulk=False), "nothing tells a yet"
        assert b.transport.send("a", b"heard", bulk=False)
        await a.saw.until(lambda: a.saw.messages == [("b", b"heard")])
        await eventually(lambda: b"lost" in relay.dropped)
        relay.silent.clear()
        assert a.transport.send("b", b"after the hole", bulk=False)
        # The hole shows as a counter gap: nothing behind it may be delivered.
        await b.saw.until(lambda: b.saw.count("in down", "a") == 1)
        assert b.saw.messages == []
        assert b.counters["malformed_frames"] == 1
        assert "piece 1, expected piece 0" in b.saw.lines[-1]
        await b.saw.until(lambda: b.saw.count("in up", "a") == 2)


async def test_a_flipped_bit_closes_that_connection_only(relayed):
    addresses, relay, through = relayed
    a = make("a", addresses, dial={"b": through})
    b = make("b", addresses)
    async with running(a, b):
        await a.saw.until_up("b")
        await b.saw.until_up("a")
        relay.mangle = lambda data: data[:-1] + bytes([data[-1] ^ 1])
        a.transport.send("b", b"vote", bulk=False)
        await b.saw.until(lambda: b.saw.count("in down", "a") == 1)
        relay.mangle = lambda data: data
        assert b.counters["malformed_frames"] == 1
        assert b.saw.messages == []
        assert "wrong checksum" in b.saw.lines[-1]
        assert b.saw.count("out down") == a.saw.count("in down") == 0
        await b.saw.until(lambda: b.saw.count("in up", "a") == 2)


async def test_a_proxy_for_a_dead_node_is_not_connected(relayed):
    addresses, relay, through = relayed
    relay.cut(Cut.STALL)
    a = make("a", addresses, dial={"b": through}, timing=Timing(handshake_ms=100))
    async with running(a):
        await a.saw.until(lambda: a.saw.count("dial failed", "b") == 1)
        relay.cut(None)  # from now on it closes, as nothing listens behind it
        await a.saw.until(lambda: a.saw.count("dial failed", "b") >= 3)
        assert a.saw.count("out up") == 0
        assert not a.transport.send("b", b"x", bulk=False)
        assert a.counters["dials"] >= a.counters["dial_failures"] >= 3
        assert "no handshake response within 100 ms" in a.saw.lines[0]
        assert len(a.saw.lines) == 1, "the same trouble is not told again and again"


async def test_dial_now_skips_the_pause_before_reconnecting():
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    timing = Timing(redial_ms=60_000)
    a, b = make("a", addresses, timing=timing), make("b", addresses, timing=timing)
    async with running(a):
        await a.saw.until(lambda: a.saw.count("dial failed", "b") == 1)
        async with running(b):
            await b.saw.until(lambda: b.saw.count("out up", "a") == 1)
            assert a.saw.count("out up") == 0
            a.transport.dial_now("b")
            await a.saw.until(lambda: a.saw.count("out up", "b") == 1)


async def test_a_peer_of_another_cluster_is_refused_on_both_sides_with_the_reason():
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    a = make("a", addresses, timing=Timing(redial_ms=10, refused_redial_ms=300))
    b = make("b", addresses, recorder=Recorder("b", cluster_id=2))
    now = asyncio.get_running_loop().time
    async with running(b, a):
        await a.saw.until(lambda: "b refuses us: cluster 1 is not cluster 2" in a.saw.lines)
        refused_at, dials = now(), a.counters["dials"]
        await b.saw.until(lambda: "refused a: cluster 1 is not cluster 2" in b.saw.lines)
        await a.saw.until(lambda: a.counters["dials"] == dials + 1)
        assert now() - refused_at > 0.29, "it backs off"
        await a.saw.until(lambda: a.saw.count("dial failed", "b") >= 2)
        assert a.saw.links("b") == b.saw.links("a") == []
        assert a.counters["hellos_refused"] >= 2


async def test_a_refusal_by_a_peer_is_no_second_warning():
    addresses = dict(zip("abc", free_addresses(3), strict=True))
    a = make("a", addresses, timing=Timing(rejoin_report_ms=0))
    b = make("b", addresses, recorder=Recorder("b", cluster_id=2))
    async with running(b, a):
        await a.saw.until(
            lambda: a.saw.count("dial failed", "b") and a.saw.count("dial failed", "c")
        )
        assert a.saw.count("out up") == 0
        (failure,) = a.transport.failures()
        assert (failure.code, failure.fields["peer"]) == (Code.PEER_UNREACHABLE, "c")


async def test_the_wrong_node_is_named_and_keeps_the_connection_that_is_meant_for_it():
    addresses = dict(zip("abc", free_addresses(3), strict=True))
    a, c = make("a", addresses, dial={"b": addresses["c"]}), make("c", addresses)
    async with running(c, a):
        refusal = "b refuses us: a dialled a member's address, but c answers there; correct that"
        await a.saw.until(lambda: refusal in str(a.saw.lines))
        await c.saw.until_up("a")
        assert (a.saw.count("out up", "b"), c.saw.count("in up", "a")) == (0, 1)


async def test_a_peer_is_dialled_elsewhere_and_then_no_more():
    addresses = dict(zip("abc", free_addresses(3), strict=True))
    a, b = make("a", {"a": addresses["a"]}), make("b", {name: addresses[name] for name in "ab"})
    async with running(a, b):
        a.transport.dial_at("b", str(addresses["c"]))
        await a.saw.until(lambda: a.saw.count("dial failed", "b"))
        a.transport.dial_at("b", str(addresses["b"]))
        await a.saw.until_up("b")
        assert a.saw.failed_at == {"b": str(addresses["c"])}
        assert a.saw.reached_at == {"b": str(addresses["b"])}
        a.transport.forget("b")
        await a.saw.until(lambda: a.saw.count("out down", "b") and a.saw.count("in down", "b"))
        await a.saw.until(lambda: a.saw.count("in up", "b") == 2)  # b still dials
        assert a.saw.count("out up", "b") == 1
        a.transport.dial_at("b", "no address")
        assert "cannot dial b: expected HOST:PORT, got 'no address'" in a.saw.lines


async def test_any_member_introduces_itself():
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    a, b = (make(name, {name: addresses[name]}) for name in "ab")
    async with running(a, b):
        a.transport.dial_at(ANY_MEMBER, str(addresses["b"]))
        await a.saw.until(lambda: a.saw.count("introduced", "b"))
        assert a.saw.count("out up") == 0


async def test_a_newer_connection_replaces_the_older():
    addresses = dict(zip("ab", free_addresses(2), strict=True))
    b = make("b", addresses)
    first = make("a", addresses)
    elsewhere = {**addresses, "a": free_addresses(1)[0]}
    second = make("a", elsewhere, recorder=Recorder("a", boot_id=2), timing=Timing(redial_ms=9_000))
    async with running(b, first):
        await b.saw.until_up("a")
        first.transport._dialers["b"]._task.cancel()  # so that it does not take its place back
        async with running(second):
            await b.saw.until(lambda: b.saw.count("in up", "a", 2) == 1)
            ins = [e for e in b.saw.links("a") if e[0].startswith("in ")]
            assert ins[:3] == [("in up", "a", 1), ("in down", "a"), ("in up", "a", 2)]
            # What is left of the older start is closed too.
            outs = [e[0] for e in b.saw.links("a") if e[0].startswith("out ")]
            assert outs[:2] == ["out up", "out down"]
            assert b.counters["inbound_replaced"] == 1
            await first.saw.until(lambda: first.saw.count("out down", "b") == 1)


async def test_reset_closes_both_directions_and_reports_later():
    async with pair() as (a, b):
        a.transport.reset("b", "probe unanswered")
        assert not a.transport.send("b", b"x", bulk=False)
        assert a.saw.count("out down") == a.saw.count("in down") == 0
        await a.saw.until(lambda: a.saw.count("out up", "b") == a.saw.count("in up", "b") == 2)
        await b.saw.until(lambda: b.saw.count("out up", "a") == b.saw.count("in up", "a") == 2)
        assert a.saw.count("out down", "b") == a.saw.count("in down", "b") == 1
        assert "closing the connections with b: probe unanswered" in a.saw.lines


async def test_nothing_is_delivered_after_a_reset_from_within_a_message():
    async with pair() as (a, b):
        b.saw.react = lambda *_: b.transport.reset("a", "enough")
        for text in (b"one", b"two"):
            a.transport.send("b", text, bulk=False)
        await b.saw.until(lambda: b.saw.count("in down", "a") == 1)
        assert b.saw.messages == [("a", b"one")]


async def test_a_message_that_consensus_finds_malformed_closes_the_connection():
    async with pair() as (a, b):

        def refuse(*_):
            raise ProtocolError("unknown message type 77")

        b.saw.react = refuse
        a.transport.send("b", b"?", bulk=False)
        await b.saw.until(lambda: b.saw.count("in down", "a") == 1)
        assert b.counters["malformed_frames"] == 1
        assert b.saw.lines[-1] == "closed a connection with a: unknown message type 77"
        assert b.saw.count("out down") == 0


@pytest.mark.parametrize("bug", [KeyError("bug"), OSError("bug")])
async def test_an_exception_in_a_message_handler_reaches_the_loop(bug, caplog):
    seen = []
    asyncio.get_running_loop().set_exception_handler(lambda _, c: seen.append(c["exception"]))
    with caplog.at_level(logging.CRITICAL):
        async with pair() as (a, b):

            def fail(*_):
                raise bug

            b.saw.react = fail
            a.transport.send("b", b"x", bulk=False)
            await b.saw.until(lambda: b.saw.count("in down", "a") == 1)
    assert seen == [bug]


async def test_data_in_the_wrong_direction_closes_the_connection():
    async with pair() as (a, b):
        b.transport._acceptor.connection("a")._transport.write(b"hello?")
        await a.saw.until(lambda: a.saw.count("out down", "b") == 1)
        assert a.counters["malformed_frames"] == 1
        assert "sent data on our outbound connection" in a.saw.lines[-1]


async def test_close_delivers_what_was_sent_and_calls_no_handler():
    async with pair() as (a, b):
        a.transport.send("b", bytes(1 << 20), bulk=True)
        a.transport.send("b", b"timeout now", bulk=False)
        events = list(a.saw.events)
        await a.transport.close()
        assert a.saw.events == events
        await b.saw.until(lambda: len(b.saw.messages) == 2)
        await b.saw.until(lambda: b.saw.count("in down", "a") == b.saw.count("out down", "a") == 1)
        assert not a.transport.send("b", b"x", bulk=False)
        assert a.transport.counters["messages_sent"] == 2


async def test_a_port_in_use_is_one_clear_error():
    async with pair() as (a, _):
        other = PeerTransport(a.transport.address, event=print)
        text = f"cannot listen for peers on 127.0.0.1:{a.transport.address.port}: "
        with pytest.raises(PeerListenError, match=text + "Address already in use"):
            await other.start(Recorder("x"))
        await other.close()


async def test_nothing_is_sent_before_the_start():
    at = Address("127.0.0.1", 0)
    unstarted = PeerTransport(at, event=print)
    unstarted.dial_at("b", "127.0.0.1:1")
    assert not unstarted.send("b", b"x", bulk=False)
    assert set(unstarted.counters.values()) == {0}
    assert str(Address("::1", 5)) == "[::1]:5"


async def test_running_out_of_descriptors_pauses_accepting_and_says_so():
    async with pair() as (a, b):
        listener = b.transport._acceptor._listener
        (listening,) = listener._sockets

        class Exhausted:
            def accept(self):
                raise OSError(24, "Too many open files")

            def fileno(self):
                return listening.fileno()

        listener.accept(Exhausted())
        assert b.saw.lines[-1] == "cannot accept peers: Too many open files"
        a.transport.reset("b", "dial again")
        await b.saw.until(lambda: b.saw.count("in up", "a") == 2)


async def test_an_error_without_a_message_is_named_by_its_type():
    assert cause(ConnectionAbortedError()) == "ConnectionAbortedError"
    assert cause(ConnectionRefusedError(111, "of no interest")) == "Connection refused"
