"""Damaged files, crashes and failing disks give a right earlier state, or a refusal."""

import zlib
from contextlib import suppress
from itertools import count

import pytest

from kvraft.archive.bases import prune
from kvraft.archive.check import check
from kvraft.archive.log_file import MAGIC
from kvraft.archive.replay import newest_state, state_at_time
from kvraft.archive.timeline import Timeline
from kvraft.core.format.commands import Put
from kvraft.storage.errors import DiskFailed, DiskFull, StorageError
from kvraft.storage.record import write_new
from kvraft_sim.runtime.disk import Crash, Loss
from kvraft_sim.runtime.randomness import RandomStream
from tests.harness.tiers import cases_in
from tests.support.core.archives import Archived, contents

pytestmark = pytest.mark.tier("slow")


def two_bases_and_three_logs():
    archived = Archived()
    archived.take_base()
    for number in range(7):
        archived.commit(Put(b"k", b"%d" % number))
        archived.poll(end_file=number in (1, 4))
        if number == 2:
            archived.take_base()
    return archived


def damaged_copies(archived, path, step):
    """Yield each timeline with one damage, and whether that is a flipped bit."""
    for offset in range(0, archived.disk.size(path), step):
        for is_flip in (False, True):
            disk = archived.disk.clone()
            if is_flip:
                disk.flip_bit(path, offset, offset % 8)
            else:
                disk.truncate(path, offset)
            yield disk, is_flip


@pytest.mark.parametrize("number", range(5))
@pytest.mark.parametrize("step", [97, *cases_in("release", [1])])
def test_every_truncation_and_flipped_bit(number, step):
    archived = two_bases_and_three_logs()
    assert len(archived.paths()) == 5
    for disk, is_flip in damaged_copies(archived, archived.paths()[number], step):
        warnings = []
        timeline = Timeline(disk, archived.timeline.path, warnings.append)
        with suppress(StorageError):
            newest = newest_state(timeline)
            assert contents(newest.machine) == archived.state_at(newest.unix_ms)
            assert not is_flip or newest.unix_ms == archived.now_ms
        for moment in (archived.now_ms - 5_500, archived.now_ms - 1_500):
            with suppress(StorageError):
                assert contents(state_at_time(timeline, moment).machine) == archived.state_at(
                    moment
                )
        warnings.clear()
        for period in check(timeline).periods:
            for moment in (period.first_unix_ms, period.last_unix_ms):
                assert contents(state_at_time(timeline, moment).machine) == archived.state_at(
                    moment
                )
        assert warnings or not is_flip


def test_a_damaged_base_is_named_and_replaced_by_an_earlier_one():
    archived = two_bases_and_three_logs()
    path = archived.timeline.bases()[-1].path
    archived.disk.flip_bit(path, 300, 1)

    assert contents(newest_state(archived.timeline).machine) == contents(archived.machine)
    assert [path in each for each in archived.warnings] == [True]
    assert prune(archived.timeline, archived.now_ms) == 0
    archived.restart()
    assert archived.bases.is_due()


def test_an_incomplete_last_batch_is_named():
    archived = two_bases_and_three_logs()
    path = archived.paths()[-1]
    archived.disk.truncate(path, archived.disk.size(path) - 1)

    restored = newest_state(archived.timeline)
    assert (restored.unix_ms, restored.cut_off) == (archived.now_ms - 1_000, path)


def test_a_restarted_archiver_fetches_damaged_entries_again():
    archived = two_bases_and_three_logs()
    path = archived.paths()[-1]
    archived.disk.flip_bit(path, archived.disk.size(path) - 1, 0)
    damaged = archived.disk.read(path)

    archived.restart()
    archived.poll()

    assert newest_state(archived.timeline).unix_ms == archived.now_ms
    assert (archived.disk.read(path), archived.bases.is_due()) == (damaged, False)


def test_a_newer_format_is_refused_and_not_taken_for_damage():
    archived = two_bases_and_three_logs()
    prefix = MAGIC + b"\x02"
    write_new(archived.disk, archived.paths()[-1], prefix + zlib.crc32(prefix).to_bytes(4))

    for attempt in (archived.restart, lambda: newest_state(archived.timeline)):
        with pytest.raises(StorageError, match="format version 2"):
            attempt()


def work(archived, stored):
    for number in range(4):
        archived.commit(Put(b"k", b"%d" % number))
        archived.poll(end_file=number == 0)
        stored.append(archived.now_ms)
        if number == 1:
            archived.take_base()
            prune(archived.timeline, archived.now_ms)


@pytest.mark.parametrize("loss", Loss, ids=lambda loss: loss.name)
@pytest.mark.parametrize("is_error", [False, True])
def test_a_power_loss_or_an_error_at_every_step_loses_nothing_that_was_stored(loss, is_error):
    for step in count(1):
        archived = Archived()
        archived.take_base()
        disk, stored = archived.disk, [archived.now_ms]

        def fail(at, wanted=disk.steps + step):
            if at.number == wanted:
                raise DiskFailed(at.path, at.operation, "EIO") if is_error else Crash(9)

        disk.on_step = fail
        with suppress(Crash, DiskFailed):
            work(archived, stored)
            break
        if is_error:  # the archiver goes on, although the page cache may hide a lost write
            stored.append(archived.write(Put(b"k", b"after the error")))
        disk.power_loss(RandomStream(step, "loss"), loss)
        archived.recorder = None

        machine = state_at_time(archived.timeline, stored[-1]).machine
        assert contents(machine) == archived.state_at(stored[-1])
        archived.restart()
        archived.write(Put(b"k", b"last"))
        assert newest_state(archived.timeline).unix_ms == archived.now_ms
        assert not archived.bases.is_due()
    assert step > 15


def test_a_full_disk_collects_no_files_and_the_archive_continues_afterwards():
    archived = two_bases_and_three_logs()
    stored_ms, logs = archived.now_ms, archived.timeline.logs()
    archived.disk.fill(left=20)

    for number in range(3):
        with pytest.raises(DiskFull):
            archived.write(Put(b"k", b"full %d" % number))
    with pytest.raises(StorageError, match="--keep"):
        archived.bases.require_room()
    assert (archived.timeline.logs(), archived.bases.restorable_ms) == (logs, stored_ms)
    assert newest_state(archived.timeline).unix_ms == stored_ms

    archived.disk.fill(left=1 << 30)
    archived.poll()
    assert contents(newest_state(archived.timeline).machine) == {b"k": b"full 2"}
    assert (len(check(archived.timeline).periods), archived.warnings) == (1, [])


def test_deleted_files_do_not_count_as_archived():
    archived = two_bases_and_three_logs()
    for path in archived.paths():
        archived.disk.remove(path)

    with pytest.raises(StorageError, match="deleted"):
        archived.write(Put(b"k", b"lost"))
    archived.poll()
    assert (archived.bases.restorable_ms, archived.bases.is_due()) == (0, True)
    archived.take_base()
    assert contents(newest_state(archived.timeline).machine) == {b"k": b"lost"}


def test_a_restart_after_idle_files_still_asks_for_the_last_entry_to_be_compared():
    archived = Archived()
    archived.write(Put(b"k", b"1"))
    request = archived.recorder.request()
    assert request.HasField("after_checksum")

    for _ in range(3):
        archived.restart()
        assert archived.recorder.request() == request
        archived.now_ms += 1_000
        archived.poll()
