"""The work of matching one log entry is bounded, however many watched ranges overlap."""

import pytest

from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.replica.streams.watch_buffers import MATCHES_AT_ONCE
from tests.support.counting import Lines
from tests.support.nodes.watch_hub_harness import WatchHubHarness, delete, drain, keys, put

KEYS = [b"feed/%04d" % number for number in range(600)]


def cursors(harness):
    """Open 200 watches, each from its own key to the end of the prefix."""
    watchers = [harness.open(WatchSpec(Kind.RANGE, key, b"feed0")) for key in KEYS[:200]]
    for watcher in watchers:
        drain(watcher)
    return watchers


@pytest.mark.tier("slow")
@pytest.mark.parametrize("per_revision", [1, 20, len(KEYS)])
def test_an_entry_and_the_next_one_leave_most_matching_to_later_steps(per_revision):
    harness = WatchHubHarness(ReplicaLimits())
    watchers, order = cursors(harness), KEYS[::-1]
    for first in range(0, len(KEYS), per_revision):
        harness.past.write(*map(delete, order[first : first + per_revision]))
    with Lines() as lines:
        harness.hub.feed(harness.past.everything)
        harness.write(put(b"feed/last"))
    assert lines.count < 20 * MATCHES_AT_ONCE, "the entry has ten times as many pairs"
    harness.settle()
    for number in (0, 77, 199):
        assert keys(drain(watchers[number])) == [*KEYS[number:][::-1], b"feed/last"]
    assert (harness.hub.fell_behind, harness.hub.buffers.deferred_bytes) == (0, 0)


def test_a_watch_of_other_keys_does_not_wait_for_the_deferred_matching():
    harness = WatchHubHarness(ReplicaLimits())
    cursors(harness)
    other = harness.open(WatchSpec(Kind.PREFIX, b"other/"))
    drain(other)
    harness.write(*map(put, KEYS))
    harness.write(put(b"other/a"))
    assert list(harness.called) == [other]


def test_watches_read_the_history_if_writes_outpace_the_matching():
    limit = 300_000
    harness = WatchHubHarness(ReplicaLimits(watch_total_bytes=limit))
    watcher = cursors(harness)[0]
    for _ in range(8):
        harness.write(*map(put, KEYS))
        assert 0 < harness.hub.buffers.deferred_bytes < 2 * limit
    assert keys(drain(watcher)) == 8 * KEYS
    assert harness.hub.fell_behind == 1
