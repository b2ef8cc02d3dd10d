"""A restored cluster's numbers exceed those of all earlier clusters of its lineage."""

from copy import deepcopy

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Bootstrap,
    BootstrapRestored,
    LeaseGrant,
    Put,
    RaiseRevision,
    Release,
    Upgrade,
)
from kvraft.core.format.limits import REVISION_LEAP, ApplyLimits
from kvraft.core.format.restored_counters import EPOCH_UNIX_MS, PLAUSIBLE_COUNTS, clock_count
from kvraft.core.format.versions import FIRST_VERSION, RELEASES
from kvraft.core.snapshot import restored
from tests.support.core.pair import Pair
from tests.support.core.states import MEMBERS, encoding, knowing, loaded

NOW_MS = 1_800_000_000_000


def original(version=10):
    pair = Pair(ApplyLimits())
    if version > FIRST_VERSION:
        pair.apply([*knowing(version), Upgrade(version)])
    return pair


def backup(pair):
    return encoding(pair.machine), deepcopy(pair.model)


def restore(saved, unix_ms, cluster_id=8, passed_ms=None):
    pair = original()
    pair.machine, pair.model = restored(loaded(saved[0])), deepcopy(saved[1])
    pair.model.restore()
    pair.reload(1_000)
    fields = cluster_id, MEMBERS, ApplyLimits()
    command = BootstrapRestored(*fields, unix_ms) if unix_ms else Bootstrap(*fields)
    pair.apply([command], passed_ms=passed_ms)
    pair.reload(1_000)
    pair.check()
    return pair


def numbers(pair):
    """Return a new revision, fencing token, lock request ID and lease ID."""
    key = b"%d" % pair.model.revision
    grant, _ = pair.apply([Acquire(key, (b"lock",), ttl_ms=5_000), Release(key)])
    return pair.model.revision, grant.fences[0].token, grant.place, grant.lease_id


@pytest.mark.parametrize("version", RELEASES)
def test_the_numbers_increase_through_every_kind_of_restore(version):
    pair = original(version)
    older = backup(pair)
    issued = [numbers(pair)]
    backups = {"older": older, "newer": backup(pair)}
    for step, name in enumerate(["newer", "newer", "older", "own", "own", "older"]):
        pair = restore(backups[name], NOW_MS + step)
        assert pair.machine.store.version == max(version, 10)
        backups.setdefault("own", backup(pair))
        issued += [numbers(pair), numbers(pair)]
    for column in zip(*issued, strict=True):
        assert list(column) == sorted(set(column))


@pytest.mark.parametrize("version", [9, 10])
def test_without_a_clock_the_counters_leap_once(version):
    pair = restore(backup(original(version)), None)
    assert pair.machine.store.version == version
    assert [each // REVISION_LEAP for each in numbers(pair)] == [1, 1, 1, 1]


def test_a_raised_revision_leaps_while_the_tokens_follow_the_clock():
    pair = original()
    pair.apply([RaiseRevision(1 << 51)])
    store = restore(backup(pair), NOW_MS).machine.store
    assert (store.revision, store.next_token) == ((1 << 51) + REVISION_LEAP, clock_count(NOW_MS))


def test_lease_ids_differ_even_after_a_client_has_chosen_a_high_one():
    pair = original()
    pair.apply([LeaseGrant(5_000, 1 << 47)])
    assert len({numbers(restore(backup(pair), NOW_MS + it, it))[3] for it in (8, 9_000)}) == 2


@pytest.mark.parametrize("unix_ms", [None, NOW_MS])
def test_the_history_omits_expiries_from_before_the_bootstrap(unix_ms):
    """Their revisions belong to the original cluster."""
    pair = original()
    pair.apply([Put(b"hold", b"", ttl_ms=1_000)])
    store = restore(backup(pair), unix_ms, passed_ms=2_000).machine.store
    assert (len(store.keys), len(store.history)) == (0, 0)
    assert store.history.compacted_revision == store.revision > REVISION_LEAP


def test_a_second_bootstrap_changes_no_counter():
    pair = original(9)
    pair.apply([BootstrapRestored(9, MEMBERS, ApplyLimits(), NOW_MS)])
    assert (pair.machine.store.version, pair.machine.store.revision) == (9, 1)


def test_the_latest_plausible_clock_gives_15_digits():
    issued = numbers(restore(backup(original()), EPOCH_UNIX_MS + PLAUSIBLE_COUNTS[-1] // 1_000))
    assert len(str(max(issued))) == 15
    assert issued[3] < 1 << 48
