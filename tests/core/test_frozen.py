"""Frozen states: constant while the machine goes on, cut into blocks, freed in slices."""

import gc
import sys
from dataclasses import replace
from hashlib import blake2b

import pytest

from kvraft.core.format.commands import (
    Delete,
    DeleteRange,
    Entry,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
)
from kvraft.core.format.limits import SNAPSHOT_BLOCK_BYTES, TABLE_CHUNK_RECORDS
from kvraft.core.frozen import EVENT, KEY
from kvraft.core.snapshot import state_hash
from kvraft.core.tables.history import Cause, Event, History, Revision
from kvraft.core.tables.keyspace import Table
from tests.support.core.states import alter, apply, asked, bootstrapped, encoding, full, loaded

WHOLE = {"limit": 999, "max_bytes": 1 << 30}


@pytest.fixture
def _one_record_a_chunk(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.keyspace.TABLE_CHUNK_RECORDS", 1)


def filled():
    machine = bootstrapped()
    apply(machine, LeaseGrant(5_000, lease_id=5), LeaseGrant(6_000, lease_id=6), at=0)
    apply(machine, *(Put(b"k%d" % number, b"v", lease_id=5) for number in range(6)))
    return machine


def test_a_frozen_state_has_its_index_and_revision():
    machine = filled()
    frozen = machine.freeze()
    assert (frozen.index, frozen.revision) == (machine.store.index, machine.store.revision)
    assert frozen.state_bytes == machine.store.keys.size_bytes == 18


@pytest.mark.usefixtures("_one_record_a_chunk")
@pytest.mark.parametrize("read_before", range(13))
def test_a_frozen_state_stays_constant_between_two_blocks(read_before):
    machine = filled()
    whole = encoding(machine)
    frozen = machine.freeze()
    blocks = frozen.blocks()
    read = b"".join(next(blocks) for _ in range(read_before))
    apply(machine, Put(b"k1", b"changed"), Delete(b"k2"), Put(b"k11", b"new"), Put(b"a", b"new"))
    apply(machine, Delete(b"k4"), Put(b"k4", b"again"), Delete(b"k4"), Delete(b"k11"))
    apply(machine, LeaseKeepAlive(6), LeaseGrant(1_000, lease_id=1), at=100)
    apply(machine, DeleteRange(b"", None), LeaseRevoke(5), Put(b"k2", b"back"))
    assert read + b"".join(blocks) == whole
    assert b"".join(frozen.blocks()) == whole
    assert encoding(machine) != whole


@pytest.mark.usefixtures("_one_record_a_chunk")
@pytest.mark.parametrize("read_before", range(0, 27, 2))
def test_request_ids_and_history_are_constant_too(read_before, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_BYTES", 1)
    machine = full()
    alter(machine, limits=replace(machine.store.limits, history_bytes=1, history_removals=3))
    whole = encoding(machine)
    frozen = machine.freeze()
    blocks = frozen.blocks()
    read = b"".join(next(blocks) for _ in range(read_before))
    kept = len(machine._history)
    apply(machine, asked(Put(b"c", b"5"), SessionRequestId(2, 2, 2)), SessionOpen())
    apply(machine, asked(Delete(b"c"), SessionRequestId(1, 1, 1)), SessionClose(2), Delete(b"a"))
    apply(machine, asked(Put(b"a", b""), KeyRequestId(b"new")), SetInvariant(b"i", True))
    apply(machine, at=machine.store.cluster_time_ms + machine.store.limits.key_retention_ms)
    apply(
        machine,
        Put(b"d", b""),
        at=machine.store.cluster_time_ms + machine.store.limits.session_idle_ms,
    )
    assert len(machine._history) < kept
    assert len(machine.store.sessions) == len(machine._deduplication.outcomes) == 0
    assert read + b"".join(blocks) == whole
    assert b"".join(frozen.blocks()) == whole
    frozen.release()
    apply(machine)
    for table in tables(machine):
        assert not table.discarded
        assert not table._views


def tables(machine):
    identities = machine._deduplication
    yield from (machine._keyspace, machine._leases.table, identities.sessions.table)
    yield identities.outcomes.keyed


def test_a_view_of_the_history_does_not_retain_the_new_values():
    history, record = History(), (bytes(4_000), 2, 2, 1, 0)
    unshared = sys.getrefcount(record)
    history.append(Revision(2, 0, (Event(b"k", record, None, Cause.REQUEST),)))
    view = history.freeze()

    history.skip(2)
    history.discard(99)

    assert [chunk.keys for chunk, _ in view.pieces()] == [[b"k"]]
    remaining = sys.getrefcount(record)
    assert remaining == unshared


def test_an_idle_machine_frees_its_trimmed_history_in_batches():
    machine = full()
    for number in range(12):
        apply(machine, Put(b"large", bytes([number]) * (1 << 20)))
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    apply(machine)
    assert machine.free_discarded()
    while machine.free_discarded():
        pass
    assert not machine._history.discarded


def test_an_idle_machine_does_not_keep_the_records_that_its_last_entry_replaced():
    machine = full()
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    machine.apply_whole(machine.store.index + 1, Entry(None, (Put(b"large", b"old"),)))
    record = machine.store.keys.get(b"large")
    machine.apply_whole(machine.store.index + 1, Entry(None, (Put(b"large", b"new"),)))
    while machine.free_discarded():
        pass
    copy = (*record,)
    remaining, unshared = sys.getrefcount(record), sys.getrefcount(copy)
    assert remaining == unshared


def test_apply_frees_the_history_that_only_a_view_kept():
    machine = full()
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    frozen = machine.freeze()
    apply(machine)
    frozen.release()
    assert machine._history.discarded
    apply(machine)
    assert not machine._history.discarded


def test_a_key_deleted_and_written_again_comes_once():
    machine = filled()
    whole = encoding(machine)
    frozen = machine.freeze()
    apply(machine, Delete(b"k3"), Put(b"k3", b"again"))
    assert b"".join(frozen.blocks()) == whole


def test_several_frozen_states_can_exist_at_once():
    machine = filled()
    moments = []
    for number in range(4):
        moments.append((machine.freeze(), encoding(machine)))
        apply(machine, Put(b"k1", b"%d" % number), Delete(b"k%d" % (number + 2)))
    for frozen, whole in reversed(moments):
        assert b"".join(frozen.blocks()) == whole
    moments[1][0].release()
    assert b"".join(moments[0][0].blocks()) == moments[0][1]
    assert b"".join(moments[2][0].blocks()) == moments[2][1]


def test_equal_states_have_equal_bytes():
    machine = bootstrapped()
    apply(machine, *(Put(b"%d" % number, b"v") for number in (3, 1, 2)))
    frozen = machine.freeze()
    again = loaded(encoding(machine))
    for each in (machine, again):
        apply(each, Delete(b"2"), Put(b"0", b"v"))
    frozen.release()
    assert encoding(again) == encoding(machine)


def test_blocks_are_small_even_where_a_value_is_large():
    machine = bootstrapped()
    apply(machine, Put(b"large", bytes(3 * SNAPSHOT_BLOCK_BYTES)), Put(b"small", b"v"))
    apply(machine, *(Put(b"m%d" % number, bytes(1_000)) for number in range(100)))
    frozen = machine.freeze()
    sizes = [len(block) for block in frozen.blocks()]
    assert max(sizes) == SNAPSHOT_BLOCK_BYTES
    heads = len(encoding(bootstrapped()))
    events = sum(
        EVENT.size + len(entry.key) for entry in machine.store.keys.page(b"", None, **WHOLE).entries
    )
    keys = KEY.size * len(machine.store.keys) + machine.store.keys.size_bytes
    assert sum(sizes) == heads + keys + events
    again = loaded(encoding(machine), SNAPSHOT_BLOCK_BYTES)
    assert again.store.keys.page(b"", None, **WHOLE) == machine.store.keys.page(b"", None, **WHOLE)


def test_a_long_history_comes_in_blocks():
    machine = bootstrapped()
    for number in range(9):
        apply(machine, Put(b"k", bytes([number]) * (SNAPSHOT_BLOCK_BYTES // 4)))
    frozen = machine.freeze()
    pieces = [len(piece) for piece in frozen._history_pieces()]
    assert max(pieces) < 2 * SNAPSHOT_BLOCK_BYTES
    assert sum(pieces) > 2 * SNAPSHOT_BLOCK_BYTES
    assert encoding(loaded(encoding(machine))) == encoding(machine)


def test_keys_written_since_are_skipped_in_bounded_slices():
    """A long run of new keys must not stall the reader: it gets empty blocks meanwhile."""
    machine = bootstrapped()
    apply(machine, Put(b"z", b"v"))
    whole = encoding(machine)
    frozen = machine.freeze()
    apply(machine, *(Put(b"%06d" % number, b"") for number in range(3 * TABLE_CHUNK_RECORDS)))
    blocks = list(frozen.blocks())
    assert blocks.count(b"") >= 3
    assert b"".join(blocks) == whole


def test_old_values_kept_for_a_frozen_state_are_freed_in_slices():
    table = Table()
    for key in range(10):
        table.put(key, "old")
    first, second = table.freeze(), table.freeze()
    for key in range(10):
        table.put(key, "new")
    table.release(first)
    table.release(second)
    left = []
    while table.discarded:
        left.append(sum(map(len, table.discarded)))
        table.discard(4)
    assert left == [20, 16, 12, 8, 4]
    table.discard(4)


def test_apply_frees_what_views_remembered():
    machine = filled()
    frozen = machine.freeze()
    apply(machine, DeleteRange(b"", None), LeaseRevoke(5))
    frozen.release()
    assert machine._keyspace.discarded
    apply(machine)
    assert not machine._keyspace.discarded
    assert not machine._leases.table.discarded


def test_a_frozen_state_costs_nothing_without_changes():
    machine = filled()
    frozen = machine.freeze()
    apply(machine, Put(b"k1", b"2"), Put(b"k1", b"3"))
    assert len(frozen._keys._before) == 1
    frozen.release()
    apply(machine, Put(b"k2", b"2"))
    assert not machine._keyspace._views


def test_a_views_order_omits_keys_that_were_created_and_deleted_later():
    machine = filled()
    frozen = machine.freeze()
    apply(machine, Put(b"new", b""), Delete(b"new"), Delete(b"k1"))
    assert list(frozen._keys._gone) == [b"k1"]


def test_the_hash_is_taken_block_by_block():
    machine = filled()
    frozen = machine.freeze()
    *steps, digest = state_hash(frozen)
    assert steps == [None] * len(list(machine.freeze().blocks()))
    assert digest == blake2b(encoding(machine), digest_size=32).hexdigest()
    apply(machine)
    *_, later = state_hash(machine.freeze())
    assert later != digest, "another index is another state"


@pytest.mark.tier("slow")
def test_the_collector_never_walks_a_table_again():
    table = Table()
    table.put(b"a", (bytes(1),))
    gc.collect()  # it would stop tracking a plain dict, whose records it need not look at,
    table.put(b"b", (bytes(1),))  # and this would track it again, among the youngest objects
    young = gc.get_objects(generation=0)
    assert not any(each is table._records for each in young)
