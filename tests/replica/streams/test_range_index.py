"""The interval tree that finds the watches of a key."""

import random

import pytest

from kvraft.replica.streams.range_index import RangeIndex


@pytest.mark.parametrize("seed", range(5))
def test_a_lookup_finds_exactly_the_ranges_that_contain_the_key(seed, monkeypatch) -> None:
    monkeypatch.setattr("kvraft.replica.streams.range_index.NODE_ENTRIES", 3)
    chance, index, ranges = random.Random(seed), RangeIndex(), []

    def some_key() -> bytes:
        return bytes(chance.choices(b"\0abc\xff", k=chance.randrange(4)))

    def check() -> None:
        key = some_key()
        wanted = [n for start, end, n in ranges if start <= key and (end is None or key < end)]
        assert sorted(index.containing(key)) == wanted

    for number in range(600):
        start = some_key()
        ranges.append((start, chance.choice((None, start + b"b", some_key())), number))
        index.add(*ranges[-1])
        if chance.random() < 0.4:
            index.remove(*ranges.pop(chance.randrange(len(ranges))))
        check()
    while ranges:
        index.remove(*ranges.pop(chance.randrange(len(ranges))))
        check()
    assert not index
    index.add(b"", None, "again")
    assert index.containing(b"a") == ["again"]


class CountingKey(bytes):
    comparisons = 0

    def __lt__(self, other: bytes) -> bool:
        self.comparisons += 1
        return super().__lt__(other)


@pytest.mark.parametrize("key", [b"!", b"02500/z", b"02500/b", b"z"])
def test_other_ranges_cost_a_lookup_next_to_nothing(key) -> None:
    index, counting = RangeIndex(), CountingKey(key)
    index.add(b"", None, "all")
    for number in range(5_000):
        index.add(b"%05d/a" % number, b"%05d/m" % number, number)
    assert set(index.containing(counting)) == ({"all", 2_500} if key == b"02500/b" else {"all"})
    assert 0 < counting.comparisons < 100
