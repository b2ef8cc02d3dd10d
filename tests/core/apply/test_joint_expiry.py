"""The keys that one command has written with the same TTL expire in the same log entry."""

import pytest

from kvraft.core.format.commands import LeaseGrant, LeaseKeepAlive, Put, Txn, Upgrade
from kvraft.core.format.limits import JOINT_EXPIRY_KEYS, ApplyLimits, RequestLimits
from kvraft.core.format.versions import NEWEST_VERSION
from tests.support.core.pair import Pair
from tests.support.core.states import apply, knowing, last_entry, upgraded
from tests.support.counting import Lines

TTL_MS = 5_000


def store(version=NEWEST_VERSION, **limits):
    return Pair(ApplyLimits(**{"expiries_per_entry": 1, **limits})).upgraded(version)


def put(key, ttl_ms=TTL_MS):
    return Put(key.encode(), b"", ttl_ms=ttl_ms)


def hold(keys):
    return Txn(None, tuple(map(put, keys)))


def expiries(pair):
    """Let all leases expire, and return the keys that each entry has deleted."""
    found = []
    while pair.model.leases:
        pair.apply([], passed_ms=3 * TTL_MS)
        changes = last_entry(pair.machine).changes
        found.append("".join(it.key.decode() for change in changes for it in change.events))
    return found


@pytest.mark.parametrize(
    "limits", [{"expiries_per_entry": 4}, {"expiries_per_entry": 99, "touched_entries": 4}]
)
@pytest.mark.parametrize(
    ("version", "expected"), [(9, ["abcd", "efgh", "i"]), (10, ["abcdef", "ghi"])]
)
def test_neither_limit_of_an_entry_divides_a_command_after_a_snapshot(limits, version, expected):
    pair = store(version, **limits)
    pair.apply([hold("abc"), hold("def"), hold("ghi")])
    pair.reload(1_000)
    assert expiries(pair) == expected


def test_keys_from_before_the_upgrade_expire_together():
    pair = store(9)
    pair.apply([hold("abc")])
    assert pair.machine.store.expiry_group(1) == [1]
    pair.apply([*knowing(10), Upgrade(10)])
    assert expiries(pair) == ["abc"]


def test_each_ttl_of_a_command_forms_a_group():
    pair = store()
    pair.apply([Txn(None, (put("a"), put("x", 6_000), put("b"), put("y", 6_000)))])
    assert pair.machine.store.expiry_group(4) == [2, 4]
    assert expiries(pair) == ["ab", "xy"]


def test_a_renewed_or_rewritten_key_leaves_the_others_together():
    pair = store()
    pair.apply([hold("abcde"), Put(b"b", b"new", keep_lease=True), put("c")])
    pair.apply([LeaseKeepAlive(4)], passed_ms=10)
    assert [pair.machine.store.expiry_group(it) for it in (1, 2, 4)] == [[1, 5], [2], [4]]
    assert expiries(pair) == ["ae", "b", "c", "d"]


def test_a_granted_lease_between_the_keys_does_not_divide_them():
    pair = store()
    pair.apply([hold("abc"), Put(b"b", b""), LeaseGrant(TTL_MS, 2), Put(b"g", b"", 2)])
    assert [pair.machine.store.expiry_group(it) for it in (1, 2)] == [[1, 3], [2]]
    assert expiries(pair) == ["ac", "g"]


def test_an_entry_exceeds_its_limit_by_less_than_the_largest_command():
    size = RequestLimits().txn_operations
    assert size <= JOINT_EXPIRY_KEYS
    pair = store()
    pair.apply([hold(map(chr, range(first, first + size))) for first in (1_000, 2_000)])
    assert list(map(len, expiries(pair))) == [size, size]


def test_the_search_for_a_group_does_not_visit_all_leases_of_its_deadline():
    def lines(granted):
        machine = upgraded(10, expiries_per_entry=1)
        apply(machine, put("a"), *[LeaseGrant(TTL_MS)] * granted, at=0)
        with Lines() as counted:
            apply(machine, put("b"), at=2 * TTL_MS)
        assert machine.store.keys.entry(b"a") is None
        return counted.count

    assert lines(3 * JOINT_EXPIRY_KEYS) - lines(2 * JOINT_EXPIRY_KEYS) < JOINT_EXPIRY_KEYS
