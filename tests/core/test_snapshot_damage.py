"""Damaged states are refused with a reason, and never loaded in part."""

import struct

import pytest

from kvraft.core.format.commands import (
    KeyRequestId,
    Put,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
)
from kvraft.core.format.layouts import CodecError
from kvraft.core.frozen import BEFORE, EVENT, KEY, MAGIC, Section
from kvraft.core.snapshot import StateLoader
from kvraft.core.tables.history import History
from kvraft.core.tables.keyspace import Keyspace, Table
from tests.support.core.sections import (
    DONE,
    HASH,
    LIMITS,
    counters,
    event,
    history,
    invariants,
    key,
    keyed,
    keys,
    leases,
    member,
    section,
    sequences,
    sessions,
    state,
)
from tests.support.core.states import apply, asked, bootstrapped, encoding, full, loaded


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({"magic": b"kvraft stale\n"}, "begins with b'kvraft stale"),
        ({"counters": section(Section.COUNTERS, bytes(64))}, "counters are out of range"),
        ({"counters": counters(index=-1)}, "counters are out of range"),
        ({"counters": counters(6)}, "counters are out of range"),
        ({"counters": counters(0)}, "counters are out of range"),
        ({"counters": counters(next_session=0)}, "counters are out of range"),
        (
            {"counters": section(Section.COUNTERS, bytes(65))},
            "COUNTERS: found 1 unexpected bytes after the end",
        ),
        ({"cluster": section(Section.CLUSTER)}, "CLUSTER: data is cut off"),
        ({"cluster": section(Section.CLUSTER, bytes(9))}, "1 unexpected bytes after the end"),
        ({"cluster": b""}, r"section 3 version 1, expected section 2 \(CLUSTER\) version 1"),
        (
            {"cluster": section(Section.CLUSTER, bytes(8), version=4)},
            "section 2 version 4, expected",
        ),
        ({"cluster": section(Section.CLUSTER, bytes(8) + b"\3\0\5s", version=3)}, "cut off"),
        ({"cluster": section(Section.CLUSTER, bytes(10), version=2)}, "has cluster version 0"),
        ({"cluster": section(Section.CLUSTER, bytes(8) + b"\2\0", version=2)}, "cluster version 2"),
        ({"cluster": section(Section.CLUSTER, bytes(8) + b"\xff\0", version=2)}, "version 255"),
        (
            {"members": section(Section.MEMBERS, bytes(1 << 18))},
            "MEMBERS has an oversized header .262144",
        ),
        (
            {"members": section(Section.MEMBERS, b"\x02" + member("b") + member("a"))},
            r"members are not in order: \['b', 'a'\]",
        ),
        (
            {"members": section(Section.MEMBERS, b"\x02" + member("a") + member("a"))},
            "members are not in order",
        ),
        ({"members": section(Section.MEMBERS, b"\x01\x01\xff")}, "is not UTF-8"),
        ({"limits": section(Section.LIMITS, bytes(8 * LIMITS))}, "every limit must be positive"),
        (
            {"leases": section(Section.LEASES, bytes(5))},
            "LEASES: found 1 unexpected bytes after the end",
        ),
        ({"leases": leases((4, 1, 0, 0), (4, 1, 0, 0))}, "lease 4 is invalid.*after 4"),
        ({"leases": leases((0, 1, 0, 0))}, "lease 0 is invalid.*after 0"),
        ({"leases": leases((1, 0, 0, 0))}, "lease 1 is invalid.*after 0"),
        ({"leases": leases((1, 1, -1, 0))}, "lease .* is invalid"),
        ({"leases": leases((1, 1, 0, 3))}, "lease .* is invalid"),
        ({"leases": leases((1, 1, 0, 1), (2, 1, 0, 1))}, "key of TTL lease 1 is missing"),
        ({"keys": section(Section.KEYS, struct.pack("<q", -1))}, "KEYS claims to have -1 items"),
        ({"keys": section(Section.KEYS, bytes(9))}, "KEYS: found 1 unexpected bytes after the end"),
        ({"keys": keys(key(b"b"), key(b"a"))}, "key b'a' is out of order .after b'b'"),
        ({"keys": keys(key(b"a"), key(b"a"))}, "key b'a' is out of order .after b'a'"),
        ({"keys": keys(key(b"a", created=0))}, "has an invalid revision or version"),
        ({"keys": keys(key(b"a", created=3))}, "has an invalid revision or version"),
        ({"keys": keys(key(b"a", modified=6))}, "has an invalid revision or version"),
        ({"keys": keys(key(b"a", version=0))}, "has an invalid revision or version"),
        ({"keys": keys(key(b"a", lease_id=3))}, "unknown lease 3"),
        (
            {
                "leases": leases((3, 1_000, 50, 1)),
                "keys": keys(key(b"a", lease_id=3), key(b"b", lease_id=3)),
            },
            "key b'b' refers to unknown lease 3",
        ),
        ({"keys": keys(KEY.pack(1, 1 << 27, 2, 2, 1, 0))}, "a value of 134217728 bytes"),
        ({"sessions": sessions((1, 1, 1))}, "session 1 is invalid"),
        ({"end": section(Section.END, b"!")}, "END: found 1 unexpected bytes after the end"),
        ({"end": section(Section.END) + b"!"}, "1 unexpected bytes after the end"),
    ],
)
@pytest.mark.parametrize("piece", [1, 1 << 20])
def test_a_malformed_state_is_refused(parts, words, piece):
    with pytest.raises(CodecError, match=words):
        loaded(state(**parts), piece)


