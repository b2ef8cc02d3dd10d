"""`RenewLeases`, and the limits on leases from cluster version 6 on."""

from math import inf

import pytest

from kvraft.core.apply import authorization
from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import (
    Acquire,
    As,
    LeaseGrant,
    Limit,
    Put,
    Reason,
    RenewLeases,
    SetLimits,
)
from kvraft.core.format.encoding import version_of
from kvraft.core.format.limits import LEASES_MAX, RENEWED_LEASES, RequestLimits
from kvraft.core.format.results import SKIPPED, LimitsResult, RenewalResult
from tests.support.core.access import ADA, ALICE, BOB, SETUP
from tests.support.core.states import apply, upgraded


def remaining(machine):
    return [each.remaining_ms for each in machine.store.list_leases(0, 9)[0]]


def test_each_lease_is_renewed_by_its_own_ttl_without_a_revision():
    machine = upgraded()
    apply(machine, LeaseGrant(2_000, 1), LeaseGrant(3_000, 2), LeaseGrant(4_000, 3))
    revision = machine.store.revision
    assert apply(machine, RenewLeases((2, 9, 1)), at=500) == RenewalResult((3_000, 0, 2_000))
    assert (remaining(machine), machine.store.revision) == ([2_000, 3_000, 3_500], revision)
    assert version_of(RenewLeases((1,))) == 6


def test_a_renewal_confirms_the_lock_of_its_lease():
    machine = upgraded()
    lease_id = apply(machine, Acquire(b"key", (b"lock",), ttl_ms=60_000)).lease_id
    apply(machine, RenewLeases((lease_id, 99)))
    apply(machine, at=2 * machine.store.limits.attach_ms)
    assert len(machine.store.locks) == 1


def test_forbidden_and_unchecked_leases_are_skipped(monkeypatch):
    monkeypatch.setattr(authorization, "RENEWAL_CHECKED_KEYS", 2)
    machine = upgraded()
    apply(machine, *SETUP, As(ADA, SetAccess(Mode.ON)), As(BOB, LeaseGrant(2_000, 1)))
    apply(machine, *(As(ALICE, LeaseGrant(2_000, number)) for number in (2, 3, 4)))
    keys = {b"a/1": 2, b"a/2": 3, b"a/3": 3, b"a/4": 4}
    apply(machine, *(As(ALICE, Put(key, b"", lease_id)) for key, lease_id in keys.items()))
    result = apply(machine, As(ALICE, RenewLeases((1, 2, 3, 4))), at=500)
    assert result == RenewalResult((SKIPPED, 2_000, SKIPPED, 2_000))
    assert remaining(machine) == [1_500, 2_000, 1_500, 2_000]
    assert apply(machine, As(ADA, RenewLeases((1, 3)))) == RenewalResult((2_000, 2_000))
    assert apply(machine, RenewLeases((1, 3))).reason is Reason.UNAUTHENTICATED


@pytest.mark.parametrize(
    "lease_ids", [(), (1, 1), (0, 1), (1, 1 << 63), tuple(range(1, RENEWED_LEASES + 2))], ids=len
)
def test_an_invalid_list_of_leases_is_rejected(lease_ids):
    assert validate(RenewLeases(lease_ids), RequestLimits()) is not None
    assert validate(RenewLeases((1, 2)), RequestLimits()) is None


@pytest.mark.parametrize(
    ("version", "given", "expected"),
    [
        (5, {}, (20_000, 200_000)),
        (6, {}, (LEASES_MAX, LEASES_MAX)),
        (6, {"leases": 30_000}, (30_000, LEASES_MAX)),
        (6, {"ttl_leases": 5}, (LEASES_MAX, 5)),
    ],
)
def test_the_upgrade_lifts_only_the_limits_at_their_old_default(version, given, expected):
    limits = upgraded(version, **given).store.limits
    assert (limits.leases, limits.ttl_leases) == expected


def test_the_range_of_the_limit_depends_on_the_cluster_version():
    command = SetLimits((Limit("leases", 200_001),))
    assert apply(upgraded(5), command).reason is Reason.INVALID
    assert isinstance(apply(upgraded(6), command), LimitsResult)


def test_deadlines_of_several_leases():
    machine = upgraded()
    apply(machine, LeaseGrant(2_000, 1), LeaseGrant(1_000, 2), at=10)

    assert [machine.store.leases.first_expiry_ms(ids) for ids in ([1, 2], [1, 9], [9])] == [
        1_010,
        2_010,
        inf,
    ]
    assert [machine.store.leases.count_due(time_ms) for time_ms in (1_009, 1_010, 2_010)] == [
        0,
        1,
        2,
    ]
