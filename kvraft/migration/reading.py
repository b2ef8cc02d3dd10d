"""Reads the keys of both stores in pages, and pairs them, with one page of each in memory."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from kvraft.etcd import kv_pb2
from kvraft.formats.printable import count_of_keys
from kvraft.migration.batches import batches
from kvraft.migration.connection import COMPACTED, Connection, CopyFailed, Rejected

PAGE_BYTES = 4 << 20
"""The intended size of a page. etcd limits only the number of keys, so that number adapts."""
FIRST_PAGE_KEYS = 16
PAGE_KEYS = 500
"""Maximum keys in a page, as in Kubernetes. etcd builds a page in memory, whatever its size."""
LISTING_KEYS = 5_000
"""Maximum keys in a page without values."""
FETCHED_KEYS = 128
"""Maximum single keys that one transaction reads, which is etcd's limit."""

Read = Callable[[kv_pb2.RangeRequest], kv_pb2.RangeResponse]


class Entry(NamedTuple):
    key: bytes
    value: bytes
    lease: int
    create_revision: int
    mod_revision: int
    version: int
    size: int
    """The length of the value, also in an entry from `without_value`."""

    def without_value(self) -> Entry:
        return Entry(self.key, b"", *self[2:])


class Pair(NamedTuple):
    """A key with its entry in each store. At least one of the stores has the key."""

    key: bytes
    source: Entry | None
    target: Entry | None


class Changes(NamedTuple):
    """How the source's keys at a later revision differ from the keys that are copied."""

    revision: int
    written: int
    deleted: int

    @property
    def is_empty(self) -> bool:
        return not (self.written or self.deleted)

    def __str__(self) -> str:
        return f"{count_of_keys(self.written)} written, {self.deleted} deleted"


def range_of(prefix: bytes) -> kv_pb2.RangeRequest:
    """Return a request for all keys with a prefix. In etcd's API, a zero byte is an open bound."""
    stem = prefix.rstrip(b"\xff")
    end = stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"
    return kv_pb2.RangeRequest(key=prefix or b"\0", range_end=end)


def count_of(store: Connection, prefix: bytes) -> tuple[int, int]:
    """Return the store's revision, and the number of keys with the prefix at that revision."""
    request = range_of(prefix)
    request.count_only = True
    response = store.range(request)
    return response.header.revision, response.count


def paged(read: Read, request: kv_pb2.RangeRequest) -> Iterator[Entry]:
    """Yield the entries of a range in key order. `request` is modified for each page."""
    request.limit, most = FIRST_PAGE_KEYS, LISTING_KEYS if request.keys_only else PAGE_KEYS
    while True:
        try:
            response = read(request)
        except Rejected as error:
            if error.code != "RESOURCE_EXHAUSTED" or request.limit == 1:
                raise
            request.limit = min(request.limit // 2, FIRST_PAGE_KEYS)  # the page was too large
            continue
        page = [
            Entry(
                each.key,
                each.value,
                each.lease,
                each.create_revision,
                each.mod_revision,
                each.version,
                len(each.value),
            )
            for each in response.kvs
        ]
        has_more = response.more
        del response
        yield from page
        if not has_more:
            return
        size = sum(len(each.key) + len(each.value) for each in page)
        request.key = page[-1].key + b"\0"
        request.limit = max(min(len(page) * PAGE_BYTES // size, 2 * request.limit, most), 1)


def paired(sources: Iterator[Entry], targets: Iterator[Entry]) -> Iterator[Pair]:
    """Merge the sorted entries of both stores."""
    source, target = next(sources, None), next(targets, None)
    while source is not None or target is not None:
        key = min(each.key for each in (source, target) if each is not None)
        pair = Pair(
            key,
            source if source is not None and source.key == key else None,
            target if target is not None and target.key == key else None,
        )
        yield pair
        if pair.source is not None:
            source = next(sources, None)
        if pair.target is not None:
            target = next(targets, None)


class Source:
    """The source's keys with one prefix, as of the revision at which the command began."""

    def __init__(self, connection: Connection, prefix: bytes) -> None:
        self.connection, self.name, self.prefix = connection, connection.name, prefix
        self.revision, self.count = count_of(connection, prefix)
        self._readable = self.revision
        """The revision to read at: not compacted, and with the same keys as `self.revision`."""

    def entries(self) -> Iterator[Entry]:
        seen = 0
        for entry in paged(self._read, range_of(self.prefix)):
            seen += 1
            yield entry
        if seen != self.count:
            raise CopyFailed(
                f"{self.name} counted {count_of_keys(self.count)} at revision {self.revision}, but "
                f"returned {seen}: compare its members with `etcdctl endpoint hashkv --cluster`"
            )

    def listing(self) -> Iterator[Entry]:
        """Yield the entries without their values."""
        request = range_of(self.prefix)
        request.keys_only = True
        return paged(self._read, request)

    def values(self, entries: Iterable[Entry]) -> Iterator[bytes]:
        """Read the values of some entries, in the given order."""
        for keys in batches(((it.key, len(it.key) + it.size) for it in entries), FETCHED_KEYS):
            response = self._at_revision(partial(self._fetch, keys))
            for each in response.responses:
                if not each.response_range.kvs:
                    raise CopyFailed(
                        f"{self.name} lacks a key that it has listed at revision {self.revision}: "
                        "compare its members with `etcdctl endpoint hashkv --cluster`"
                    )
                yield each.response_range.kvs[0].value

    def _fetch(self, keys: list[bytes], revision: int) -> kv_pb2.TxnResponse:
        return self.connection.ranges(kv_pb2.RangeRequest(key=it, revision=revision) for it in keys)

    def was_permanent(self, key: bytes, revision: int) -> bool:
        """Return whether the history shows that a key had no lease at an earlier revision."""
        try:
            found = self.connection.range(kv_pb2.RangeRequest(key=key, revision=revision)).kvs
        except Rejected as error:
            if error.text != COMPACTED:
                raise
            return False
        return not any(each.lease for each in found)

    def changes(self) -> Changes:
        """Count the keys written or deleted in the source since `self.revision`.

        Only the current keys are read, so this works even after a compaction.
        """
        revision, count = count_of(self.connection, self.prefix)
        if revision == self._readable:
            return Changes(revision, 0, 0)
        request = range_of(self.prefix)
        request.revision, request.keys_only = revision, True
        written = created = 0
        for entry in paged(self.connection.range, request):
            written += entry.mod_revision > self.revision
            created += entry.create_revision > self.revision
        return Changes(revision, written, self.count - (count - created))

    def _read(self, request: kv_pb2.RangeRequest) -> kv_pb2.RangeResponse:
        def read(revision: int) -> kv_pb2.RangeResponse:
            request.revision = revision
            return self.connection.range(request)

        return self._at_revision(read)

    def _at_revision[Response](self, read: Callable[[int], Response]) -> Response:
        """Call `read`. After a compaction, use a later revision if it has the same keys."""
        while True:
            try:
                return read(self._readable)
            except Rejected as error:
                if error.text != COMPACTED:
                    raise
            changes = self.changes()
            if not changes.is_empty:
                raise CopyFailed(
                    f"{self.name} has compacted revision {self.revision}, and its keys have "
                    f"changed since ({changes}): stop the programs that write to {self.name}"
                )
            self._readable = changes.revision
