"""A cache of past events, which lets the watches of the same keys read and encode them once."""

from bisect import bisect_right, insort
from collections import OrderedDict
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

_AFTER: Final = attrgetter("after")


@dataclass(frozen=True, slots=True, eq=False)
class Page[T]:
    """All events of one group of watches with after < revision <= through."""

    after: int
    through: int
    items: list[T]
    size_bytes: int


class Pages[K, T]:
    """The most recently used pages of each group of watches.

    A watch that reads a cached page continues at the page's end. Watches that resume at different
    revisions therefore soon ask for the same pages.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.size_bytes = 0
        self._limit_bytes = limit_bytes
        self._by_group: dict[K, list[Page[T]]] = {}
        self._by_use: OrderedDict[Page[T], K] = OrderedDict()

    def find(self, group: K, revision: int) -> Page[T] | None:
        """Return the cached page with the events that directly follow `revision`, or None."""
        pages = self._by_group.get(group, ())
        at = bisect_right(pages, revision, key=_AFTER) - 1
        if at < 0 or pages[at].through <= revision:
            return None
        self._by_use.move_to_end(pages[at])
        return pages[at]

    def add(self, group: K, page: Page[T]) -> None:
        """Cache a page, and evict the least recently used pages to make room.

        A page that exceeds the cache's size limit is kept until the next page is added, so that it
        can be sent in parts.
        """
        while self._by_use and self.size_bytes + page.size_bytes > self._limit_bytes:
            unused, owner = self._by_use.popitem(last=False)
            self.size_bytes -= unused.size_bytes
            self._by_group[owner].remove(unused)
        insort(self._by_group.setdefault(group, []), page, key=_AFTER)
        self._by_use[page] = group
        self.size_bytes += page.size_bytes

    def discard(self, group: K) -> None:
        """Drop all pages of a group."""
        for page in self._by_group.pop(group, ()):
            del self._by_use[page]
            self.size_bytes -= page.size_bytes
