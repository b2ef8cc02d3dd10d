"""A follower whose disk is behind handles the deferred appends in their order of arrival."""

from itertools import count
from types import SimpleNamespace

import pytest

from kvraft.consensus.log.records import Entry, memory_bytes
from kvraft.consensus.messages import Append
from kvraft.consensus.raft.deferred_appends import DeferredAppends
from kvraft.consensus.settings import Flow

ENTRIES = (Entry(b"command", 1, 1),)
APPEND_BYTES = memory_bytes(ENTRIES)
ROOM = 3
"""Number of appends that fit into `Flow.backlog_bytes`."""


@pytest.mark.parametrize("arrivals", [1, 2])
def test_steady_appends_do_not_overtake_a_deferred_append(arrivals):
    """Each fsync makes room for one append. Two arrivals for each fsync overflow the queue."""
    flow = Flow(backlog_bytes=ROOM * APPEND_BYTES)
    journal = SimpleNamespace(
        unsynced_bytes=flow.backlog_bytes, commit=0, memory_between=lambda *_: 0
    )
    shared = SimpleNamespace(flow=flow, journal=journal, syncobj=SimpleNamespace(applied=0))
    deferred_appends, sequences, arrived_at, handled_at = DeferredAppends(shared), count(), {}, {}

    def arrive(syncs):
        arrived_at[sequence := next(sequences)] = syncs
        assert deferred_appends.defers("A", Append(1, sequence, 0, 0, 0, ENTRIES))

    for _ in range(ROOM):
        arrive(0)
    for syncs in range(1, 50):
        journal.unsynced_bytes -= APPEND_BYTES
        for _ in range(arrivals):  # these appends find room, but must leave it to the older ones
            arrive(syncs)
        handled_at[deferred_appends.take().append.sequence] = syncs
        journal.unsynced_bytes += APPEND_BYTES

    assert list(handled_at) == sorted(handled_at)
    assert list(handled_at)[:ROOM] == list(range(ROOM))
    assert max(at - arrived_at[each] for each, at in handled_at.items()) == ROOM
