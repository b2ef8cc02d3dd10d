"""Searches the history backwards for the changes of some keys, with bounded work per call."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kvraft.core.history import History, Revision

SEARCHED_EVENTS: Final = 16_384
"""Number of events after which a search stops at the next complete revision (about 2 ms)."""


class Search(NamedTuple):
    """One step of a search."""

    changes: Iterator[Revision]
    """The matching events, newest first, each as a revision of its own. The iterator must be used
    before the state changes.
    """
    rest: int | None
    """The newest revision that remains to be searched, or None if the search is complete."""


def search(history: History, edges: Sequence[bytes], after: int, newest: int) -> Search:
    """Search the retained revisions with after < revision <= newest, or the newest part of them.

    `edges` are the sorted keys at which the wanted ranges alternately start and end.
    """
    after = max(after, history.compacted_revision)
    left = SEARCHED_EVENTS
    for chunk in reversed(history.behind(after)[0]):
        left -= bisect_right(chunk.revisions, newest)
        if left <= 0 and (rest := chunk.revisions[0] - 1) > after:
            return Search(_changes(history, edges, rest, newest), rest)
    return Search(_changes(history, edges, after, newest), None)


def _changes(
    history: History, edges: Sequence[bytes], after: int, newest: int
) -> Iterator[Revision]:
    for chunk in reversed(history.behind(after)[0]):
        keys, revisions = chunk.keys, chunk.revisions
        offsets = range(bisect_right(revisions, after), bisect_right(revisions, newest))
        for at in [at for at in reversed(offsets) if bisect_right(edges, keys[at]) & 1]:
            events = (chunk.event(at),)
            yield Revision(revisions[at], chunk.times[at], events, *chunk.origin(at))


def oldest_unix_ms(history: History) -> int:
    """Return the wall-clock time of the oldest retained event, or 0 if it has none."""
    chunks, offset = history.behind(history.compacted_revision)
    return chunks[0].origin(offset)[1] if chunks else 0
