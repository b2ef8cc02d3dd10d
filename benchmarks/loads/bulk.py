"""Builds a large backup file directly, because writing millions of keys to a cluster is too slow.

The module runs as a child process, so that its gigabytes of heap do not stay in the measuring
process, and so that a release gets a backup in its own format.
"""

import sys
from pathlib import Path

from benchmarks.loads.keys import VALUE, key
from kvraft.core.format.commands import Entry, Put
from kvraft.core.machine import StateMachine
from kvraft.storage.disk import OsDisk
from kvraft.storage.snapshots import SnapshotStore

BATCH = 1000


def _write(directory: Path, keys: int) -> str:
    machine = StateMachine()
    firsts = range(0, keys, BATCH)
    for index, first in enumerate(firsts, 1):
        numbers = range(first, min(first + BATCH, keys))
        puts = tuple(Put(key(number).encode(), bytes(bytearray(VALUE))) for number in numbers)
        machine.apply(index, Entry(None, puts))
    store = SnapshotStore.open(OsDisk(), str(directory / "bulk"))
    writer = store.create(len(firsts), 1, b"")
    frozen = machine.freeze()
    for block in frozen.blocks():
        writer.write(block)
    return writer.commit().path


if __name__ == "__main__":
    print(_write(Path(sys.argv[1]), int(sys.argv[2])))
