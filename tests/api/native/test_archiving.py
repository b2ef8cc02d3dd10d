"""ClusterService.ReadLog over the wire, and the labels of backups."""

import zlib

import pytest

from kvraft.consensus.interface import EntriesGoneError
from kvraft.core.format.commands import Entry, Put
from kvraft.core.format.encoding import encode_entry
from kvraft.storage.backup_label import Label, label_of
from kvraft.v1.cluster_pb2 import ReadLogRequest
from tests.support.core.states import apply_entry
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.scripted_node import CLUSTER_ID

NOW_MS = 9_000


class Log:
    """A scripted node's log, of which every second read must wait for the disk."""

    def __init__(self, node, *sizes):
        self.after, self.entries, self._is_pending = node.store.index, {}, False
        node.log_reader, node.unix_ms = lambda: self, lambda: NOW_MS
        for number, size in enumerate(sizes, 1):
            entry = Entry(None, (Put(b"k", bytes(size)),), number * 1_000)
            apply_entry(node.machine, entry)
            self.entries[node.store.index] = encode_entry(entry)

    def read(self, first, last):
        if first not in self.entries:
            raise EntriesGoneError
        self._is_pending ^= True
        return [] if self._is_pending else [self.entries[min(first, last)]]


def read(wire, after, **fields):
    return wire.cluster.ReadLog(ReadLogRequest(cluster_id=CLUSTER_ID, after_index=after, **fields))


@pytest.mark.asyncio
async def test_pages_are_bounded_and_only_the_last_has_the_present_time(wire: Wire):
    log = Log(wire.node, 400_000, 400_000, 400_000)
    first = await read(wire, log.after)
    second = await read(wire, log.after + len(first.entries))

    assert [*first.entries, *second.entries] == [*log.entries.values()]
    assert [(it.is_complete, it.unix_ms) for it in (first, second)] == [
        (False, 2_000),
        (True, NOW_MS),
    ]
    assert second.header.revision == wire.node.store.revision


@pytest.mark.asyncio
async def test_a_node_without_the_next_entry_names_its_newest(wire: Wire):
    log = Log(wire.node, 1, 1)
    del log.entries[log.after + 1]
    page = await read(wire, log.after)

    assert (page.after_index, page.entries) == (wire.node.store.index, [])


@pytest.mark.asyncio
async def test_another_log_is_reported_and_does_not_count_as_archived(wire: Wire):
    log, services = Log(wire.node, 1, 1), wire.server.services
    index, right = log.after + 1, zlib.crc32(log.entries[log.after + 1])

    assert (await read(wire, index, after_checksum=right ^ 1, archived_unix_ms=5_000)).is_diverged
    assert (await read(wire, index + 2, archived_unix_ms=5_000)).is_diverged
    assert services.figures().last_archive_s == 0
    page = await read(
        wire, index, after_checksum=right, archived_unix_ms=1 << 50, gap_unix_ms=3_000
    )
    assert (page.is_diverged, len(page.entries)) == (False, 1)
    assert (services.figures().last_archive_s, services.figures().last_archive_gap_s) == (9, 3)


def test_an_incomplete_backup_keeps_the_label_that_release_2_0_compares():
    assert Label(NOW_MS, 7, 3, is_incomplete=True).encode() == b"incomplete"
    assert label_of(b'{"unix_ms":5,"later_field":1}') == Label(unix_ms=5)
    assert label_of(b"") == Label()
