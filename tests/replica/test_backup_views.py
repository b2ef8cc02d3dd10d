"""A backup uses no disk, and all frozen views share one memory budget."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import Entry, HashMarker, Put, Reason
from kvraft.core.format.encoding import encode_entry
from kvraft.replica.backup_views import BackupAbortedError
from kvraft.replica.limits import BACKUP_MEMORY_SHARE, ReplicaLimits
from kvraft.replica.peer_messages import HashReport, decode
from tests.support.core.states import alter

VALUE = bytes(10_000)


def apply(rig, *commands):
    rig.replica.apply(rig.replica.store.index + 1, encode_entry(Entry(None, commands)))


def puts(count):
    return [Put(b"%03d" % number, VALUE) for number in range(count)]


def write(rig, count):
    apply(rig, *puts(count))
    rig.tick()


def test_a_backup_takes_no_snapshot(rig):
    view = rig.replica.open_backup()
    rig.tick()
    assert sum(view.sizes()) == sum(map(len, view.blocks()))
    assert rig.consensus.sinks == []


@pytest.mark.parametrize(
    ("held_bytes", "memory", "most_values"),
    [(160_000, 0, 15), (1, 0, 9), (160_000, 55_000 * BACKUP_MEMORY_SHARE, 5)],
    ids=["fixed limit", "half of the state", "little memory"],
)
def test_a_stalled_reader_loses_its_view_at_the_limit(make_rig, held_bytes, memory, most_values):
    rig = make_rig(limits=ReplicaLimits(backup_held_bytes=held_bytes))
    rig.bootstrap()
    write(rig, 20)
    rig.replica.resources.fit_watches(memory)
    slow = rig.replica.open_backup()
    blocks = slow.blocks()
    write(rig, most_values)
    assert next(blocks)

    later = rig.replica.open_backup()
    write(rig, 1)

    assert (slow.is_open, later.is_open) == (False, True)
    with pytest.raises(BackupAbortedError) as raised:
        next(blocks)
    assert raised.value.failure.reason is Reason.OVERLOAD


def hashed(rig):
    """Return whether each hash that has ended has a digest, by its nonce."""
    sent = [decode(each[1]) for each in rig.consensus.sent]
    return {each.nonce: bool(each.digest) for each in sent if isinstance(each, HashReport)}


def test_the_largest_hash_is_aborted_before_a_backup(rig):
    write(rig, 20)
    rig.replica.resources.fit_watches(55_000 * BACKUP_MEMORY_SHARE)
    backup = rig.replica.open_backup()
    apply(rig, HashMarker(1))
    apply(rig, *puts(2), HashMarker(2))
    assert hashed(rig) == {}

    apply(rig, *puts(2))

    assert hashed(rig) == {1: False}
    rig.tick()
    assert (hashed(rig), backup.is_open) == ({1: False, 2: True}, True)


@pytest.mark.parametrize(("changed", "is_kept"), [(15, True), (20, False)])
def test_a_snapshot_takes_the_allowance_only_beyond_its_reserve(make_rig, changed, is_kept):
    rig = make_rig(limits=ReplicaLimits(snapshot_log_bytes=1, snapshot_backlog_bytes=0))
    rig.bootstrap()
    machine = rig.replica.machine
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    rig.replica._snapshotter.abort()
    apply(rig, *puts(20))
    rig.replica.resources.fit_watches(55_000 * BACKUP_MEMORY_SHARE)
    rig.replica.take_snapshot(rig.deadline, lambda _: None)
    rig.tick()
    write(rig, changed)
    backup = rig.replica.open_backup()

    write(rig, 4)

    assert backup.is_open == is_kept
    assert rig.replica._snapshotter.held_bytes // len(VALUE) == changed
