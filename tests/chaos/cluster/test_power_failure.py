"""A power failure keeps what was synced, and the real disk code syncs before it returns."""

import os
from dataclasses import replace
from functools import partial
from unittest.mock import MagicMock

import pytest

from kvraft import platforms
from kvraft.storage.disk import OsDisk, OsFile
from kvraft.storage.record import replace_file
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.power_failure import SyncRecords
from kvraft_chaos.history.run_directory import Injection
from kvraft_chaos.nemesis.plan import Step, execute_plan
from kvraft_chaos.run.external_cluster import ExternalCluster
from tests.support.chaos.run_samples import NODES, PLAN


@pytest.fixture
def records(tmp_path, monkeypatch):
    made = SyncRecords(tmp_path / "records")
    monkeypatch.delattr(platforms.fcntl, "F_FULLFSYNC", raising=False)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, made.recording(lambda _descriptor: None), raising=False)
    return made


@pytest.fixture
def data(tmp_path, records):
    OsDisk().makedirs(str(tmp_path / "data"))
    return tmp_path / "data"


def assert_durable(records, directory):
    paths = [directory, *directory.rglob("*")]
    files = {path: path.read_bytes() for path in paths if path.is_file()}
    assert files
    assert None not in map(records.durable_bytes, paths)
    for path, content in files.items():
        data = content.rstrip(b"\0") if path.suffix == ".log" else content
        assert records.durable_bytes(path) == len(data)


def test_unsynced_bytes_and_unsynced_names_are_lost(records, data):
    disk = OsDisk()
    partly, empty = (disk.create(f"{data}/{name}.log") for name in ("partly", "empty"))
    disk.sync_dir(str(data))
    unnamed = disk.create(f"{data}/unnamed.log")
    for file in (partly, unnamed):
        file.write(b"synced")
        file.sync()
    for file in (partly, empty, unnamed):
        file.write(b"lost")
        file.close()

    assert records.discard_unsynced(data) == 18
    assert {it.stem: it.read_bytes() for it in data.iterdir()} == {
        "partly": b"synced" + bytes(4),
        "empty": bytes(4),
    }


def test_a_batch_in_preallocated_space_is_lost_without_its_fsync(records, data, monkeypatch):
    wal = WriteAheadLog.open(OsDisk(), str(data))
    for payload in (b"synced", b"lost"):
        wal.append(1, 1, payload)
        wal.write(wal.take())
        monkeypatch.setattr(OsFile, "sync", lambda _: None)

    records.discard_unsynced(data)

    assert [it.payload for it in WriteAheadLog.open(OsDisk(), str(data)).recovered] == [b"synced"]
    wal.close()


def test_a_write_during_an_fsync_is_not_durable(records, data):
    with (data / "1.log").open("wb", buffering=0) as file:
        OsDisk().sync_dir(str(data))
        records.recording(lambda _descriptor: file.write(b"late"))(file.fileno())

    assert records.durable_bytes(data / "1.log") == 0


def test_the_log_reports_a_batch_only_when_its_segments_are_durable(records, data):
    wal = WriteAheadLog.open(OsDisk(), f"{data}/wal", segment_bytes=1_000)
    for size in (1, 1, 1, 1, 7, 1):  # the large batch spans several segments
        for _ in range(size):
            wal.append(1, 1, b"x" * 250)
        assert wal.write(wal.take()) == wal.sequence
        assert_durable(records, data)
    assert len(wal.segments()) > 3
    wal.close()


def test_a_replaced_file_is_durable(records, data):
    for payload in (b"first", b"the second"):
        replace_file(OsDisk(), str(data), "metadata", kind=1, payload=payload)
        assert_durable(records, data)


def test_a_committed_snapshot_is_durable(records, data):
    writer = SnapshotStore.open(OsDisk(), f"{data}/snapshots").create(1, 1, b"")
    writer.write(b"state")
    writer.commit()

    assert_durable(records, data)


@pytest.mark.parametrize("kind", [ExternalCluster, ChaosCluster])
def test_nodes_without_records_are_only_killed_and_the_run_says_so(kind, tmp_path):
    (segment := tmp_path / "n1/wal/1.log").parent.mkdir(parents=True)
    segment.write_bytes(b"kept")
    cluster = MagicMock(names=NODES, nodes={"n1": MagicMock(directory=tmp_path / "n1")})
    cluster.discard_unsynced = partial(kind.discard_unsynced, cluster)
    cluster.missing_effect.return_value = None
    plan, marks = replace(PLAN, steps=(Step(0, 1, "kill-all"),)), []

    execute_plan(plan, cluster, marks.append, MagicMock(wait=lambda _s: False))

    assert [mark.type for mark in marks] == ["strike", "note", "heal"]
    assert (marks[0].value, cluster.kill.call_count) == (Injection.INJECTED, 3)
    assert segment.read_bytes() == b"kept"
