"""The first leader of a restored cluster uses its clock, and waits while that is wrong."""

from dataclasses import replace
from functools import partial

import pytest

from kvraft.core.format.commands import BootstrapRestored, MemberDisk, Put, Reason
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.restored_counters import clock_count
from kvraft.core.format.versions import HELD, NEWEST_VERSION
from kvraft.core.snapshot import restored
from kvraft.problems import Code
from kvraft.replica.cluster.restores import clock_problem
from kvraft.replica.cluster.upgrades import is_held
from tests.support.core.states import MEMBERS, apply, install, upgraded

NOW_S, YEAR_S = 1_800_000_000, 365 * 86_400
ALL = (NEWEST_VERSION,) * 3


def lead(rig, backup, unix_s, versions=ALL):
    """Restore a backup. The members that `versions` leaves out are absent."""
    install(rig.replica, restored(backup))
    rig.runtime.unix_time = lambda: unix_s
    for name, version in zip(("n1", "n2", "n3"), versions, strict=False):
        rig.consensus.known[name] = replace(rig.consensus.hello(name), command_version=version)
    rig.lead()
    rig.tick(1.1)
    assert rig.submit(Put(b"k", b""))[0].reason is Reason.NO_QUORUM


def bootstrap(rig, backup, unix_s, versions=ALL):
    lead(rig, backup, unix_s, versions)
    rig.consensus.commit(1)
    assert rig.submit(Put(b"k", b"")) == []
    assert rig.replica.store.version == min(versions), "the first entry sets the version"
    return rig.replica.store


def warnings(rig):
    return [str(it) for it in rig.replica.problems() if it.code is Code.RESTORE_AWAITS_CLOCK]


@pytest.mark.parametrize(
    ("version", "members"),
    [(3, ALL), (9, ALL), (10, ALL), (9, ALL[:2]), (10, ALL[:2]), (9, (NEWEST_VERSION, 10, 10))],
)
def test_the_first_entry_sets_the_counters(make_rig, version, members):
    store = bootstrap(rig := make_rig(), upgraded(version), NOW_S, members)
    assert store.revision == store.next_token == clock_count(NOW_S * 1_000)
    assert warnings(rig) == []


def test_a_hold_in_the_backup_does_not_block_the_clock(make_rig):
    backup = upgraded(9)
    apply(backup, MemberDisk(replace(MEMBERS[0], command_version=10 | HELD)))
    assert is_held(backup.store.members)
    store = bootstrap(make_rig(), backup, NOW_S)
    assert store.next_token == clock_count(NOW_S * 1_000)


def restored_earlier():
    previous = restored(upgraded(10))
    apply(previous, BootstrapRestored(8, MEMBERS, ApplyLimits(), (NOW_S - 1) * 1_000))
    return previous


@pytest.mark.parametrize(
    ("backup", "unix_s"),
    [
        (partial(upgraded, 10), 0),
        (partial(upgraded, 9), NOW_S - 10 * YEAR_S),
        (partial(upgraded, 10), NOW_S + 50 * YEAR_S),
        (restored_earlier, NOW_S - 60),
    ],
)
def test_the_leader_waits_until_its_clock_is_set(make_rig, backup, unix_s):
    lead(rig := make_rig(), backup(), unix_s)
    rig.tick(1.1)
    (warning,) = warnings(rig)
    assert rig.runtime.events.count(warning) == 1

    rig.runtime.unix_time = lambda: NOW_S
    rig.tick(0.1)
    rig.consensus.commit(1)

    assert rig.replica.store.next_token == clock_count(NOW_S * 1_000)
    assert not warnings(rig)


@pytest.mark.parametrize("unix_s", [NOW_S - 10 * YEAR_S, NOW_S + 25 * YEAR_S])
def test_the_clock_must_be_plausible_with_and_without_the_offset(unix_s):
    store = restored(upgraded(10)).store
    assert "implausible" in str(clock_problem("n1", store, unix_s * 1_000, 10 * YEAR_S))
