"""Every later release must open the archive that release 2.1 wrote. Never change its files.

The sample has three bases, a gap, a file that a crash cut off, and a transaction that reads a
revision from before the first base.
"""

import pytest

from kvraft.archive.check import Period, check
from kvraft.archive.replay import newest_state, state_at_revision, state_at_time
from kvraft.archive.timeline import only_timeline
from kvraft.storage.disk import OsDisk
from tests.harness.paths import ROOT
from tests.support.core.archives import START_MS, contents


def test_the_archive_of_release_2_1_is_restored():
    timeline = only_timeline(OsDisk(), str(ROOT / "tests/data/archive_2_1"), pytest.fail)

    found = check(timeline)
    assert found.periods == [
        Period(START_MS + 2_000, 3, START_MS + 6_000, 8),
        Period(START_MS + 8_000, 10, START_MS + 9_000, 11),
    ]
    assert (found.compared_bases, len(found.gaps)) == (1, 1)
    assert contents(state_at_time(timeline, START_MS + 3_000).machine) == {
        b"seat": b"bob",
        b"copy": b"1",
    }
    assert contents(state_at_revision(timeline, 5).machine)[b"seat"] == b"carol"
    assert contents(newest_state(timeline).machine) == {b"seat": b"grace", b"copy": b"1"}
