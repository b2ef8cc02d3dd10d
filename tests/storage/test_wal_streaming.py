"""Recovery reads the log in pieces."""

import tracemalloc
from contextlib import closing

import pytest

from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.pickles import wrap
from kvraft.storage import recovery, segment
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import DamagedLog
from kvraft.storage.wal import WriteAheadLog

PAYLOADS = [b"x" * size for size in range(0, 120, 7)]


def opened(folder):
    return WriteAheadLog.open(OsDisk(), str(folder))


@pytest.fixture
def file(tmp_path):
    """Return a segment with one batch, and the marker of its fsync."""
    with closing(opened(tmp_path)) as log:
        for payload in PAYLOADS:
            log.append(7, 1, payload)
        log.write(log.take())
    return next(tmp_path.iterdir())


def damage(file):
    file.write_bytes(file.read_bytes().replace(b"x" * 7, b"y" * 7, 1))


def test_records_may_cross_the_end_of_a_piece(file, monkeypatch):
    for size in range(30, 130, 3):
        monkeypatch.setattr(segment, "READ_BYTES", size)
        assert [record.payload for record in opened(file.parent).recovered] == PAYLOADS


@pytest.mark.tier("slow")
def test_the_proof_of_damage_may_cross_the_end_of_a_piece(file, monkeypatch):
    damage(file)
    for size in range(1, 60):
        monkeypatch.setattr(recovery, "READ_BYTES", size)
        with pytest.raises(DamagedLog):
            opened(file.parent)


def test_damage_after_the_verification_does_not_shorten_the_log(file):
    log = opened(file.parent)
    damage(file)

    with pytest.raises(DamagedLog):
        list(log.recovered)


def test_memory_does_not_grow_with_the_size_of_the_commands(tmp_path):
    payload, indexes = bytes(100_000), range(2, 162)
    with closing(opened(tmp_path)) as log:
        journal = Journal(log)
        for index in indexes:
            journal.add(wrap(payload), index, 1)
        log.write(log.take())

    tracemalloc.start()
    try:
        journal = Journal(opened(tmp_path))
        assert all(journal.payload(index, None) == payload for index in indexes)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < len(payload) * len(indexes) / 4
