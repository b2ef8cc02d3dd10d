"""Large commands against the model, with limits so low that most deletes are applied in steps."""

from collections import Counter
from dataclasses import replace
from itertools import chain

import pytest

from kvraft.core.format.commands import Acquire, LeaseRevoke, Put, Release, Upgrade
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut, EtcdRange, EtcdTxn
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import InProgress, StateMachine
from kvraft.core.tables.history import Cause
from tests.support.core.states import knowing
from tests.support.core.traffic import KEYS, SMALL_LIMITS
from tests.support.core_campaign import SMALL_PIECES, AccessCampaign, EtcdCampaign

pytestmark = pytest.mark.tier("slow")

SEEDS = 4
LARGE_AT_ONCE = {
    "kvraft.core.tables.history.LARGE_EVENTS": 0,
    "kvraft.core.tables.history_search.LARGE_EVENTS": 0,
    "kvraft.core.tables.leases.SORTED_LEASE_KEYS": 1,
}


def visible(machine):
    """Return everything that queries can tell about keys, leases, locks and the history."""
    leases = [each.lease_id for each in machine.store.list_leases(0, 100)[0]]
    return (
        (
            machine.store.index,
            machine.store.history.compacted_revision,
            len(machine.store.keys),
            machine.store.keys.size_bytes,
        ),
        machine.store.keys.page(b"", None, limit=100, max_bytes=1 << 20),
        [(machine.store.keys.entry(key), machine.store.keys.names(key, 2)) for key in KEYS],
        machine.store.history.after(machine.store.history.compacted_revision, 1_000),
        machine.store.list_leases(0, 100),
        [
            (machine.store.describe_lease(each), machine.store.leases.owner_of(each))
            for each in leases
        ],
        [sorted(machine.store.lease_samples(each, KEYS)) for each in leases],
        (
            machine.store.quotas.rows(),
            machine.store.lease_quotas(),
            machine.store.totals()["ttl_leases"],
        ),
        list(machine.store.locks.items()),
    )


@pytest.fixture
def paused(monkeypatch):
    """Check in each pause that nothing has changed. Count the large revisions by their cause."""
    kinds = Counter()

    def apply_in_steps(machine, index, entry):
        outcome = machine.apply(index, entry)
        if not isinstance(outcome, InProgress):
            return outcome
        (applied, steps), seen = outcome, {}
        for _ in chain([None], steps):
            now = visible(machine)
            assert seen.setdefault((machine.store.revision, len(applied.results)), now) == now
        kinds.update(each.events[0].cause for each in applied.changes if is_large(each))
        return applied

    for name, size in (SMALL_PIECES | LARGE_AT_ONCE).items():
        monkeypatch.setattr(name, size)
    monkeypatch.setattr(StateMachine, "apply_whole", apply_in_steps)
    return kinds


def is_large(revision):
    return not isinstance(revision.events, tuple)


def large_commands(random):
    """Return commands that fill the store, and then mostly delete many of its keys."""
    lease_id, lock = random.choice([5, 6]), b"%d" % random.getrandbits(32)
    commands = [EtcdLeaseGrant(random.choice([1_000, 5_000]), lease_id)]
    for key in KEYS:
        puts = [Put(key, b"1", ttl_ms=3_000), EtcdPut(key, b"2"), EtcdPut(key, b"3", lease_id)]
        commands += random.choices(puts, (1, 1, 3))
    commands.append(Acquire(lock, (b"a",), lease_id=lease_id))
    kept = random.choice([b"0", KEYS[0]])
    operations = [EtcdPut(kept, b"4", random.randrange(7)), EtcdRange(b"a", b"z")]
    operations += [
        EtcdDelete(
            random.choice(KEYS[1:]), random.choice([b"", b"\0", *KEYS]), random.random() < 0.2
        )
        for _ in range(4)
    ]
    txn = EtcdTxn((), tuple(random.sample(operations, random.randint(2, 5))))
    ends = [txn, txn, EtcdDelete(b"b", b"\0"), LeaseRevoke(lease_id), Release(lock, end_lease=True)]
    return commands, random.sample(ends, random.randrange(3))


@pytest.mark.parametrize("kind", [EtcdCampaign, AccessCampaign])
def test_no_query_sees_half_of_a_large_command_and_the_result_is_the_models(
    monkeypatch, paused, kind
):
    for seed in range(SEEDS):
        limits = replace(SMALL_LIMITS, touched_entries=1 + seed % 2, keys_per_lease=2)
        monkeypatch.setattr("tests.support.core.traffic.SMALL_LIMITS", limits)
        campaign = kind(seed)
        campaign.pair.apply([*knowing(NEWEST_VERSION), Upgrade(NEWEST_VERSION)])
        for _ in range(15):
            filling, ends = large_commands(campaign.random)
            campaign.pair.apply(filling + ends, passed_ms=campaign.random.choice([1, 1_200]))
            campaign.pair.check()
            campaign.run(10)
    assert paused.keys() >= {Cause.REQUEST, Cause.REVOKED, Cause.EXPIRED}
