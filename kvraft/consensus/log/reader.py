"""Reads committed entries for an archive, without ever making the event loop wait for the disk."""

from collections.abc import Sequence
from typing import Final

from kvraft.consensus.interface import EntriesGoneError
from kvraft.consensus.log.disk_queue import DiskQueue, DiskReader, ReadPending
from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.pickles import payload_of
from kvraft.consensus.log.records import Entry
from kvraft.storage.errors import StorageError

SLICE_ENTRIES: Final = 512
SLICE_BYTES: Final = 256 << 10
"""One read returns at most this many entries and bytes, or one larger entry."""


class JournalReader:
    """A `LogReader` for one caller. It retains nothing, so the log is trimmed as without it."""

    def __init__(self, journal: Journal, queue: DiskQueue) -> None:
        self._journal = journal
        self._disk: DiskReader[dict[int, Entry]] = DiskReader(queue, wait_s=0.0)

    def read(self, first: int, last: int) -> Sequence[bytes]:
        journal = self._journal
        if first <= journal.first_index:  # the first entry only stands for the snapshot
            raise EntriesGoneError(f"the log begins after entry {journal.first_index}")
        last = min(last, journal.commit, first + SLICE_ENTRIES - 1)
        while last > first and journal.memory_between(first - 1, last) > SLICE_BYTES:
            last = (first + last) // 2
        at = first - journal.first_index
        if not (entries := journal.entries[at : at + last - first + 1]):
            return ()
        try:
            loaded = journal.with_commands(entries, self._disk)
        except ReadPending:
            return ()
        except StorageError as error:  # the background check of the files repairs the damage
            raise EntriesGoneError(error.fact) from error
        return [bytes(payload_of(each.command)) for each in loaded]
