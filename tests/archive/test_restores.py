"""Restoring a time or a revision, and the refusals."""

import pytest

from kvraft.archive.check import Period, check
from kvraft.archive.replay import newest_state, state_at_revision, state_at_time
from kvraft.archive.timeline import only_timeline
from kvraft.core.format.commands import Delete, Put, RaiseRevision
from kvraft.formats.printable import time_text
from kvraft.storage.errors import DamagedFile, StorageError
from tests.support.core.archives import START_MS, Archived, contents
from tests.support.core.states import alter, bootstrapped, encoding


@pytest.fixture
def archived():
    archived = Archived()
    archived.take_base()
    return archived


def refusal(function, *arguments):
    with pytest.raises(StorageError) as caught:
        function(*arguments)
    return str(caught.value)


def make_gap(archived):
    """Lose an entry, and return the last time before the gap."""
    before_ms = archived.now_ms
    archived.commit(Put(b"missed", b"1"))
    archived.entries.clear()
    archived.poll()
    return before_ms


def test_each_time_has_the_writes_up_to_it(archived):
    for number in range(6):
        archived.write(Put(b"k%d" % number, b"v"), Delete(b"k%d" % (number - 2)))
        if number == 3:
            archived.take_base()
            archived.restart()

    for unix_ms in range(START_MS, archived.now_ms + 1, 500):
        for moment in {unix_ms, max(unix_ms - 1, START_MS)}:
            restored = state_at_time(archived.timeline, moment)
            assert (contents(restored.machine), restored.unix_ms) == (
                archived.state_at(moment),
                moment,
            )
    assert encoding(newest_state(archived.timeline).machine) == encoding(archived.machine)
    assert archived.warnings == []


def test_an_idle_cluster_extends_the_archive(archived):
    archived.write(Put(b"a", b"1"))
    for _ in range(3):
        archived.now_ms += 3_600_000
        archived.poll()

    assert newest_state(archived.timeline).unix_ms == archived.now_ms
    assert contents(state_at_time(archived.timeline, archived.now_ms - 1).machine) == {b"a": b"1"}


def test_a_revision_can_lie_within_an_entry(archived):
    first = archived.store.revision
    archived.write(*(Put(b"k", b"%d" % number) for number in (1, 2, 3)))

    for count in range(4):
        machine = state_at_revision(archived.timeline, first + count).machine
        assert machine.store.revision == first + count
        assert contents(machine) == ({b"k": b"%d" % count} if count else {})


def test_a_skipped_revision_has_the_state_before_it(archived):
    archived.write(Put(b"a", b"1"), RaiseRevision(1_000), Put(b"a", b"2"))

    assert contents(state_at_revision(archived.timeline, 500).machine) == {b"a": b"1"}


def test_a_revision_among_the_expiries_of_an_entry_is_refused(archived):
    archived.write(Put(b"a", b"1", ttl_ms=1_000), Put(b"b", b"1", ttl_ms=2_000))
    before = archived.store.revision
    archived.write(after_ms=5_000)
    assert archived.store.revision == before + 2

    told = refusal(state_at_revision, archived.timeline, before + 1)
    assert f"rev:{before} and rev:{before + 2}" in told


def test_a_moment_outside_the_archive_is_refused_with_the_nearest_time(archived):
    archived.write(Put(b"a", b"1"))
    end_ms = archived.write(Put(b"a", b"2"))
    timeline = archived.timeline

    assert time_text(START_MS) in refusal(state_at_time, timeline, START_MS - 1)
    assert time_text(end_ms) in refusal(state_at_time, timeline, end_ms + 1)
    assert time_text(end_ms) in refusal(state_at_revision, timeline, archived.store.revision + 1)


def test_a_gap_is_recorded_and_refused_with_the_times_around_it(archived):
    archived.write(Put(b"a", b"1"))
    before_ms, timeline = make_gap(archived), archived.timeline
    assert (archived.bases.is_due(), archived.bases.restorable_ms) == (True, 0)
    assert f"--at {time_text(before_ms)}" in refusal(newest_state, timeline)

    after_ms = archived.take_base().unix_ms
    end_ms = archived.write(Put(b"a", b"2"))
    archived.restart()

    told = refusal(state_at_time, timeline, before_ms + 1)
    assert ("gap" in told, f"{time_text(before_ms)} and {time_text(after_ms)}" in told) == (
        True,
        True,
    )
    for moment in (before_ms, after_ms, end_ms):
        assert contents(state_at_time(timeline, moment).machine) == archived.state_at(moment)
    found = check(timeline)
    assert found.periods == [Period(START_MS, 1, before_ms, 2), Period(after_ms, 3, end_ms, 4)]
    assert (len(found.gaps), archived.warnings) == (1, [])
    assert archived.recorder.request().gap_unix_ms == after_ms


def test_a_missing_file_is_damage_and_no_gap(archived):
    for number in range(3):
        archived.commit(Put(b"a", b"%d" % number))
        archived.poll(end_file=True)
    archived.disk.remove(archived.timeline.log_path(archived.timeline.logs()[1]))

    assert "missing" in refusal(newest_state, archived.timeline)
    assert (check(archived.timeline).gaps, len(archived.warnings)) == ([], 1)


def test_a_time_that_the_leaders_clocks_showed_twice_is_refused(archived):
    archived.write(Put(b"a", b"1"))
    archived.write(Put(b"a", b"2"), after_ms=60_000)
    late_ms = archived.write(Put(b"a", b"3"), after_ms=-50_000)
    archived.write(Put(b"a", b"4"), after_ms=100_000)

    assert "ambiguous" in refusal(state_at_time, archived.timeline, late_ms)
    assert contents(state_at_time(archived.timeline, late_ms - 1).machine) == {b"a": b"1"}


def test_a_backup_without_the_history_is_no_base(archived):
    archived.write(Put(b"a", b"1"))
    with pytest.raises(DamagedFile, match="without the history"):
        archived.take_base(has_history=False)


def test_the_check_compares_each_base_with_the_replay(archived):
    archived.write(Put(b"a", b"1"))
    archived.take_base()
    archived.write(Put(b"a", b"2"))
    assert (check(archived.timeline).compared_bases, archived.warnings) == (1, [])

    alter(archived.machine, cluster_name="unlogged")
    base = archived.take_base()
    assert check(archived.timeline).compared_bases == 1
    assert [base.path in each and "differs" in each for each in archived.warnings] == [True]


def test_a_replay_that_misses_the_nodes_revision_is_refused(archived):
    alter(archived.machine, revision=50)
    archived.write(Put(b"a", b"1"))

    assert "the cluster had revision 51" in refusal(newest_state, archived.timeline)


def test_one_of_several_timelines_must_be_named(archived):
    disk, path = archived.disk, archived.timeline.path
    assert only_timeline(disk, "/archive", print).path == path
    mistake = bootstrapped()
    alter(mistake, cluster_id=9)
    other = Archived(disk, machine=mistake)

    told = refusal(only_timeline, disk, "/archive", print)
    assert (path in told, other.timeline.path in told) == (True, True)
    assert only_timeline(disk, path, print).path == path
    assert "no intact base" in refusal(newest_state, other.timeline)
    assert "holds no archive" in refusal(only_timeline, disk, "/", print)
