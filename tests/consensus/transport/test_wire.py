"""Messages between nodes are reversible, and other bytes are refused."""

import dataclasses
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.consensus import messages
from kvraft.consensus.interface import ProtocolError
from kvraft.consensus.log import pickles
from kvraft.consensus.log.records import Entry
from kvraft.consensus.messages import Append, Message, SnapshotChunk

u64 = st.integers(0, 2**64 - 1)
terms = st.integers(0, messages.TERM_MAX)


def commands():
    return st.one_of(st.just(pickles.NO_OP), st.binary(max_size=300).map(pickles.wrap))


@st.composite
def appends(draw):
    steps = draw(st.lists(st.tuples(st.integers(0, 3), commands()), max_size=8))
    first, previous = draw(st.integers(0, 1000)), draw(u64)
    newest, entries = first, []
    for step, command in steps:
        newest += step
        entries.append(Entry(command, previous + len(entries) + 1, newest))
    term = newest + draw(st.integers(0, 9))
    return Append(term, draw(u64), previous, first, draw(u64), tuple(entries))


@st.composite
def chunks(draw):
    data = draw(st.binary(max_size=200))
    offset = draw(st.integers(0, 1 << 40))
    term = draw(st.integers(0, 1000))
    total = offset + len(data) + draw(st.integers(0, 99))
    snapshot_term = draw(st.integers(0, term))
    return SnapshotChunk(term, draw(u64), snapshot_term, offset, total, draw(u64), data)


FIELDS = {
    "str": st.text("aä:.1", min_size=1),
    "int": u64,
    "bool": st.booleans(),
    "bytes": st.binary(max_size=300),
}
SIMPLE = [
    kind
    for kind in vars(messages).values()
    if isinstance(kind, type)
    and issubclass(kind, Message)
    and kind not in (Message, Append, SnapshotChunk)
    and not kind.__name__.startswith("_")
]


@st.composite
def simple(draw):
    kind = draw(st.sampled_from(SIMPLE))
    values = {}
    for field in dataclasses.fields(kind):
        name = field.type if isinstance(field.type, str) else field.type.__name__
        values[field.name] = draw(FIELDS[name])
    values["term"] = draw(terms)
    if "command_version" in values:
        values["command_version"] %= 65_536
    return kind(**values)


any_message = st.one_of(appends(), chunks(), simple())


def test_every_kind_of_message_is_tested():
    assert len(SIMPLE) == 19


@given(any_message)
def test_round_trip(message):
    assert messages.decode(messages.encode(message)) == message


@given(st.binary(max_size=200))
def test_noise_is_refused_and_nothing_else(data):
    try:
        message = messages.decode(data)
    except ProtocolError:
        return
    assert messages.encode(message) == data


@pytest.mark.tier("slow")
@given(any_message, st.data())
def test_damage_is_a_protocol_error_or_another_message(message, data):
    raw = bytearray(messages.encode(message))
    for _ in range(data.draw(st.integers(1, 3))):
        raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.integers(0, 255))
    cut = bytes(raw[: data.draw(st.integers(0, len(raw)))])
    for damaged in (bytes(raw), cut):
        with suppress(ProtocolError):
            assert isinstance(messages.decode(damaged), Message)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "too short"),
        (b"\x0a\x02" + bytes(8), "version 2"),
        (b"\xff\x01" + bytes(8), "unknown message type 255"),
        (b"\x0a\x01" + b"\xff" * 8, "implausibly high"),
        (b"\x0a\x01" + bytes(9), "must be 10"),
        (messages.encode(Append(5, 1, 1, 1, 1, ()))[:-1] + b"\xff", "cannot hold"),
        (
            messages.encode(Append(5, 1, 1, 1, 1, (Entry(pickles.wrap(b"x"), 2, 4),))) + b"!",
            "after its entries",
        ),
        (
            messages.encode(Append(5, 1, 1, 1, 1, (Entry(pickles.NO_OP, 2, 6),))),
            "out-of-order entry of term 6",
        ),
        (
            messages.encode(Append(5, 1, 1, 3, 1, (Entry(pickles.NO_OP, 2, 2),))),
            "out-of-order entry of term 2",
        ),
        (messages.encode(SnapshotChunk(5, 1, 1, 10, 12, 0, b"abc")), "exceeds the snapshot"),
        (messages.encode(SnapshotChunk(5, 1, 9, 0, 12, 0, b"abc")), "exceeds the snapshot"),
    ],
)
def test_errors_name_the_malformed_part(data, text):
    with pytest.raises(ProtocolError, match=text):
        messages.decode(data)


def test_numbers_out_of_range_are_an_error_of_the_sender():
    with pytest.raises(ValueError, match="cannot be encoded"):
        messages.encode(messages.HigherTerm(-1))


def test_messages_contain_no_pickle():
    data = messages.encode(Append(5, 1, 1, 1, 1, (Entry(pickles.wrap(b"payload"), 2, 4),)))
    assert data.endswith(b"payload")
    assert b"\x80\x05" not in data
