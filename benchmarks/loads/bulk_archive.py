"""Builds an archive directly: a base, and as much log as the archiver allows before the next base.

The module runs as a child process, so that its heap does not stay in the measuring process.
"""

import sys
import time
from itertools import count
from pathlib import Path

from benchmarks.loads.keys import STRIDE, VALUE, key
from kvraft.archive.bases import LOG_PER_BASE
from kvraft.archive.recorder import Recorder
from kvraft.archive.timeline import Timeline, timeline_path
from kvraft.core.format.commands import Entry, Put, Request, SessionOpen, SessionRequestId
from kvraft.core.format.encoding import encode_entry
from kvraft.storage.backup_label import Label
from kvraft.storage.disk import OsDisk
from kvraft.storage.snapshot_file import SnapshotEncoder
from kvraft.v1.cluster_pb2 import ReadLogResponse
from tests.support.core.states import apply, bootstrapped

ENTRY_PUTS = 64
PAGE_ENTRIES = 32


def _write(directory: str, keys: int, least_log_bytes: int) -> int:
    """Return the number of puts in the log, which have request IDs like those of the client."""
    machine, unix_ms = bootstrapped(), int(time.time() * 1000)
    store = machine.store
    for first in range(0, keys, ENTRY_PUTS):
        numbers = range(first, min(first + ENTRY_PUTS, keys))
        apply(machine, *(Put(key(number).encode(), VALUE) for number in numbers))
    session_id = apply(machine, SessionOpen()).session_id
    timeline = Timeline(OsDisk(), timeline_path(directory, store.cluster_id), print)
    recorder, base = Recorder(timeline, store.cluster_id), Path(timeline.base_path(store.index))
    label = Label(unix_ms, store.cluster_id, store.revision, has_history=True)
    encoder = SnapshotEncoder(store.index, 0, label.encode())
    with base.open("wb") as file:
        file.write(encoder.header())
        file.writelines(map(encoder.feed, machine.freeze().blocks()))
        file.write(encoder.finish())

    def put(number: int) -> Request:
        identity = SessionRequestId(session_id, number + 1, max(number - 256, 1))
        return Request(Put(key(number * STRIDE % keys).encode(), VALUE), identity=identity)

    puts, log_bytes = count(), max(least_log_bytes, LOG_PER_BASE * base.stat().st_size)
    for page_number in count():
        if recorder.appended_bytes >= log_bytes:
            break
        page = ReadLogResponse(after_index=recorder.index or store.index, is_complete=True)
        page.unix_ms = unix_ms + page_number + 1
        for _ in range(PAGE_ENTRIES):
            commands = tuple(put(next(puts)) for _ in range(ENTRY_PUTS))
            page.entries.append(encode_entry(Entry(page_number, commands, page.unix_ms)))
        page.header.cluster_id = store.cluster_id
        page.header.revision = store.revision + (page_number + 1) * PAGE_ENTRIES * ENTRY_PUTS
        recorder.add(page)  # the replay verifies the revision, and so that every put succeeds
    recorder.close()
    return next(puts)


if __name__ == "__main__":
    print(_write(sys.argv[1], *map(int, sys.argv[2:])))
