"""The codec of the handshake between nodes."""

import random
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.consensus.interface import Committed, Frontends, Hello, ProtocolError, TermStart
from kvraft.consensus.transport import hello as codec
from kvraft.consensus.transport.hello import (
    _FIXED,
    HelloReader,
    UnknownHelloVersionError,
    _added,
    _framed,
    _hello_body,
    encode_ack,
    encode_hello,
    encode_refused,
)
from kvraft.problems import Code

HELLO = Hello(
    cluster_id=2**63 - 1,
    origin=7,
    name="n1",
    disk_id=3,
    boot_id=4,
    protocol_min=1,
    protocol_max=2,
    command_version=5,
    endpoint="127.0.0.1:4379",
    rejoining=True,
    members_index=6,
    memory_limit=512 << 20,
    committed=Committed(9, 2, 3),
    term_starts=(TermStart(1, 0, 0), TermStart(4, 2, 77)),
    members={"n1": 3, "n2": 0},
    next_disk_id=8,
    cluster_name="shop",
)
u64, u16 = st.integers(0, 2**64 - 1), st.integers(0, 2**16 - 1)
hellos = st.builds(
    Hello,
    cluster_id=u64,
    origin=u64,
    name=st.text("abc-ä", min_size=1, max_size=32),
    disk_id=u64,
    boot_id=u64,
    protocol_min=u16,
    protocol_max=u16,
    command_version=u16,
    endpoint=st.text(max_size=100).filter(lambda t: t.isascii() and t.isprintable()),
    rejoining=st.booleans(),
    members_index=u64,
    memory_limit=st.integers(0, 2**32 - 1).map(lambda mib: mib << 20),
    term_starts=st.lists(st.builds(TermStart, u64, u64, st.integers(0, 2**32 - 1)), max_size=3).map(
        tuple
    ),
    committed=st.none() | st.builds(Committed, st.integers(1, 2**64 - 1), u64, u64),
    members=st.dictionaries(st.text("abc-ä", min_size=1, max_size=32), u64, max_size=5),
    next_disk_id=u64,
    is_configured=st.just(True),
    is_learner=st.booleans(),
    frontends=st.none() | st.builds(Frontends, st.booleans(), u16),
    address=st.text("abc.:1", max_size=255),
    meant_for=st.text("abc-", max_size=64),
    cluster_name=st.text("abc-", max_size=63),
)


@pytest.mark.tier("slow")
@given(hellos)
def test_round_trip(hello):
    assert HelloReader(answer=False).feed(encode_hello(hello)) == hello
    assert HelloReader(answer=True).feed(encode_ack(hello)) == hello


def test_a_hello_names_the_learners_among_its_members():
    hello = replace(HELLO, members={"n3": 0, "n1": 3, "n2": 4}, learners=frozenset({"n3"}))
    assert HelloReader(answer=False).feed(encode_hello(hello)) == hello


def test_every_truncation_waits_and_every_split_works():
    data = encode_hello(HELLO)
    for cut in range(len(data)):
        reader = HelloReader(answer=False)
        assert reader.feed(data[:cut]) is None
        assert reader.feed(data[cut:]) == HELLO


def as_text(text):
    return Code.UNSPECIFIED.of(detail=text)


def test_a_refusal_is_cut_to_what_the_dialler_reads():
    long = as_text("ä" * 3_000)
    read = HelloReader(answer=True).feed(encode_refused(long))
    assert (read.code, str(read).count("ä")) == (Code.UNSPECIFIED, 1_018)


@pytest.mark.parametrize("body", ["\x1b[31mred\n", "REMOVED\x1f\x1b[31mred\n\x1f"])
def test_a_refusal_is_made_printable(body):
    read = HelloReader(answer=True).feed(_framed(3, body.encode()))
    assert str(read) == r"\x1b[31mred\n"


def test_an_unknown_version_is_recognised_and_a_refusal_of_any_version_is_read(monkeypatch):
    monkeypatch.setattr(codec, "HELLO_VERSION", 9)
    hello, refused = encode_hello(HELLO), encode_refused(as_text("too old"))
    monkeypatch.undo()
    with pytest.raises(UnknownHelloVersionError, match=r"version 9 is not supported \(expected 1"):
        HelloReader(answer=False).feed(hello)
    assert HelloReader(answer=True).feed(refused) == as_text("too old")


def test_a_hello_says_whether_its_sender_runs_on_a_copy():
    for hello in (HELLO, replace(HELLO, is_copy=True)):
        assert HelloReader(answer=False).feed(encode_hello(hello)) == hello


