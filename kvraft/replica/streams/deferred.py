"""Changes that are matched to one topic at a time, because matching all would stall the node."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse, groupby

from kvraft.core.tables.history import Revision
from kvraft.core.tables.large_events import CommandEvents
from kvraft.replica.streams.topics import Change, Chunk, LargeChunk, Topic


class Deferred:
    """The changes that follow the revision `after`."""

    def __init__(self, after: int, events: Batch | LargeRevision | None) -> None:
        self.after = after
        self.events = events
        """None if the watches must read these changes from the store's history."""
        self.topics = 0
        """The number of topics that have yet to be matched."""


class LargeRevision:
    """The events of a command that was applied in steps."""

    def __init__(self, revision: Revision, events: CommandEvents) -> None:
        self._revision, self._events = revision, events

    def chunks_of(self, topic: Topic) -> Iterator[Chunk]:
        """Yield the topic's events, if it has any."""
        found = self._events.between(topic.keys.start, topic.keys.end)
        if found is not None and (wanted := topic.spec.wanted(found)):
            yield LargeChunk(self._revision, wanted)


class Batch:
    """The events of consecutive revisions, indexed by key."""

    def __init__(self, revisions: Sequence[Revision]) -> None:
        self._changes = changes = [
            Change(number, event, user, unix_ms)
            for number, _, events, user, unix_ms in revisions
            for event in events
        ]
        # With these columns, `chunks_of` runs no Python code for each event.
        self._revisions = [each.revision for each in changes]
        self._sizes = [[each.size(previous=it) for each in changes] for it in (False, True)]
        self._are_puts = [each.event.record is not None for each in changes]
        keys = [each.event.key for each in changes]
        self._by_key = sorted(range(len(keys)), key=keys.__getitem__)
        self.keys = sorted(keys)
        self.size_bytes = sum(self._sizes[False])

    def chunks_of(self, topic: Topic) -> Iterator[Chunk]:
        """Yield the topic's events in their original order, with one chunk for each revision."""
        spec, keys, (_, start, end) = topic.spec, self.keys, topic.keys
        last = None if end is None else bisect_left(keys, end)
        offsets: Iterable[int] = sorted(self._by_key[bisect_left(keys, start) : last])
        if spec.no_deletes:
            offsets = filter(self._are_puts.__getitem__, offsets)
        if spec.no_puts:
            offsets = filterfalse(self._are_puts.__getitem__, offsets)
        for revision, group in groupby(offsets, self._revisions.__getitem__):
            same = list(group)
            size = sum(map(self._sizes[spec.previous].__getitem__, same))
            yield Chunk(revision, list(map(self._changes.__getitem__, same)), size)
