"""When bases are due, and which files are deleted."""

import pytest

from kvraft.archive import bases
from kvraft.archive.bases import BASE_MS, prune
from kvraft.archive.replay import newest_state, state_at_time
from kvraft.core.format.commands import Put
from kvraft.storage.disk import TEMPORARY
from kvraft.storage.errors import StorageError
from tests.support.core.archives import WEEK_MS, Archived, contents


def test_a_base_is_due_after_a_day_with_writes():
    archived = Archived()
    assert (archived.bases.is_due(), archived.bases.restorable_ms) == (True, 0)
    archived.take_base()
    archived.now_ms += 2 * BASE_MS
    archived.poll()
    assert (archived.bases.is_due(), archived.bases.restorable_ms) == (False, archived.now_ms)
    archived.write(Put(b"a", b"1"))
    assert archived.bases.is_due()


def test_a_base_is_due_after_twice_its_size_in_log_also_across_a_restart(monkeypatch):
    monkeypatch.setattr(bases, "LOG_BYTES", 1)
    archived = Archived()
    archived.write(Put(b"a", bytes(50_000)))
    archived.take_base()
    archived.write(Put(b"a", bytes(60_000)))
    archived.restart()
    assert not archived.bases.is_due()
    archived.write(Put(b"a", bytes(60_000)))
    assert archived.bases.is_due()


def test_pruning_keeps_every_time_of_the_period_and_the_last_state():
    archived = Archived()
    timeline, times = archived.timeline, []
    for number in range(9):
        if number % 3 == 0:
            archived.take_base()
        times.append(archived.write(Put(b"k", b"%d" % number), after_ms=3_600_000))

    assert prune(timeline, times[1]) == 0
    assert prune(timeline, times[4]) > 0
    for moment in times[2:]:
        assert contents(state_at_time(timeline, moment).machine) == archived.state_at(moment)
    with pytest.raises(StorageError, match="before the archive's first base"):
        state_at_time(timeline, times[1])

    prune(timeline, archived.now_ms + 100 * WEEK_MS)
    assert len(timeline.bases()) == 1
    assert contents(newest_state(timeline).machine) == {b"k": b"8"}


def test_an_idle_cluster_collects_no_files():
    archived = Archived()
    base = archived.take_base()
    for _ in range(10):
        archived.now_ms += BASE_MS
        archived.poll()
        prune(archived.timeline, archived.now_ms - WEEK_MS)

    assert len(archived.paths()) == 2
    assert state_at_time(archived.timeline, base.unix_ms + 1).machine.store.index == base.log_index


def test_pruning_deletes_the_rest_of_an_interrupted_removal():
    archived = Archived()
    old = archived.take_base()
    archived.write(Put(b"k", b"1"))
    archived.take_base()
    kept = [path for path in archived.paths() if path != old.path]
    archived.disk.rename(old.path, old.path + TEMPORARY)  # the first step for a large file

    prune(archived.timeline, archived.now_ms)

    assert archived.paths() == kept
