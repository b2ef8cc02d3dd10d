"""etcd's range reads: filtering, sorting, limiting and encoding, in steps of bounded work."""

import sys
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import accumulate
from math import inf
from operator import itemgetter
from typing import Any, Final

from kvraft.api.common.errors import CallError, Status, StatusCode, status_error
from kvraft.api.common.limits import RESPONSE_MOST_BYTES
from kvraft.api.etcd.errors import etcd_status
from kvraft.api.execution.long_responses import (
    LARGE_BYTES,
    Building,
    Deferred,
    EncodedResponse,
    Workspace,
)
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.tables.etcd_reads import RangeRead
from kvraft.core.tables.history import HistoryPoint
from kvraft.core.tables.keyspace import Row
from kvraft.etcd import kv_pb2

SORTED_ROW_BYTES: Final = 64
"""Memory for sorting a key, which is also an upper bound for the encoding of its metadata."""
EMPTY_KEY: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "key is not provided")
INVALID_SORT: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "invalid sort option")
OUTRUN: Final = Status(
    StatusCode.UNAVAILABLE,
    "kvraft: the read could not finish, because concurrent writes have pushed its revision out of "
    "the history; try again, read fewer keys in one request, or raise the limit history_bytes",
)

_Range = kv_pb2.RangeRequest
_SORT_ORDERS: Final = frozenset(_Range.SortOrder.values())
_SORT_KEYS: Final[dict[int, Callable[[Row], Any]]] = {
    _Range.KEY: itemgetter(0),
    _Range.VALUE: lambda row: row[1][0],
    _Range.CREATE: lambda row: row[1][1],
    _Range.MOD: lambda row: row[1][2],
    _Range.VERSION: lambda row: row[1][3],
}


class HistoryLostError(CallError):
    """The node has trimmed the history that a response still needs."""

    def __init__(self, *, is_of_present: bool = False) -> None:
        """A read of the present can succeed when it is repeated, so its error is retryable."""
        text = "the history no longer holds the revision that is being read"
        status = OUTRUN if is_of_present else None
        super().__init__(Reason.COMPACTED, Outcome.NOT_APPLIED, text, status=status)


def too_large(max_bytes: int) -> CallError:
    """Return the error for a response that exceeds the node's limit."""
    text = (
        f"kvraft: the response is larger than this node's limit of {max_bytes} bytes; "
        "set a limit in the request, or a lower one, and read the range in pages"
    )
    status = Status(StatusCode.RESOURCE_EXHAUSTED, text)
    return CallError(Reason.TOO_LARGE, Outcome.NOT_APPLIED, text, limit=max_bytes, status=status)


# -- Requests


def check_range(request: _Range) -> None:
    """Raise etcd's error if a range request is invalid."""
    if not request.key:
        raise status_error(EMPTY_KEY)
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_KEYS:
        raise status_error(INVALID_SORT)


def has_filters(request: _Range) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def is_in_key_order(request: _Range) -> bool:
    return request.sort_target == _Range.KEY and request.sort_order != _Range.DESCEND


# -- Selecting and sorting keys


def in_batches(rows: list[Row], keys: int) -> Iterator[list[Row]]:
    """Split rows into batches of at most `keys` keys and about `LARGE_BYTES` of values."""
    sizes = [0, *accumulate([len(record[0]) for _, record in rows])]
    start = 0
    while start < len(rows):
        end = min(bisect_left(sizes, sizes[start] + LARGE_BYTES), start + keys)
        yield rows[start:end]
        start = end


