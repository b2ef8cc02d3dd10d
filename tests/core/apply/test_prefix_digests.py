"""One clause verifies all keys below a prefix, with bounded work."""

from dataclasses import replace

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import Delete, DeleteRange, Put, Reason, Request, Txn
from kvraft.core.format.conditions import All, Not, Operator
from kvraft.core.format.encoding import version_of
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import PutResult, Unmet
from kvraft.replica.writes.traits import DIGESTED_KEYS_PER_COST_UNIT, EntryCosts
from tests.support.core.access import ALICE, BOB, by, unchanged, with_users
from tests.support.core.states import apply, upgraded

WRITE = Put(b"s/written", b"")
LISTED = unchanged(b"p/", 2, 3, 4)


def filled(**limits):
    machine = upgraded(10, **limits)
    apply(machine, *(Put(key, b"") for key in (b"p/1", b"p/2", b"p/3")))
    return machine


@pytest.mark.parametrize(
    "changes",
    [
        [Put(b"p/", b"")],
        [Put(b"p/\xff", b"")],
        [Put(b"p/1", b"")],
        [Delete(b"p/2")],
        [Delete(b"p/2"), Put(b"p/2", b"")],
        [Delete(b"p/2"), Put(b"p/4", b"")],
    ],
)
def test_every_change_below_the_prefix_changes_the_digest(changes):
    machine = filled()
    apply(machine, Put(b"p", b""), Put(b"p0", b""))
    assert isinstance(apply(machine, Request(WRITE, LISTED)), PutResult)
    apply(machine, *changes)
    assert apply(machine, Request(WRITE, LISTED)) == Unmet(0, (), ())


def test_a_nested_condition_sees_earlier_writes():
    inner = Txn(unchanged(b"p/", 5, 3, 4), ())
    result = apply(filled(), Txn(LISTED, (Delete(b"p/1"), Put(b"p/0", b""), inner)))
    assert result.results[2].unmet is None


def test_the_digests_of_a_command_share_a_limit_that_leaves_room_for_writes():
    machine = filled(touched_entries=3)
    assert apply(machine, Txn(LISTED, (WRITE,))).unmet is None
    twice = All((LISTED, unchanged(b"p/1", 2)))
    assert apply(machine, Txn(twice, (WRITE,))).unmet == Unmet(1, (1,), ())
    emptied = Txn(unchanged(b"p/"), ())
    results = apply(machine, Txn(None, (DeleteRange(b"p/", b"p0"), emptied, emptied))).results
    assert [each.unmet for each in results[1:]] == [None, Unmet(0, (0,), ())]


def test_a_digest_needs_version_10_in_any_position():
    places = (
        Request(WRITE, Not(LISTED)),
        Request(Txn(LISTED, ())),
        Txn(None, (), (Txn(LISTED, ()),)),
    )
    assert {version_of(each) for each in places} == {10}


def test_a_digest_is_only_tested_for_equality_with_bytes():
    assert validate(Txn(unchanged(b""), ()), RequestLimits()) is None
    for clause in (replace(LISTED, operator=Operator.LT), replace(LISTED, operands=(1,))):
        assert validate(Txn(clause, ()), RequestLimits()).reason is Reason.INVALID


def test_a_digest_needs_the_right_to_read_the_prefix():
    machine, commit = with_users(version=10), Txn(unchanged(b"a/"), (WRITE,))
    assert by(machine, BOB, commit).reason is Reason.PERMISSION_DENIED
    assert by(machine, ALICE, commit).unmet is None


def test_the_scan_counts_toward_the_cost_of_an_entry():
    machine, commit = upgraded(10), Txn(LISTED, (WRITE,))
    puts = [Put(b"p/%d" % number, b"") for number in range(2 * DIGESTED_KEYS_PER_COST_UNIT)]
    in_flight = EntryCosts(machine.store, 256)
    assert {in_flight.of(each) for each in (commit, *puts)} == {1}
    assert EntryCosts(machine.store, 256, [in_flight]).of(commit) == 3
    apply(machine, *puts)
    assert EntryCosts(machine.store, 256).of(commit) == 3
