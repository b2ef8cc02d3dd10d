"""A long history is loaded in batches, and is afterwards the same as the one that was saved."""

from dataclasses import replace
from random import Random

import pytest

from kvraft.core.format.commands import Entry
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdPut, EtcdTxn
from kvraft.core.format.limits import HISTORY_CHUNK_EVENTS
from tests.support.core.states import alter, apply_entry, encoding, loaded, upgraded

pytestmark = pytest.mark.tier("slow")

REVISIONS = 600


def with_long_history(version):
    """Return a machine with two chunks of events, in which keys are rewritten and deleted."""
    machine, random = upgraded(version), Random(1)
    for number in range(REVISIONS):
        keys = [b"%d" % each for each in random.sample(range(3_000), random.choice((1, 2, 50)))]
        writes = [
            EtcdDelete(key) if random.random() < 0.2 else EtcdPut(key, bytes(random.randrange(9)))
            for key in keys
        ]
        unix_ms = number // 3 if number < REVISIONS - 5 else 0
        apply_entry(machine, Entry(number, (EtcdTxn((), tuple(writes)),), unix_ms))
    assert machine.store.amounts().events > HISTORY_CHUNK_EVENTS
    return machine


@pytest.mark.parametrize(("version", "piece"), [(5, 1 << 30), (6, 61), (6, 1 << 16)])
def test_a_loaded_history_has_the_same_events_and_is_trimmed_alike(version, piece):
    saved = with_long_history(version)
    twin = loaded(encoding(saved), piece)

    assert twin.store.history.after(1, REVISIONS) == saved.store.history.after(1, REVISIONS)
    assert twin.store.amounts() == saved.store.amounts()
    for machine in (saved, twin):
        alter(machine, limits=replace(machine.store.limits, history_revisions=100, history_ms=1))
        apply_entry(machine, Entry(REVISIONS, ()))
    assert saved.store.history.compacted_revision > 1
    assert encoding(twin) == encoding(saved)
    assert encoding(loaded(encoding(twin))) == encoding(saved)
