"""The events of a large command behave like a tuple of the same events."""

from itertools import combinations

import pytest

from kvraft.core.format.commands import Put
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdPut, EtcdTxn
from tests.support.core.states import apply, last_entry, upgraded


def events_of(**limits):
    machine = upgraded(**limits)
    apply(machine, *(Put(bytes([key]), b"") for key in b"bcdfgh"))
    apply(
        machine, EtcdTxn((), (EtcdDelete(b"f", b"i"), EtcdPut(b"e", b""), EtcdDelete(b"b", b"e")))
    )
    return last_entry(machine).changes[0].events


@pytest.fixture
def large():
    return events_of(touched_entries=2)


@pytest.fixture
def plain():
    return events_of()


def test_equality_indexes_and_slices(large, plain):
    assert large == plain
    assert all(large != other for other in (plain[:-1], plain[::-1], None))
    assert (large[-1], large[2:6]) == (plain[-1], plain[2:6])


def test_selection_by_kind(large, plain):
    assert large.only(puts=True) == plain[3:4]
    assert large.only(puts=False) == plain[:3] + plain[4:]


def test_selection_by_range(large, plain):
    for start, end in combinations([b"a", b"b", b"c", b"e", b"e0", b"f", b"h", b"x", None], 2):
        expected = [each for each in plain if start <= each.key < (end or b"z")]
        assert large.between(start, end) == (expected or None)


def test_records_are_freed_in_steps(large):
    deleted = large.deleted
    assert (deleted.free(4), deleted.is_freed, len(deleted.records)) == (True, True, 2)
    assert (deleted.free(4), deleted.records) == (False, [])
