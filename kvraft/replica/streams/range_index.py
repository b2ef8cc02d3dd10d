"""An index of key ranges that finds the ranges which contain a key."""

from bisect import bisect_left, bisect_right
from functools import total_ordering
from itertools import accumulate
from typing import Any, Final

NODE_ENTRIES: Final = 32
"""A node of the tree splits when it has more entries. A lookup scans a node only if the node holds
a match, so this number also bounds the work per match and level.
"""


@total_ordering
class _Unbounded:
    """The end of a range without an upper bound, which is above every key."""

    def __gt__(self, other: object) -> bool:
        return other is not self


_UNBOUNDED: Final = _Unbounded()
_Span = tuple[bytes, Any]
"""A range's start, and its exclusive end or `_UNBOUNDED`."""


class _Node:
    """A B-tree node with entries sorted by range. Entries are child nodes, or ranges in a leaf."""

    __slots__ = ("ends", "entries", "is_leaf", "reach", "spans", "starts")

    def __init__(self, *, is_leaf: bool) -> None:
        self.is_leaf = is_leaf
        self.entries: list[Any] = []
        """In an inner node, the child nodes. In a leaf, the list of items for each range."""
        self.spans: list[_Span] = []
        """The first range of each entry."""
        self.starts: list[bytes] = []
        self.ends: list[Any] = []
        """For each entry, the highest end of any range in that entry."""
        self.reach: list[Any] = []
        """For each entry, the highest end of any range in that entry or an earlier entry."""

    def splice(self, first: int, last: int, rows: list[tuple[Any, _Span, Any]]) -> None:
        """Replace `entries[first:last]` by `rows` of (entry, first range, highest end)."""
        self.entries[first:last] = [row[0] for row in rows]
        self.spans[first:last] = [row[1] for row in rows]
        self.starts[first:last] = [row[1][0] for row in rows]
        self.ends[first:last] = [row[2] for row in rows]
        self.reach = list(accumulate(self.ends, max))

    def insert(self, at: int, entry: Any, span: _Span) -> None:
        """Insert a range's entry into a leaf."""
        start, end = span
        self.entries.insert(at, entry)
        self.spans.insert(at, span)
        self.starts.insert(at, start)
        self.ends.insert(at, end)
        self.reach.insert(at, self.reach[at - 1] if at else end)
        self.extend_reach(at, end)

    def extend_reach(self, at: int, end: Any) -> None:
        """Update `ends` and `reach` after a range that ends at `end` was added to entry `at`."""
        self.ends[at] = max(self.ends[at], end)
        reach = self.reach
        reach[at] = max(reach[at], end)
        while (at := at + 1) < len(reach) and end > reach[at]:
            reach[at] = end

    def rows(self) -> list[tuple[Any, _Span, Any]]:
        """Return the (node, first range, highest end) tuples that the parent stores for this node.

        An empty node has no tuple. An overfull node is split, and has two.
        """
        nodes = [self] if self.entries else []
        if len(self.entries) > NODE_ENTRIES:
            half, upper = len(self.entries) // 2, _Node(is_leaf=self.is_leaf)
            upper.splice(0, 0, list(zip(self.entries, self.spans, self.ends, strict=True))[half:])
            self.splice(half, len(self.entries), [])
            nodes.append(upper)
        return [(node, node.spans[0], node.reach[-1]) for node in nodes]


class RangeIndex[T]:
    """An interval tree: a B-tree sorted by range start that stores each subtree's highest end."""

    def __init__(self) -> None:
        self._root = _Node(is_leaf=True)

    def __bool__(self) -> bool:
        return bool(self._root.entries)

    def add(self, start: bytes, end: bytes | None, item: T) -> None:
        """Add an item for the keys with start <= key < end. An end of None is unbounded."""
        span = (start, _UNBOUNDED if end is None else end)
        leaf, path = self._descend(span)
        at = bisect_left(leaf.spans, span)
        if leaf.spans[at : at + 1] == [span]:
            leaf.entries[at].append(item)
            return
        leaf.insert(at, [item], span)
        for node, number in path:
            node.extend_reach(number, span[1])
        if not at or len(leaf.entries) > NODE_ENTRIES:
            self._repair(path)

    def remove(self, start: bytes, end: bytes | None, item: T) -> None:
        """Remove an item that was added with the same range."""
        span = (start, _UNBOUNDED if end is None else end)
        leaf, path = self._descend(span)
        at = bisect_left(leaf.spans, span)
        leaf.entries[at].remove(item)
        if not leaf.entries[at]:
            leaf.splice(at, at + 1, [])
            self._repair(path)

    def containing(self, key: bytes) -> list[T]:
        """Return the items whose range contains the key."""
        found: list[T] = []
        nodes = [self._root]
        for node in nodes:
            at = bisect_right(node.starts, key) - 1
            while at >= 0 and node.reach[at] > key:
                if node.ends[at] > key:
                    if node.is_leaf:
                        found += node.entries[at]
                    else:
                        nodes.append(node.entries[at])
                at -= 1
        return found

    def containing_any(self, keys: list[bytes]) -> list[T]:
        """Return the items whose range contains at least one of the sorted keys."""
        found: list[T] = []
        nodes = [self._root]
        for node in nodes:
            for start, end, entry in zip(node.starts, node.ends, node.entries, strict=True):
                if (at := bisect_left(keys, start)) < len(keys) and end > keys[at]:
                    if node.is_leaf:
                        found += entry
                    else:
                        nodes.append(entry)
        return found

    def _descend(self, span: _Span) -> tuple[_Node, list[tuple[_Node, int]]]:
        """Return the leaf for a range, and the path to it as (node, child position) pairs."""
        node, path = self._root, []
        while not node.is_leaf:
            at = max(bisect_right(node.spans, span) - 1, 0)
            path.append((node, at))
            node = node.entries[at]
        return node, path

    def _repair(self, path: list[tuple[_Node, int]]) -> None:
        """Update the ancestors of a changed leaf, stopping at the first that is unaffected."""
        for node, at in reversed(path):
            rows = node.entries[at].rows()
            if rows == [(node.entries[at], node.spans[at], node.ends[at])]:
                return
            node.splice(at, at + 1, rows)
        if len(rows := self._root.rows()) > 1:
            self._root = _Node(is_leaf=False)
            self._root.splice(0, 0, rows)
        while len(self._root.entries) == 1 and not self._root.is_leaf:
            self._root = self._root.entries[0]
