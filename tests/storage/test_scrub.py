"""The scrubber on real files: it finds every damaged byte, and nothing where all is whole."""

import errno
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft import platforms
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import UnreadableFile, WrongDirectory
from kvraft.storage.node_metadata import NodeMetadata
from kvraft.storage.scrub import STEP_BYTES, Damage, Part, Progress, Scrubber
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog

SMALL_FILES = ["identity", "standing", "committed", "terms", "cluster", "snapshots/CURRENT"]


@pytest.fixture
def node(tmp_path):
    path = tmp_path / "data"
    directory = DataDirectory.open(OsDisk(), str(path), "n1", rejoin=False, new_disk_id=77)
    directory.save_name("shop")
    directory.facts.save(NodeMetadata(members={"n1": 77}))
    directory.facts.save_term_starts([(1, 0, 0)])
    directory.facts.remember((5, 1, 1))
    wal = WriteAheadLog.open(OsDisk(), directory.wal_path, disk_id=77)
    store = SnapshotStore.open(OsDisk(), directory.snapshot_path)
    scrubber = Scrubber(directory, wal, store)
    found = SimpleNamespace(path=path, wal=wal, store=store, scrubber=scrubber)
    take_snapshot(found, b"state")
    yield found
    wal.close()
    directory.close()


def take_snapshot(node, state):
    writer = node.store.create(len(state), 1, b"")
    writer.write(state)
    return Path(writer.commit().path)


def write(node, *payloads):
    for payload in payloads:
        node.wal.append(7, 1, payload)
    node.wal.write(node.wal.take())


def one_pass(node):
    found = node.scrubber.step(restart=True)
    while found is Progress.GOES_ON:
        found = node.scrubber.step(restart=False)
    return found


def flip(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def test_whole_files_pass_with_marks_large_records_and_what_is_being_written(node):
    take_snapshot(node, bytes(3 * STEP_BYTES))
    write(node, *[b"small"] * 5_000, bytes(3 * STEP_BYTES), b"")
    node.wal.mark()
    node.wal.begin_segment()
    write(node, b"last")
    with max(node.path.glob("wal/*")).open("r+b") as segment:
        segment.seek(len(segment.read().rstrip(b"\0")))
        segment.write(b"\0\0\0\x40half a record")

    assert one_pass(node) is Progress.ALL_WHOLE


@pytest.mark.tier("slow")
def test_every_byte_of_log_and_snapshot_is_checked(node):
    write(node, b"one")
    node.wal.mark()
    write(node, b"two")
    node.wal.mark()
    node.wal.begin_segment()
    write(node, b"the last batch, which has no mark")
    files = {Part.LOG: "wal/*", Part.SNAPSHOT: "snapshots/*.snapshot"}

    for part, pattern in files.items():
        for path in node.path.glob(pattern):
            content = path.read_bytes()
            for offset in range(len(content.rstrip(b"\0") if part is Part.LOG else content)):
                flip(path, offset)
                found = one_pass(node)
                assert isinstance(found, Damage), (path, offset)
                assert (found.part, found.error.file) == (part, str(path))
                flip(path, offset)
    assert one_pass(node) is Progress.ALL_WHOLE


@pytest.mark.parametrize("harm", [os.unlink, lambda path: os.truncate(path, 70)])
@pytest.mark.parametrize("pattern", ["wal/*1.log", "snapshots/*.snapshot"])
def test_a_file_that_is_gone_or_cut_short_is_damage(node, pattern, harm):
    write(node, b"one", b"two")
    (path,) = node.path.glob(pattern)

    harm(path)

    assert str(path) in one_pass(node).error.fact


def test_a_step_reads_little(node):
    take_snapshot(node, bytes(20 * STEP_BYTES))
    write(node, *[bytes(1_000)] * (20 * STEP_BYTES // 1_000))

    steps = iter(lambda: node.scrubber.step(restart=False), Progress.ALL_WHOLE)

    assert 40 <= len([*steps]) <= 44


def test_files_that_are_replaced_during_a_pass_are_no_damage(node):
    take_snapshot(node, bytes(3 * STEP_BYTES))
    write(node, *[bytes(STEP_BYTES)] * 3)
    node.scrubber.step(restart=True)
    take_snapshot(node, b"newer")
    assert node.scrubber.step(restart=False) is Progress.GOES_ON
    first = node.wal.begin_segment()
    write(node, b"new")
    assert node.wal.drop_before(first) == 1

    assert node.scrubber.step(restart=False) is Progress.ALL_WHOLE


def test_small_files_are_all_written_again_from_memory(node):
    before = {name: (node.path / name).read_bytes() for name in SMALL_FILES}
    for name in SMALL_FILES:
        flip(node.path / name, 28)
    (node.path / "standing").unlink()

    found = one_pass(node)

    assert found.part is Part.SMALL_FILE
    assert [name for name in SMALL_FILES if f"data/{name}" in found.error.fact] == SMALL_FILES
    assert {name: (node.path / name).read_bytes() for name in SMALL_FILES} == before
    assert one_pass(node) is Progress.ALL_WHOLE


def test_nothing_is_written_where_a_volume_was_unmounted(node):
    node.path.rename(node.path.with_name("elsewhere"))
    node.path.mkdir()

    with pytest.raises(WrongDirectory):
        one_pass(node)

    assert not [*node.path.iterdir()]


def test_nothing_is_written_over_the_data_of_another_node(node, tmp_path):
    DataDirectory.open(OsDisk(), str(tmp_path / "n2"), "n2", rejoin=False, new_disk_id=5).close()
    shutil.copy(tmp_path / "n2/identity", node.path)

    with pytest.raises(WrongDirectory, match="was replaced by another data directory"):
        one_pass(node)

    assert (node.path / "identity").read_bytes() == (tmp_path / "n2/identity").read_bytes()


def failing_with(number):
    def read(*_):
        raise OSError(number, os.strerror(number))

    return read


@pytest.mark.parametrize("has_direct_reads", [True, False])
def test_uncached_reads_take_any_offset_and_size(tmp_path, monkeypatch, has_direct_reads):
    content = bytes(range(251)) * 50
    (tmp_path / "file").write_bytes(content)
    if not has_direct_reads:
        monkeypatch.setattr(os, "preadv", failing_with(errno.EINVAL))

    for offset, size in (0, 1), (4_095, 2), (5_000, 9_000), (len(content), 5), (20_000, 5):
        got = OsDisk().read_uncached(str(tmp_path / "file"), offset, size)
        assert got == content[offset : offset + size]


def test_an_error_of_the_device_is_damage(monkeypatch):
    monkeypatch.setattr(platforms, "read_direct", failing_with(errno.EIO))

    with pytest.raises(UnreadableFile, match=r"file is damaged at offset 9: .*Input/output error"):
        OsDisk().read_uncached("file", 9, 1)
