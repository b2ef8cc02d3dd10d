"""The measurement of disk space, and the cleanup after a snapshot that does not fit."""

import pytest

from kvraft.storage.directory import DataDirectory
from kvraft.storage.errors import DiskFull
from kvraft.storage.gauge import DiskGauge
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog
from kvraft_sim.runtime.disk import SimulatedDisk


class Files:
    def __init__(self):
        self.disk = disk = SimulatedDisk(1 << 30)
        self.directory = DataDirectory.open(disk, "n1", "n1", rejoin=False, new_disk_id=1)
        self.wal = WriteAheadLog.open(disk, self.directory.wal_path, segment_bytes=2_000)
        self.store = SnapshotStore.open(disk, self.directory.snapshot_path)
        self.gauge = DiskGauge(self.directory, self.wal, self.store)


@pytest.fixture
def files():
    return Files()


def test_own_writes_count_before_the_next_measurement(files):
    for _ in range(5):
        files.wal.append(1, 1, bytes(900))
    files.store.create(2, 1, b"").write(bytes(200_000))
    predicted = files.gauge.usage()
    files.wal.write(files.wal.take())
    files.gauge.measure()

    (free, used, unfinished), padding = predicted, 1_000  # only a measurement sees the padding
    assert files.gauge.usage() == (free - padding, used + padding, unfinished)
    assert free - padding == files.disk.free_bytes("n1")
    assert predicted.file_bytes > predicted.unfinished_bytes > 0


def test_a_snapshot_that_fills_the_disk_is_deleted(files):
    files.disk.fill(left=100_000)
    with pytest.raises(DiskFull):
        files.store.create(2, 1, b"").write(bytes(200_000))
    files.gauge.measure()

    assert files.gauge.usage() == (100_000, 0, 0)


def test_the_reserve_file_is_released_on_a_full_disk_and_restored_later(files):
    files.directory.ensure_ballast(1_000)
    files.disk.fill(left=0)
    files.gauge.measure()
    assert files.gauge.usage().free_bytes == 1_000

    files.disk.fill(left=1 << 30)
    files.gauge.measure()
    assert files.disk.exists(files.directory.ballast_path)


def test_a_reserve_file_that_did_not_fit_at_startup_is_created_later(files):
    files.disk.fill(left=1 << 20)
    assert not files.directory.ensure_ballast()
    gauge = DiskGauge(files.directory, files.wal, files.store)

    files.disk.fill(left=1 << 30)
    gauge.measure()
    assert files.disk.exists(files.directory.ballast_path)