SESSIONS = {"counters": counters(next_session=3)}
FLOOR = SetInvariant(b"b", False, minimum=0)


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({"sessions": sessions((3, 1, 1))}, "session 3 is invalid"),
        ({"sessions": sessions((0, 1, 1))}, "session 0 is invalid"),
        ({"sessions": sessions((2, 1, 1), (1, 1, 1))}, "session 1 is invalid"),
        ({"sessions": sessions((1, 0, 1))}, "session 1 is invalid"),
        ({"sessions": sessions((1, 1, 101))}, "session 1 is invalid"),
        ({"sessions": sessions((1, 1, -1))}, "session 1 is invalid"),
        ({"sequences": sequences((3, 1, 1, DONE))}, "sequence 1 of session 3"),
        ({"sequences": sequences((1, 0, 1, DONE))}, "sequence 0 of session 1"),
        ({"sequences": sequences((2, 1, 1, DONE), (1, 9, 1, DONE))}, "session 1 is out of order"),
        ({"sequences": sequences((1, 1, 1, DONE), (1, 1, 1, DONE))}, "1 is out of order"),
        ({"sequences": sequences((1, 1, 6, DONE))}, "result has the invalid revision 6"),
        ({"sequences": sequences((1, 1, 1, b"\0"))}, "stored result: it begins with"),
        ({"sequences": sequences((1, 1, 1, HASH + b"\0\1"))}, "result: data is cut off"),
        ({"keyed": keyed((5, 1, b"a", DONE), (4, 1, b"b", DONE))}, "at 4 ms is out of order"),
        ({"keyed": keyed((101, 1, b"a", DONE))}, "at 101 ms"),
        (
            {"keyed": keyed((5, 1, b"a", DONE), (5, 1, b"a", DONE))},
            "key b'a' is empty or has two results",
        ),
        ({"keyed": keyed((5, 1, b"", DONE))}, "key b'' is empty"),
        ({"keyed": keyed((5, -1, b"a", DONE))}, "result has the invalid revision -1"),
        ({"keyed": keyed((5, 1, b"a", DONE + b"x"))}, "1 unexpected bytes after the end"),
        ({"invariants": invariants(FLOOR, FLOOR)}, "invariant on key b'b' is out of order"),
        ({"invariants": invariants(FLOOR, SetInvariant(b"a", True, 1))}, "b'a' is out of order"),
        ({"invariants": invariants(SetInvariant(b"a", True))}, "on key b'a' has no constraint"),
        ({"invariants": section(Section.INVARIANTS, bytes(5))}, "1 unexpected bytes after the end"),
        (
            {"history": section(Section.HISTORY, struct.pack("<q", -2))},
            "HISTORY claims to have -2 items",
        ),
    ],
)
def test_malformed_request_ids_and_invariants_are_refused(parts, words):
    with pytest.raises(CodecError, match=words):
        loaded(state(**SESSIONS, **parts), 1 << 20)


OLD = (1, 2, 1, 0)  # a record from before the history
NEW = key(b"a", created=4, modified=5, version=2)


