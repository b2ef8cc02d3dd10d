"""The frozen view of a backup: no history, a size known in advance, and little memory."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import Delete, Put
from kvraft.core.snapshot import restored
from tests.support.core.states import alter, apply, bootstrapped, encoding, loaded

KEYS = [b"key%d" % number for number in range(8)]
VALUE = bytes(10_000)


@pytest.fixture
def machine(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.keyspace.TABLE_CHUNK_RECORDS", 1)
    machine = bootstrapped()
    apply(machine, Put(KEYS[0], b"secret"), Put(b"gone", b"secret"), Delete(b"gone"))
    apply(machine, *(Put(key, VALUE) for key in KEYS))
    return machine


def test_a_backup_has_no_old_values_and_restores_like_a_snapshot(machine):
    snapshot, backup = encoding(machine), b"".join(machine.freeze_for_backup().blocks())
    assert (snapshot.count(b"secret"), backup.count(b"secret")) == (2, 0)
    assert encoding(restored(loaded(backup))) == encoding(restored(loaded(snapshot)))
    assert encoding(machine) == snapshot


def test_the_size_is_exact_although_the_store_changes(machine):
    frozen = machine.freeze_for_backup()
    apply(machine, Put(b"new", b"v"), Delete(KEYS[3]))
    size = sum(frozen.sizes())
    apply(machine, Put(KEYS[4], b""))
    assert size == sum(map(len, frozen.blocks()))


def test_a_view_holds_only_the_old_values_that_it_has_yet_to_encode(machine):
    expected, frozen = encoding(machine), machine.freeze()
    blocks, read = frozen.blocks(drain=True), b""
    apply(machine, Delete(KEYS[0]), Put(KEYS[1], b""), Put(KEYS[1], VALUE))
    assert frozen.held_bytes // len(VALUE) == 2
    while KEYS[4] not in read:
        read += next(blocks)
    assert frozen.held_bytes == 0
    apply(machine, *map(Delete, KEYS))
    assert frozen.held_bytes // len(VALUE) == 3
    assert read + b"".join(blocks) == expected
    apply(machine, Put(b"last", VALUE))
    assert frozen.held_bytes == 0


def test_large_values_count_until_the_encoder_reaches_them(monkeypatch):
    monkeypatch.setattr("kvraft.core.frozen.DRAIN_BYTES", 2 * len(VALUE))
    machine = bootstrapped()
    apply(machine, *(Put(key, VALUE) for key in KEYS))
    expected, frozen = encoding(machine), machine.freeze()
    blocks, read = frozen.blocks(drain=True), b""
    apply(machine, Put(b"key0+", b""), Put(b"key1+", b""), Delete(KEYS[2]))
    while KEYS[0] not in read:
        read += next(blocks)

    apply(machine, *(Put(key, b"") for key in KEYS))

    assert frozen.held_bytes // len(VALUE) == 6
    assert read + b"".join(blocks) == expected


def test_trimmed_events_count_once_new_events_have_replaced_them(machine):
    apply(machine, *(Put(KEYS[0], VALUE) for _ in range(5)))
    expected, frozen = encoding(machine), machine.freeze()
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    apply(machine, Put(b"new", VALUE))
    assert frozen.held_bytes < len(VALUE)
    apply(machine, *(Put(b"new", VALUE) for _ in range(9)))
    assert frozen.held_bytes // len(VALUE) == 5
    assert b"".join(frozen.blocks(drain=True)) == expected
    assert frozen.held_bytes < len(VALUE)


def test_keys_beyond_the_bulk_index_are_indexed_too(machine, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.keyspace.BULK_INDEX_KEYS", 3)
    assert encoding(loaded(encoding(machine), len(VALUE))) == encoding(machine)