def test_fields_of_a_later_version_are_skipped():
    body = _hello_body(HELLO) + b"\x63\x04more"
    assert HelloReader(answer=False).feed(_framed(1, body)) == HELLO


def body(name=b"n1", name_size=None, endpoint_size=0):
    sizes = (len(name) if name_size is None else name_size, endpoint_size)
    return _FIXED.pack(1, 2, 3, 4, 1, 1, 1, False, 9, *sizes) + name


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"GET / HTTP/1.1\r\n", "wrong magic"),
        (b"X", "wrong magic"),
        (b"KVRX", "wrong magic"),
        (b"\x16\x03\x01", "the peer uses TLS, and this node does not"),
        (encode_ack(HELLO), "kind 2"),
        (encode_refused(as_text("no")), "kind 3"),
        (encode_hello(HELLO) + b"x", "bytes after"),
        (encode_hello(HELLO)[:-1] + b"\x00", "wrong checksum"),
        (_framed(1, bytes(2_049)), "handshake has 2049 bytes; the limit is 2048"),
        (_framed(1, b""), "handshake has 0 bytes; the minimum is 50"),
        (_framed(1, body(name_size=3)), "shorter than its length fields say"),
        (_framed(1, body(endpoint_size=1)), "shorter than its length fields say"),
        (_framed(1, body(name=b"")), "node name must have 1 to 64 bytes, got 0"),
        (_framed(1, body(name=b"x" * 65)), "node name must have 1 to 64 bytes, got 65"),
        (_framed(1, body(name=b"\xff\xfe")), "not UTF-8"),
        (_framed(1, body(name=b"n\x1b1")), "unprintable"),
    ],
)
def test_malformed_is_named(data, why):
    with pytest.raises(ProtocolError, match=why):
        HelloReader(answer=False).feed(data)


def test_a_flipped_bit_never_gives_another_valid_hello():
    data = encode_hello(HELLO)
    for bit in range(len(data) * 8):
        bad = bytearray(data)
        bad[bit // 8] ^= 1 << bit % 8
        reader = HelloReader(answer=False)
        try:
            # A longer length waits; the handshake's time limit ends that.
            assert reader.feed(bytes(bad)) is None
        except ProtocolError:
            continue


def test_random_bytes_are_refused_at_once():
    chance = random.Random(3)
    for _ in range(2_000):
        with pytest.raises(ProtocolError):
            HelloReader(answer=False).feed(chance.randbytes(chance.randint(4, 200)))


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"name": "x" * 65}, "node name .* has 65 bytes; the limit is 64"),
        ({"endpoint": "x" * 401}, "endpoint .* has 401 bytes; the limit is 400"),
        ({"cluster_name": "x" * 65}, "cluster name .* has 65 bytes; the limit is 64"),
        ({"boot_id": 2**64}, "is out of range"),
        ({"protocol_max": -1}, "is out of range"),
    ],
)
def test_encoding_refuses_what_does_not_fit(change, why):
    with pytest.raises(ValueError, match=why):
        encode_hello(replace(HELLO, **change))


def test_the_largest_hello_fits_the_body_limit():
    names = {f"{at}" * 64: at for at in range(5)}
    largest = replace(
        HELLO, name="n" * 64, endpoint="e" * 400, members=names, cluster_name="c" * 64
    )
    told = HelloReader(answer=False).feed(encode_hello(largest))
    assert told == replace(largest, term_starts=told.term_starts)


def test_the_newest_terms_that_fit_are_sent():
    starts = tuple(TermStart(at, at, at) for at in range(100))
    told = HelloReader(answer=False).feed(encode_hello(replace(HELLO, term_starts=starts)))
    assert 90 < len(told.term_starts) < 100
    assert told.term_starts == starts[-len(told.term_starts) :]


def test_a_hello_without_the_added_fields_leaves_them_unknown():
    old = _hello_body(HELLO)[: -len(_added(HELLO, 1_000))]
    told = HelloReader(answer=False).feed(_framed(1, old))
    unknown = {"memory_limit": 0, "committed": None, "term_starts": (), "members": {}}
    assert told == replace(HELLO, **unknown, next_disk_id=0, cluster_name="")


@pytest.mark.parametrize("cut", {*range(1, 50)} - {3, 13, 19})  # before each of the tagged fields
def test_added_fields_that_end_early_are_malformed(cut):
    body = _hello_body(HELLO)
    if cut < len(_added(HELLO, 1_000)):
        with pytest.raises(ProtocolError, match="shorter than its length fields say"):
            HelloReader(answer=False).feed(_framed(1, body[:-cut]))
