"""A backup uses no disk, and its view holds a bounded amount of memory."""

import pytest

from kvraft.core.format.commands import Entry, Put, Reason, encode_entry
from kvraft.replica.backup_views import BackupAbortedError
from kvraft.replica.limits import BACKUP_MEMORY_SHARE, ReplicaLimits

VALUE = bytes(10_000)


def write(rig, count):
    puts = tuple(Put(b"%03d" % number, VALUE) for number in range(count))
    rig.replica.apply(rig.replica.machine.index + 1, encode_entry(Entry(None, puts)))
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