@pytest.mark.parametrize(
    ("live", "events", "words"),
    [
        ([NEW], [], "0 keys differ .*, and 1 recently modified keys"),
        ([NEW], [event(4, b"a")], "1 keys differ"),
        ([NEW], [event(5, b"a", (4, 4, 1, 0))], "inconsistent event for b'a' at revision 5"),
        ([], [event(5, b"a")], "1 keys differ"),
        ([NEW, key(b"b", modified=5)], [event(5, b"a")] * 2, "inconsistent event for b'a'"),
        ([key(b"a", modified=4)], [event(4, b"a"), event(5, b"a", OLD)], "1 keys differ"),
        ([], [event(4, b"a"), event(5, b"a")], "inconsistent event .* at revision 5"),
        ([], [event(4, b"a", OLD), event(5, b"a", OLD)], "inconsistent event .* at revision 5"),
        ([NEW], [event(5, b"a"), event(5, b"a", OLD)], "inconsistent event .* at revision 5"),
        ([key(b"a")], [event(4, b"a", OLD), event(5, b"a")], "1 keys differ"),
        ([], [event(5, b"a", OLD), event(4, b"b", OLD)], "at revision 4 is out of order"),
        ([], [event(4, b"a", OLD), event(4, b"b", OLD, 51)], "at revision 4 is out of order"),
        ([], [event(4, b"a", OLD), event(5, b"b", OLD, 49)], "at revision 5 is out of order"),
        ([], [event(3, b"a", OLD)], "at revision 3 is out of order"),
        ([], [event(6, b"a", OLD)], "at revision 6 is out of order"),
        ([], [event(4, b"a", OLD, 101)], "at revision 4 is out of order"),
        ([], [event(4, b"a", OLD, cause=0)], "cause 0"),
        ([], [event(4, b"a", OLD, cause=9)], "cause 9"),
        ([], [event(4, b"a", (0, 2, 1, 0))], "invalid old value"),
        ([], [event(4, b"a", (2, 4, 1, 0))], "invalid old value"),
        ([], [event(4, b"a", (2, 2, 0, 0))], "invalid old value"),
        ([], [event(4, b"a", (2, 2, 1, -1))], "invalid old value"),
        ([], [EVENT.pack(4, 50, 1, 5, -2) + bytes(99)], "invalid old value"),
        ([], [EVENT.pack(4, 50, 1, 5, 1 << 27) + BEFORE.pack(*OLD)], "item of 134217733 bytes"),
    ],
)
def test_a_history_that_does_not_lead_to_the_keys_is_refused(live, events, words):
    parts = {"counters": counters(3), "keys": keys(*live), "history": history(*events)}
    with pytest.raises(CodecError, match=words):
        loaded(state(**parts), 1 << 20)


def test_bytes_after_a_complete_state_are_refused():
    loader = StateLoader()
    loader.feed(state())
    with pytest.raises(CodecError, match="3 unexpected bytes after the end"):
        loader.feed(b"and")


def test_a_loader_that_refused_a_state_stays_refused():
    loader = StateLoader()
    for words in ("begins with", "after an earlier error"):
        with pytest.raises(CodecError, match=words):
            loader.feed(b"x" * len(MAGIC))
    with pytest.raises(CodecError, match="cut off before its end"):
        loader.finish()


@pytest.mark.tier("slow")
def test_every_truncated_state_is_refused():
    whole = encoding(full())
    for size in range(len(whole)):
        with pytest.raises(CodecError, match="cut off before its end"):
            loaded(whole[:size])


def test_loading_a_piece_takes_time_in_proportion_to_its_size(monkeypatch):
    """No piece takes long, neither the first after a section nor the last."""
    machine = bootstrapped()
    apply(machine, SessionOpen())
    for number in range(300):
        identity = (
            KeyRequestId(b"%d" % number) if number % 2 else SessionRequestId(1, number + 1, 1)
        )
        apply(machine, asked(Put(b"%d" % (number % 40), b"v"), identity))
    whole, kept = encoding(machine), []
    monkeypatch.setattr(Table, "put", counted(Table.put, kept, lambda _: 1))
    for owner in (Keyspace, History):
        monkeypatch.setattr(owner, "load", counted(owner.load, kept, len))
    loader, most = StateLoader(), 0
    for start in range(0, len(whole), 200):
        before = len(kept)
        loader.feed(whole[start : start + 200])
        most = max(most, len(kept) - before)
    kept.clear()
    loader.finish()
    assert not kept
    assert most <= 200 // EVENT.size + 1


def counted(plain, calls, count_of):
    def method(self, items, *arguments):
        calls.extend([plain] * count_of(items))
        return plain(self, items, *arguments)

    return method
