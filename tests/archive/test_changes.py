"""The changes that `kvraft undo --archive` reads."""

from dataclasses import replace

import pytest

from kvraft.cli.data.undo_archive import archived_history
from kvraft.core.format.commands import Delete, Put
from kvraft.storage.errors import StorageError
from kvraft_client import History
from kvraft_client._wire.access_messages import time_from
from tests.support.core.archives import Archived
from tests.support.core.states import bootstrapped


def changes(archived, since):
    live = History((), False, archived.store.revision + 1, None, b"app/", b"app0")
    history = archived_history(archived.timeline, live, since)
    assert history.revision == archived.store.revision
    return [(it.revision, it.previous and it.previous.value) for it in reversed(history.events)]


def with_a_gap(history_bytes):
    """Each revision from 2 to 8 writes its number. The archiver misses 5 and 6."""
    archived = Archived(machine=bootstrapped(history_bytes=history_bytes))
    for number in range(2, 9):
        archived.commit(Put(b"app/k", b"%d" % number))
        if number == 5:
            archived.entries.clear()
        else:
            archived.poll()
        if number in (2, 6):
            archived.take_base()
    return archived


def test_changes_begin_at_a_time_and_omit_other_keys():
    archived = Archived()
    archived.take_base()
    archived.write(Put(b"app/k", b"old"))
    since_ms = archived.write(Delete(b"app/k"), Put(b"other", b"1"))
    archived.take_base()
    archived.write(Put(b"app/k", b"new"))

    assert changes(archived, time_from(since_ms)) == [(3, b"old"), (5, None)]
    assert changes(archived, time_from(since_ms + 1)) == [(5, None)]


def test_the_histories_of_bases_reach_back_and_bridge_a_gap():
    expected = [(2, None), *((number, b"%d" % (number - 1)) for number in range(3, 9))]

    assert changes(with_a_gap(1 << 20), 2) == expected


def test_a_gap_that_no_history_bridges_is_refused():
    archived = with_a_gap(1)

    assert changes(archived, 7) == [(7, b"6"), (8, b"7")]
    with pytest.raises(StorageError, match="--since rev:7"):
        changes(archived, 4)


@pytest.mark.parametrize("oldest_live", [3, 4, 5])
def test_the_live_history_supplies_the_changes_after_the_archives_end(oldest_live):
    archived, stale = Archived(), Archived()
    for each, last in ((archived, 6), (stale, 4)):
        each.take_base()
        for number in range(2, last + 1):
            each.write(Put(b"app/%d" % number, b"bad"))
    whole = archived_history(archived.timeline, History((), False, 7, None, b"app/", b"app0"), 2)
    kept = tuple(each for each in whole.events if each.revision >= oldest_live)
    live = replace(whole, events=kept, oldest_revision=oldest_live, complete=False)

    joined = archived_history(stale.timeline, live, 2)

    assert ([it.revision for it in joined.events], joined.revision) == ([6, 5, 4, 3, 2], 6)
