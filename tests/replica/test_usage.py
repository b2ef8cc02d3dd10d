"""The warnings about limits that are below the present use, and how full the store is."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    LeaseRevoke,
    Put,
    Request,
    SetInvariant,
)
from kvraft.core.format.limits import CHANGEABLE
from kvraft.problems import Code
from tests.support.core.locks import SHARED, acquire, with_lease
from tests.support.core.states import alter, apply, newest

MIB = 1 << 20
KEYS = (b"a", b"b", b"c")
USES = {
    "leases": [LeaseGrant(5_000)] * 2,
    "ttl_leases": [Put(key, b"", ttl_ms=5_000) for key in KEYS],
    "invariants": [SetInvariant(key, is_prefix=False, minimum=0) for key in KEYS],
    "guards": [GuardPrefix(key, per_key=True) for key in KEYS],
    "waiters_per_lock": [acquire("z", "other"), *(acquire(key, "lock") for key in "abcd")],
    "holders_per_lock": [acquire(key, "lock", mode=SHARED) for key in "abc"],
    "outcome_records": [Request(Put(key, b""), identity=KeyRequestId(key)) for key in KEYS],
}
"""Commands that bring the use of a limit to 3, in a store that has one lease."""


@pytest.fixture
def machine():
    return with_lease(newest())


@pytest.fixture
def admission(rig):
    return rig.replica.space


def below_use(admission, machine, **limits):
    """Change the given limits, and return the fields of the warnings about them."""
    if limits:
        alter(machine, limits=replace(machine.store.limits, **limits))
    return [
        it.fields for it in admission.problems(machine.store) if it.code is Code.LIMIT_BELOW_USE
    ]


def test_every_maximum_has_a_use(machine):
    retention = {"key_retention_ms", "history_revisions", "history_ms"}

    assert machine.store.usage().keys() == CHANGEABLE.keys() - retention


@pytest.mark.parametrize("name", USES)
def test_a_limit_below_its_use_is_reported(admission, machine, name):
    apply(machine, *USES[name])

    assert below_use(admission, machine, **{name: 3}) == []
    assert below_use(admission, machine, **{name: 2}) == [{"name": name, "limit": "2", "used": "3"}]


def test_the_longest_lease_counts_until_it_ends(admission, machine):
    apply(machine, LeaseGrant(5_000), LeaseGrant(1_000))
    warning = {"name": "ttl_max_ms", "limit": "5000", "used": "86400000"}
    assert below_use(admission, machine, ttl_max_ms=5_000) == [warning]
    assert below_use(admission, machine) == [warning]

    apply(machine, LeaseRevoke(900))
    assert below_use(admission, machine) == []


def test_stored_results_are_reported_as_soon_as_they_cause_rejections(admission, machine):
    alter(machine, limits=replace(machine.store.limits, outcome_bytes=6_000))
    for number in range(20):
        warned = [it.code for it in admission.problems(machine.store)] == [Code.OUTCOME_LIMIT]
        before = machine.store.revision
        apply(machine, Request(Put(b"k", b""), identity=KeyRequestId(b"%d" % number)))
        assert warned == (machine.store.revision == before)
    assert warned


@pytest.mark.parametrize(("state_mib", "memory_mib"), [(512, 256), (20, 4_096)])
def test_the_store_fills_from_0_to_100_percent(admission, machine, state_mib, memory_mib):
    admission.set_limits(state_mib * MIB, {"n1": 8_192 * MIB, "n2": memory_mib * MIB})
    shares, value = [], bytes(MIB)
    while admission.full(machine.store) is None:
        shares.append(admission.fullness(machine.store))
        apply(machine, Put(b"%d" % len(shares), value))

    assert shares[0] < 0.01
    assert shares == sorted(shares)
    assert 0.9 < shares[-1] < 1.0 <= admission.fullness(machine.store)