class Selection:
    """The keys that a range request selects, in the requested order."""

    def __init__(self, space: Workspace, request: _Range, point: HistoryPoint) -> None:
        self._space, self._request = space, request
        self._batch_keys = space.limits.range_batch_keys
        self._is_by_key = request.sort_target == _Range.KEY
        """Whether the store yields the keys in the requested order, so that no sort is needed."""
        reverse = self._is_by_key and request.sort_order == _Range.DESCEND
        self._read = RangeRead(request.key, request.range_end, point, reverse=reverse)
        self._left = request.limit if request.limit > 0 else sys.maxsize
        self.more = False
        """Whether keys were left out at the end."""

    @property
    def count(self) -> int:
        """The number of keys in the range, regardless of the filters and the limit."""
        return self._read.count or 0

    def expected_bytes(self, first: list[Row]) -> int:
        """Estimate the size of the response from its first batch, which must not be empty."""
        limit = self._request.limit if self._request.limit > 0 else self.count
        keys = len(first) if has_filters(self._request) else min(self.count, limit)
        return self._bytes_of(first) * keys // len(first)

    def batches(self) -> Iterator[list[Row]]:
        """Yield the keys up to the limit. The caller may pause after any batch, even if empty."""
        for rows in self._scanned() if self._is_by_key else self._sorted():
            if len(rows) > self._left:
                self.more = True
                yield rows[: self._left]
                return
            self._left -= len(rows)
            yield rows

    def _scanned(self) -> Iterator[list[Row]]:
        request, read = self._request, self._read
        is_filtered = has_filters(request)
        # A sort by another field only refers to the values, and `_merged` makes its own batches.
        ignores_values = (
            request.keys_only if self._is_by_key else request.sort_target != _Range.VALUE
        )
        size = 0 if request.count_only else self._batch_keys
        if self._is_by_key and not is_filtered:
            size = min(size, self._left + 1)
        while not read.is_done if size else read.count is None:
            rows = self._space.store.read_range(read, size)
            if rows is None:
                raise HistoryLostError(is_of_present=request.revision <= 0)
            if is_filtered:
                rows = self._filtered(rows)
            yield from (
                in_batches(rows, self._batch_keys) if rows and not ignores_values else (rows,)
            )

    def _filtered(self, rows: list[Row]) -> list[Row]:
        request = self._request
        min_create, max_create = request.min_create_revision, request.max_create_revision or inf
        min_mod, max_mod = request.min_mod_revision, request.max_mod_revision or inf
        return [
            row
            for row in rows
            if min_create <= row[1][1] <= max_create and min_mod <= row[1][2] <= max_mod
        ]

    def _sorted(self) -> Iterator[list[Row]]:
        """Sort each batch on its own, and merge these runs. Equal values stay in key order."""
        request, space = self._request, self._space
        key, reverse = _SORT_KEYS[request.sort_target], request.sort_order == _Range.DESCEND
        runs: list[list[Row]] = []
        held, kept, max_bytes = 0, 0, space.limits.largest_etcd_response()
        for rows in self._scanned():
            if run := sorted(rows, key=key, reverse=reverse)[: self._left + 1]:
                runs.append(run[::-1])
                held += self._bytes_of(run)
                space.other_bytes += len(run) * SORTED_ROW_BYTES
            if request.limit <= 0 and held > max_bytes:
                raise too_large(max_bytes)
            yield []
            if request.limit > 0 and held > min(2 * kept, kept + max_bytes // 4) + LARGE_BYTES:
                best: list[Row] = []
                kept = 0
                for part in self._merged(runs):
                    best += part
                    kept += self._bytes_of(part)
                    if len(best) > self._left:
                        break
                    if kept > max_bytes:
                        raise too_large(max_bytes)
                    yield []
                best.reverse()
                runs, held, space.other_bytes = [best], kept, len(best) * SORTED_ROW_BYTES
        for part in self._merged(runs):
            space.other_bytes -= len(part) * SORTED_ROW_BYTES
            yield part

    def _merged(self, runs: list[list[Row]]) -> Iterator[list[Row]]:
        """Merge runs that are stored in reverse, and free their rows on the way."""
        request, with_values = self._request, not self._request.keys_only
        key, reverse = _SORT_KEYS[request.sort_target], request.sort_order == _Range.DESCEND
        rows: list[Row] = []
        size = 0
        for row in merge(*map(_drained, runs), key=key, reverse=reverse):
            rows.append(row)
            size += with_values and len(row[1][0])
            if len(rows) == self._batch_keys or size >= LARGE_BYTES:
                yield rows
                rows, size = [], 0
        yield rows

    def _bytes_of(self, rows: list[Row]) -> int:
        values = 0 if self._request.keys_only else sum([len(record[0]) for _, record in rows])
        return values + sum([len(key) for key, _ in rows]) + SORTED_ROW_BYTES * len(rows)


def _drained(run: list[Row]) -> Iterator[Row]:
    while run:
        yield run.pop()


# -- Responses


def add_rows(add: Callable[[], Any], rows: Sequence[Row], *, with_values: bool = True) -> None:
    """Copy rows into the `KeyValue` messages that `add` returns."""
    for key, record in rows:
        entry = add()
        entry.key = key
        value, entry.create_revision, entry.mod_revision, entry.version, lease = record
        if with_values:
            entry.value = value
        if lease:
            entry.lease = lease


def build_range(
    space: Workspace,
    request: _Range,
    point: HistoryPoint,
    response: kv_pb2.RangeResponse,
    *,
    is_alone: bool = False,
) -> Building:
    """Answer a range request. `response` holds the header.

    A page in key order may exceed the size limit. It is then only measured here, and read a second
    time while the frontend sends it. While memory is short, so is any large range in key order that
    `is_alone` in its response, because it would displace responses that clients are still reading.
    Other oversized requests fail, because clients take a shortened page for the last one.
    """
    selection, encoded, size = Selection(space, request, point), EncodedResponse(), 0
    before, max_bytes = space.response_bytes, space.limits.largest_etcd_response()
    for rows in selection.batches():
        if rows:
            if not size:
                space.expected_bytes = before + selection.expected_bytes(rows)
                yield
            is_whole, may_defer = size == encoded.size, space.may_defer and is_in_key_order(request)
            size += len(data := _encoded(request, rows))
            if before + size > max_bytes:
                if not (may_defer and request.limit > 0):
                    raise too_large(max_bytes)
                if before + space.deferred_bytes + size > RESPONSE_MOST_BYTES:
                    raise too_large(RESPONSE_MOST_BYTES)
                is_whole = False
            elif is_alone and may_defer and size >= LARGE_BYTES and space.lacks_memory():
                is_whole = False
            if is_whole:
                encoded.add(data)
            else:
                encoded = EncodedResponse()
            space.response_bytes = before + encoded.size
        yield
    if size > encoded.size:
        space.deferred_bytes += size
        encoded.defer(Deferred(size, _read_again(space, request, point)))
    space.other_bytes = 0
    response.count, response.more = selection.count, selection.more
    encoded.add(response.SerializeToString())
    return encoded


def _read_again(space: Workspace, request: _Range, point: HistoryPoint) -> Iterator[bytes]:
    space.get_state()
    for rows in Selection(space, request, point).batches():
        yield _encoded(request, rows)
        space.get_state()


def _encoded(request: _Range, rows: list[Row]) -> bytes:
    part = kv_pb2.RangeResponse()
    add_rows(part.kvs.add, rows, with_values=not request.keys_only)
    return part.SerializeToString()
