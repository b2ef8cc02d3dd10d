"""Records of the log can be read again while it is in use."""

import pytest

from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import DamagedLog
from kvraft.storage.record import Record
from kvraft.storage.segment import STEP_BYTES
from kvraft.storage.wal import WriteAheadLog

SEGMENT_BYTES = 4 * STEP_BYTES


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "wal")


def opened(path):
    log = WriteAheadLog.open(OsDisk(), path, segment_bytes=SEGMENT_BYTES, disk_id=7)
    log.preamble = lambda: [(1, 1, b"preamble")]
    return log


def write(log, sizes):
    """Write records of some sizes in one batch; return them."""
    records = []
    for size in sizes:
        payload = bytes([size % 251]) * size
        records.append(Record(log.append(7, 1, payload), 7, 1, payload))
    log.write(log.take())
    return records


def filled(log):
    """Write several segments in batches of all sizes, with marks between them."""
    records = []
    for number in range(40):
        records += write(log, range(number, 3_000, 211))
        if number % 3 == 0:
            log.mark()
    records += write(log, [10, 3 * STEP_BYTES, 20, *[5_000] * 60])
    assert len(log.segments()) > 3
    return records


def check(log, records):
    for record in records:
        found = log.read(record.sequence)
        assert found[0] == record
        assert sum(len(each.payload) for each in found[1:]) < 2 * STEP_BYTES + 3_000
        assert [each.sequence for each in found] == [record.sequence + i for i in range(len(found))]


@pytest.mark.tier("slow")
def test_every_record_is_found_as_it_was_written(path):
    log = opened(path)
    check(log, filled(log))


@pytest.mark.tier("slow")
def test_every_record_is_found_after_a_restart(path):
    log = opened(path)
    records = filled(log)
    log.close()

    again = opened(path)

    check(again, records + filled(again))


def test_dropped_segments_are_forgotten_and_the_others_are_not(path):
    log = opened(path)
    records = filled(log)
    third = log.segments()[2]

    assert log.drop_before(third) == 2

    check(log, [record for record in records if record.sequence >= third])


def test_a_record_is_found_while_another_thread_drops_segments(path):
    log = opened(path)
    records = filled(log)

    class Meanwhile(int):
        """Is compared while the other thread works."""

        def __lt__(self, other):
            log.drop_before(log.segments()[-2])
            return int(self) < other

    assert log.read(Meanwhile(records[-1].sequence))[0] == records[-1]
    assert len(log.segments()) == 2


def test_a_record_that_has_rotted_is_refused_by_name(path):
    log = opened(path)
    records = write(log, range(100, 120))
    file = f"{path}/{1:020d}.log"
    data = bytearray(OsDisk().read(file))
    data[data.index(records[3].payload)] ^= 1
    OsDisk().rewrite(file, 0, bytes(data))

    assert log.read(records[2].sequence) == [records[2]]
    with pytest.raises(DamagedLog, match=f"{file} .* log record {records[3].sequence}"):
        log.read(records[3].sequence)
