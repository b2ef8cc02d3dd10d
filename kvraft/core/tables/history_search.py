"""Searches the history for the changes of some keys, with bounded work per call."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from kvraft.core.format.limits import LARGE_EVENTS
from kvraft.core.tables.history import CAUSES, Chunk, Event, EventFields, History, Origin, Revision
from kvraft.core.tables.large_events import LargeEvents, Part

SEARCHED_EVENTS: Final = 16_384
"""Number of events after which a search stops at the next complete revision (about 2 ms)."""
SCANNED_EVENTS: Final = 4_096
"""Number of events that one step of a scan adds to the index by key (about 2 ms)."""
LOOKUP_EVENTS: Final = 8
"""Cost of looking up a range in a chunk's index, as the number of events indexed in that time."""

# -- Forwards, for a watch
# All watches share each chunk's index by key. Only the first watch that needs a chunk passes over
# its events, and the others look up their own keys.


class Scan(NamedTuple):
    """The result of one step of a forward scan through the history."""

    revisions: Iterator[Revision]
    """The revisions with matching events, oldest first. Each holds only its matching events.

    The iterator must be used before the state changes.
    """
    through: int
    """The newest revision that the step covers."""


def scan(history: History, start: bytes, end: bytes | None, after: int, newest: int) -> Scan:
    """Find the next events with start <= key < end after the revision `after`, in one step.

    The history must still hold all events after `after`. `newest` is the store's revision. Within a
    large revision, a step may return no events and only extend the index by key.
    """
    chunks, left, has_indexed = history.behind(after)[0], SCANNED_EVENTS, False
    for count, chunk in enumerate(chunks):
        if left <= 0:
            through = max(chunk.revisions[0] - 1, after)
            if has_indexed or through > after:
                return Scan(_matching(chunks[:count], start, end, after, through), through)
        indexed = chunk.index()
        left -= indexed + LOOKUP_EVENTS
        has_indexed |= indexed > 0
    return Scan(_matching(chunks, start, end, after, newest), newest)


def _matching(
    chunks: list[Chunk], start: bytes, end: bytes | None, after: int, through: int
) -> Iterator[Revision]:
    def pieces() -> Iterator[tuple[int, Chunk, Sequence[int]]]:
        """Yield the matching offsets of each revision in each chunk."""
        for chunk in chunks:
            found, revisions = chunk.offsets_of(start, end), chunk.revisions
            if len(found) == len(chunk) and after < revisions[0] == revisions[-1] <= through:
                yield revisions[0], chunk, range(len(chunk))
            elif found:
                offsets, revision_at = sorted(found), revisions.__getitem__
                first = bisect_right(offsets, after, key=revision_at)
                last = bisect_right(offsets, through, key=revision_at)
                for number, same in groupby(offsets[first:last], key=revision_at):
                    yield number, chunk, list(same)

    for number, group in groupby(pieces(), key=itemgetter(0)):
        parts = list(group)
        _, chunk, offsets = parts[0]
        at = offsets[0]
        events: Sequence[Event]
        if len(parts) > 1 and sum([len(offsets) for _, _, offsets in parts]) > LARGE_EVENTS:
            events = LargeEvents(Part(it.event, offsets, it.records) for _, it, offsets in parts)
        else:
            events = tuple([it.event(offset) for _, it, offsets in parts for offset in offsets])
        yield Revision(number, chunk.times[at], events, *chunk.origin(at))


# -- Backwards, for a page of past changes


type PastChange = tuple[int, EventFields, Origin]
"""An event with its revision and origin. Plain tuples are cheaper to create than named ones."""


class Search(NamedTuple):
    """The result of one step of a backward search through the history."""

    changes: Iterator[PastChange]
    """The matching events, newest first. The iterator must be used before the state changes."""
    rest: int | None
    """The newest revision that remains to be searched, or None if the search is complete."""


def search(
    history: History, edges: Sequence[bytes], after: int, newest: int, before: bytes = b""
) -> Search:
    """Search the revisions with after < revision <= newest, newest first, with bounded work.

    Only revisions that the history still holds are searched, and one call may cover only the newest
    of them. `edges` are the sorted keys at which the wanted ranges alternately start and end. If
    the key `before` is given, the revision `newest` contributes only the events that precede this
    key's event.
    """
    if before and not bisect_right(edges, before) & 1:  # the caller may not know of this key
        newest, before = newest - 1, b""
    after = max(after, history.compacted_revision)
    left = SEARCHED_EVENTS
    for chunk in reversed(history.behind(after)[0]):
        left -= bisect_right(chunk.revisions, newest)
        if left <= 0 and (rest := chunk.revisions[0] - 1) > after:
            return Search(_changes(history, edges, rest, newest, before), rest)
    return Search(_changes(history, edges, after, newest, before), None)


def _changes(
    history: History, edges: Sequence[bytes], after: int, newest: int, before: bytes
) -> Iterator[PastChange]:
    for chunk in reversed(history.behind(after)[0]):
        keys, revisions = chunk.keys, chunk.revisions
        end = bisect_right(revisions, newest)
        if before:
            first = bisect_left(revisions, newest)
            try:
                end, before = keys.index(before, first, end), b""
            except ValueError:
                end = first
        offsets = range(bisect_right(revisions, after), end)
        records, befores, causes = chunk.records, chunk.befores, chunk.causes
        for at in reversed(offsets):
            if bisect_right(edges, keys[at]) & 1:
                event = keys[at], records[at], befores[at], CAUSES[causes[at]]
                yield revisions[at], event, chunk.origin(at)
