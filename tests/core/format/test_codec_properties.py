"""Encodings of commands, entries and results: reversible, canonical, and safe for any bytes."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvraft.core.format.commands import Request
from kvraft.core.format.encoding import (
    decode_command,
    decode_entry,
    encode_command,
    encode_entry,
    encode_known,
    request_hash,
)
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.results import decode_result, encode_result
from tests.support.core.strategies import (
    any_command,
    any_condition,
    any_entry,
    any_fences,
    any_identity,
    any_mutation,
    any_result,
)

DECODERS = {
    decode_command: encode_command,
    decode_entry: encode_entry,
    decode_result: encode_result,
}


def decodes_canonically_or_refuses(decode, raw):
    try:
        decoded = decode(raw)
    except CodecError:
        return
    assert DECODERS[decode](decoded) == raw


@pytest.mark.tier("slow")
@given(any_command)
def test_a_command_survives_encoding_and_decoding(command):
    returned = decode_command(encode_command(command))
    assert returned == command
    assert repr(returned) == repr(command)  # 1 == 1.0 == True, but a literal has a type


@pytest.mark.tier("slow")
@given(any_command)
def test_applying_the_original_command_equals_applying_the_decoded_one(command):
    encoded, known = encode_known(command)
    returned = decode_command(encoded)
    assert encoded == encode_command(command)
    assert (returned, repr(returned)) == (known, repr(known))
    assert getattr(returned, "digest", None) == getattr(known, "digest", None)


@pytest.mark.tier("slow")
@given(
    any_mutation,
    st.none() | any_condition,
    any_fences,
    st.lists(any_identity, min_size=2, max_size=2),
)
def test_a_request_has_the_same_hash_on_every_node(mutation, condition, fences, identities):
    requests = [Request(mutation, condition, identity, fences) for identity in identities]
    digests = {decode_command(encode_command(request)).digest for request in requests}
    assert digests == {request_hash(mutation, condition, fences)}


@pytest.mark.tier("slow")
@given(*[st.tuples(any_mutation, st.none() | any_condition, any_fences)] * 2)
def test_different_requests_have_different_hashes(one, other):
    same = repr(one) == repr(other)
    assert (request_hash(*one) == request_hash(*other)) == same


@pytest.mark.tier("slow")
@given(any_entry)
def test_an_entry_survives_encoding_and_decoding(entry):
    assert decode_entry(encode_entry(entry)) == entry


@pytest.mark.tier("slow")
@given(any_result)
def test_a_result_survives_encoding_and_decoding(result):
    returned = decode_result(encode_result(result))
    assert returned == result
    assert repr(returned) == repr(result)


@pytest.mark.parametrize("decode", DECODERS)
@given(raw=st.binary(max_size=200))
@example(raw=b"\x08\x02\x00\xff\xff\xff\xff")
def test_random_bytes_are_refused_or_canonical(decode, raw):
    decodes_canonically_or_refuses(decode, raw)


@pytest.mark.tier("slow")
@given(any_entry, st.data())
def test_a_damaged_entry_is_refused_or_canonical(entry, draw):
    raw = bytearray(encode_entry(entry))
    for _ in range(draw.draw(st.integers(1, 3))):
        raw[draw.draw(st.integers(0, len(raw) - 1))] = draw.draw(st.integers(0, 255))
    decodes_canonically_or_refuses(decode_entry, bytes(raw))


@pytest.mark.tier("slow")
@given(any_result, st.data())
def test_a_damaged_result_is_refused_or_canonical(result, draw):
    raw = bytearray(encode_result(result))
    raw[draw.draw(st.integers(0, len(raw) - 1))] = draw.draw(st.integers(0, 255))
    decodes_canonically_or_refuses(decode_result, bytes(raw))


@pytest.mark.tier("slow")
@pytest.mark.parametrize(
    ("strategy", "encode", "decode"),
    [
        (any_command, encode_command, decode_command),
        (any_entry, encode_entry, decode_entry),
        (any_result, encode_result, decode_result),
    ],
)
@given(draw=st.data())
def test_every_truncation_is_refused(strategy, encode, decode, draw):
    raw = encode(draw.draw(strategy))
    size = draw.draw(st.integers(0, len(raw) - 1))
    with pytest.raises(CodecError):
        decode(raw[:size])
