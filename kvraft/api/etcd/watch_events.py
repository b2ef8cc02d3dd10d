"""Converts etcd's watch requests to watches, and events to etcd's encoding.

Concatenating encoded protobuf messages yields the encoding of the merged message. Each event is
therefore encoded once, and all watches reuse those bytes.
"""

from typing import Final, NamedTuple

from kvraft.api.etcd.ranges import add_rows
from kvraft.core.format.etcd_commands import bounds
from kvraft.core.tables.keyspace import Record, prefix_end
from kvraft.etcd import mvcc_pb2, watch_pb2
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft.replica.streams.watcher import Message, Watcher
from kvraft.scheduling.scheduler import Priority, Scheduler

_FIRST_ENCODING: Final = 2
"""Index of the etcd API's two slots in the cache `Change.encoded`: the event without the previous
value, then the event with it.
"""
FILTERS_MAX: Final = 1_000
"""Maximum number of filters of a watch, including repetitions."""


class Creation(NamedTuple):
    """A valid request to create a watch."""

    spec: WatchSpec
    start: int
    """The first revision to send, or 0 for the store's next revision."""
    watch_id: int
    """The ID that the client has chosen, or 0 to let the node choose."""
    progress_notify: bool
    fragment: bool


def creation_of(
    request: watch_pb2.WatchCreateRequest, key_bytes: int, *, needs_leader: bool
) -> Creation | str:
    """Return the watch to create, or the reason for refusing it."""
    start, end = bounds(request.key or b"\0", request.range_end)
    if request.start_revision < 0:
        return "etcdserver: mvcc: required revision has been compacted"
    if start == end:
        return "mvcc: watcher range is empty"
    if max(len(start), len(request.range_end)) > key_bytes + 1:
        return f"kvraft: the watched key is longer than the limit of {key_bytes} bytes"
    if len(request.filters) > FILTERS_MAX:
        return f"kvraft: a watch may have at most {FILTERS_MAX} filters"
    filters = set(request.filters)
    spec = WatchSpec(
        *_keys(start, end),
        previous=request.prev_kv,
        no_puts=request.NOPUT in filters,
        no_deletes=request.NODELETE in filters,
        whole_revisions=True,
        needs_leader=needs_leader,
    )
    return Creation(
        spec, request.start_revision, request.watch_id, request.progress_notify, request.fragment
    )


def _keys(start: bytes, end: bytes | None) -> tuple[Kind, bytes, bytes | None]:
    """Classify a key range as a single key, a prefix or a range, as in kvraft's own API. Events
    find the watches of a single key fastest.
    """
    if end == start + b"\0":
        return Kind.KEY, start, None
    if start == b"\0" and end is None:
        return Kind.PREFIX, b"", None
    if end == prefix_end(start):
        return Kind.PREFIX, start, None
    return Kind.RANGE, start, end


def encoded(change: Change, *, previous: bool) -> bytes:
    """Encode one event as a watch response. The result is cached, and shared by all watches."""
    if (cached := change.encoded[_FIRST_ENCODING + previous]) is not None:
        return cached
    key, record, before, _ = change.event
    response = watch_pb2.WatchResponse()
    event = response.events.add()
    if record is None:
        event.type = mvcc_pb2.Event.DELETE
        event.kv.key, event.kv.mod_revision = key, change.revision
    else:
        fill_key_value(event.kv, key, record)
    if previous and before is not None:
        fill_key_value(event.prev_kv, key, before)
    data = change.encoded[_FIRST_ENCODING + previous] = response.SerializeToString()
    return data


def fill_key_value(into: mvcc_pb2.KeyValue, key: bytes, record: Record) -> None:
    add_rows(lambda: into, ((key, record),))


async def next_message(watcher: Watcher, scheduler: Scheduler) -> Message | None:
    """Return the watch's next message, or None if none is ready. Past events are read at the
    scheduler's bulk priority.
    """
    if watcher.is_behind:
        await scheduler.pause(Priority.BULK)
    return watcher.take()
