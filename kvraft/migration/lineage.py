"""Checks that the source is the same store that earlier migrations copied from.

The cluster ID does not prove that, because all etcd clusters with default settings share one ID.
"""

from collections.abc import Iterator
from itertools import islice

from kvraft.etcd import kv_pb2
from kvraft.migration.connection import COMPACTED, Connection, Rejected, concurrently
from kvraft.migration.journal import JOURNALS, Journal, Record
from kvraft.migration.reading import Entry, Source, paged, paired, range_of

WITNESSES = 32
"""The number of previously copied keys that are checked against the source's history."""


def forget_doubtful_records(source: Source, target: Connection, journal: Journal) -> None:
    """Discard the journal records that may stem from a different source store.

    The keys that those records cover are then changed only if an option such as --overwrite allows
    it.
    """
    for record in journal.records:
        if record.runs and not _is_of_source(record, source, target):
            journal.forget(record)


def _is_of_source(record: Record, source: Source, target: Connection) -> bool:
    def copies() -> Iterator[Entry]:
        entries = paged(target.range, range_of(source.prefix))
        return (it for it in entries if record.has_written(it) and not it.key.startswith(JOURNALS))

    witnesses = list(islice(copies(), WITNESSES))
    found = _found_at(record.source, witnesses, source)
    if not witnesses or (found and record.source == record.verified):
        return all(found)
    # An interrupted run leaves copies of several revisions, so one equal copy has to suffice.
    if any(found) or (record.verified and any(_found_at(record.verified, witnesses, source))):
        return True
    return any(
        _is_copy(copy, entry) and entry.mod_revision <= record.source
        for _, entry, copy in paired(source.entries(), copies())
        if entry is not None and copy is not None
    )


def _found_at(revision: int, copies: list[Entry], source: Source) -> list[bool]:
    """Return, for each copied key, whether the source had the same value and lease at `revision`.

    The list is empty if the source has compacted that revision.
    """

    def is_found(copy: Entry) -> bool:
        request = kv_pb2.RangeRequest(key=copy.key, revision=revision)
        return any(_is_copy(copy, each) for each in paged(source.connection.range, request))

    try:
        return concurrently(is_found, copies)
    except Rejected as error:
        if error.text != COMPACTED:
            raise
        return []


def _is_copy(copy: Entry, original: Entry) -> bool:
    # An export in advance writes some keys without their leases.
    return copy.value == original.value and copy.lease in (original.lease, 0)
