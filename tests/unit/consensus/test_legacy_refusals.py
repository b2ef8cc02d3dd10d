"""Refusals to and from nodes of 0.1 to 0.3, which send and recognise only text."""

from collections import defaultdict
from dataclasses import replace

import pytest

from kvraft.consensus.transport.framing import HelloReader, encode_refused
from kvraft.consensus.transport.legacy_refusals import legacy_text, read_refusal
from kvraft.problems import Code, Problem
from tests.support.consensus.engines import ask

RELEASED = {
    Code.REMOVED: "n2 was removed from this cluster",
    Code.NOT_A_MEMBER: "n2 is no member of this cluster, which is n1, n3",
    Code.DUPLICATE_PROCESS: "two processes run as n2, with one disk: the one that says this of "
    "itself, and one at the address of n2 in --peers of n1; stop the wrong one, or correct the "
    "address",
    Code.LOST_ENTRIES: "n2 has lost entries that it acknowledged, up to 7 (its log was cut short, "
    "or its directory is an old copy); start it with --rejoin on an empty directory",
}
"""What 0.2.0 and 0.3.0 send, byte for byte."""
FIELDS = {"node": "n2", "peer": "n1", "members": "n1, n3", "index": "7"}


@pytest.mark.parametrize("code", RELEASED)
def test_an_older_node_gets_the_released_text_whatever_the_wording_is_now(code):
    sent = encode_refused(Problem(code, "reworded", "too", FIELDS), with_code=False)

    assert str(HelloReader(answer=True).feed(sent)) == RELEASED[code]


@pytest.mark.parametrize("code", RELEASED)
def test_the_released_text_is_read_as_its_code(code):
    refusal = read_refusal(RELEASED[code])

    assert refusal.is_about("n2", code)
    assert not refusal.is_about("n1", code)


@pytest.mark.parametrize("code", RELEASED)
def test_a_node_stops_serving_once_an_older_one_doubts_its_disk(cluster, code):
    cluster.boot("A")
    refusal = read_refusal(RELEASED[code].replace("n2", "B"))
    assert cluster["B"].engine().quorum_reachable()
    ask(cluster, "B", lambda engine: engine.on_dial_failed("C", "", refusal))

    is_doubted = code in (Code.DUPLICATE_PROCESS, Code.LOST_ENTRIES)
    assert cluster["B"].engine().quorum_reachable() is not is_doubted
    assert cluster["B"].refused_by("C") is code


def test_no_other_refusal_reads_like_a_frozen_one():
    """An older node would stop voting, or mark its disk as removed."""
    values = defaultdict(str, FIELDS)
    for code in set(Code) - RELEASED.keys():
        problem = Problem(code, code.fact.format_map(values), code.advice.format_map(values))
        assert read_refusal(legacy_text(problem)).code is Code.UNSPECIFIED, code


@pytest.mark.parametrize("code", [Code.DISK_MISMATCH, Code.UNSPECIFIED])
def test_the_text_of_a_refusal_with_a_code_is_not_interpreted(code):
    refusal = replace(Code.DISK_MISMATCH.of(node="n2"), code=code, fact=RELEASED[Code.LOST_ENTRIES])

    assert HelloReader(answer=True).feed(encode_refused(refusal, with_code=True)) == refusal
