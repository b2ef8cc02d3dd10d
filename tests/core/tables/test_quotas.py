"""Quotas on the keys under a prefix."""

from random import Random

import pytest

from kvraft.core.format.access_commands import SetQuota
from kvraft.core.format.commands import (
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Put,
    Reason,
    Txn,
)
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdPut
from kvraft.core.format.results import Refused
from kvraft.core.snapshot import restored
from tests.support.core.states import apply, digest, encoding, loaded, upgraded


def allowed(machine, *commands):
    results = [apply(machine, command) for command in commands]
    assert all(it.reason is Reason.QUOTA_EXCEEDED for it in results if isinstance(it, Refused))
    return [not isinstance(each, Refused) for each in results]


def test_a_quota_limits_keys_and_bytes():
    machine = upgraded()
    apply(machine, SetQuota(b"a/", max_keys=2), SetQuota(b"a/b", max_bytes=5))
    writes = Put(b"a/b", b"123"), Put(b"a/b", b"12"), Put(b"a/1", b""), EtcdPut(b"a/2", b"")
    assert allowed(machine, *writes, Put(b"a", b"outside")) == [False, True, True, False, True]
    assert allowed(machine, Txn(None, (Put(b"a/2", b""), Delete(b"a/1")))) == [True]
    assert allowed(machine, SetQuota(b"a/"), Put(b"a/3", b"")) == [True, True]
    assert [tuple(quota[1:]) for quota in machine.store.quotas.rows()] == [(1, 5, None)]


def test_shrinking_is_allowed_above_the_limit():
    machine = upgraded()
    apply(machine, Put(b"1", b"long"), Put(b"2", b"long"), SetQuota(b"", 9), SetQuota(b"", 0, 0))
    writes = Put(b"1", b"same"), Put(b"1", b"s"), Put(b"1", b"up"), Delete(b"2"), Put(b"2", b"")
    assert allowed(machine, *writes) == [True, True, False, True, False]


def test_the_error_does_not_depend_on_the_use():
    errors = set()
    for count in (1, 3):
        machine = upgraded()
        apply(machine, *(Put(b"%d" % n, b"") for n in range(count)), SetQuota(b"", 1))
        errors.add(apply(machine, Put(b"new", b"")))
    assert len(errors) == 1


def test_quotas_are_bounded(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.quotas.QUOTAS", 2)
    quotas = (SetQuota(prefix, 1) for prefix in (b"a", b"bb", b"b", b"c", b"a"))
    results = apply(upgraded(prefix_lengths=1), *quotas)
    reasons = [getattr(each, "reason", None) for each in results]
    assert reasons == [None, Reason.ACCESS_LIMIT, None, Reason.ACCESS_LIMIT, None]


def test_many_keys_are_measured_over_several_entries(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.quotas.QUOTA_COUNTED_KEYS", 4)
    machine = upgraded()
    apply(machine, *(Put(b"%d" % n, b"v") for n in range(10)), SetQuota(b"", 99))
    seen = [machine.store.quotas.rows()[0].used_bytes]
    while machine.store.next_deadline_ms() is not None:
        apply(machine)
        seen.append(machine.store.quotas.rows()[0].used_bytes)
    assert seen == [8, 16, 20]


@pytest.mark.tier("slow")
@pytest.mark.parametrize("seed", range(2))
def test_counters_stay_exact_through_leases_ranges_snapshots_and_restores(monkeypatch, seed):
    monkeypatch.setattr("kvraft.core.tables.quotas.QUOTA_COUNTED_KEYS", 1)
    random, machine = Random(seed), upgraded()

    def name(least=1):
        return bytes(random.choices(b"ab\xff", k=random.randint(least, 3)))

    def command():
        value, limits = bytes(random.randrange(9)), [None, None, 0, 5, 60, (1 << 63) - 1]
        others = [
            *(Put(name(), value, ttl_ms=1_000), Put(name(), value, 7), LeaseGrant(2_000, 7)),
            *(LeaseRevoke(7), DeleteRange(*sorted((name(), name()))), EtcdDelete(name())),
            SetQuota(name(0)[:1], random.choice(limits), random.choice(limits)),
            SetQuota(name(0)[:2], random.choice(limits), random.choice(limits)),
        ]
        return random.choice([Put(name(), value)] * 8 + others)

    for step in range(120):
        batch, twin = [command() for _ in range(3)], loaded(encoding(machine))
        assert apply(machine, *batch, at=100 * step) == apply(twin, *batch, at=100 * step)
        assert digest(twin) == digest(machine)
        machine = restored(twin) if step % 50 == 49 else machine
        entries = machine.store.keys.page(b"", None, limit=99, max_bytes=9_999).entries
        for limit, keys, size, uncounted in machine.store.quotas.rows():
            inside = [it for it in entries if it.key.startswith(limit.prefix)]
            counted = [it for it in inside if uncounted is None or it.key < uncounted]
            assert (keys, size) == (len(inside), sum(len(it.key + it.value) for it in counted))
