"""The newest segment of the log is preallocated with zeros."""

import pytest

from kvraft.storage.errors import DamagedLog
from kvraft.storage.segment import segment_path
from kvraft.storage.wal import SMALL_BATCH_BYTES, WriteAheadLog
from kvraft_sim.runtime.disk import SECTOR_BYTES, Loss, SimulatedDisk
from kvraft_sim.runtime.randomness import RandomStream

FIRST = segment_path("wal", 1)


@pytest.fixture
def disk():
    return SimulatedDisk()


@pytest.fixture
def log(disk):
    return WriteAheadLog.open(disk, "wal")


def write(log, size=300):
    log.append(7, 1, b"x" * size)
    return log.write(log.take())


@pytest.mark.parametrize("event", ["nothing", "restart", "new segment"])
def test_few_small_writes_change_the_size_of_the_file(disk, log, event):
    write(log)
    if event == "restart":
        log = WriteAheadLog.open(disk, "wal")
    path = segment_path("wal", log.begin_segment()) if event == "new segment" else FIRST
    sizes = set()
    for _ in range(500):
        write(log)
        log.mark()
        sizes.add(disk.size(path))

    assert len(sizes) == 3


def test_a_large_batch_adds_no_padding(disk, log):
    write(log, SMALL_BATCH_BYTES)

    assert disk.size(FIRST) == log.bytes_written


def test_padding_that_does_not_fit_takes_no_space_and_fails_no_write(disk, log):
    disk.fill(left=10_000)
    for _ in range(30):
        durable = write(log)
        assert disk.free_bytes("wal") == 10_000 - log.bytes_written
    disk.power_loss(RandomStream(0, "test"), Loss.EVERYTHING)

    assert WriteAheadLog.open(disk, "wal").sequence == durable


def test_synced_sectors_that_read_as_padding_are_damage(disk, log):
    for _ in range(10):
        write(log)
    log.mark()

    for offset in range(0, log.bytes_written - SECTOR_BYTES, SECTOR_BYTES):
        damaged = disk.clone()
        damaged.rewrite(FIRST, offset, bytes(SECTOR_BYTES))
        with pytest.raises(DamagedLog, match="not a torn write"):
            WriteAheadLog.open(damaged, "wal")
