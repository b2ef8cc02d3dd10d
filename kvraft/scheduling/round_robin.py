"""A queue in which connections take turns, so that one with much work delays mostly itself."""

from collections import OrderedDict


class RoundRobin[T]:
    """Keeps the items of each connection in order, and alternates between the connections."""

    def __init__(self) -> None:
        self._lines: OrderedDict[str, OrderedDict[T, None]] = OrderedDict()
        """The items by connection, beginning with the connection whose turn is next."""

    def __bool__(self) -> bool:
        return bool(self._lines)

    def add(self, connection: str, item: T, *, first: bool = False) -> None:
        """Queue an item behind those of its connection, or with `first` ahead of all items."""
        if (line := self._lines.get(connection)) is None:
            line = self._lines[connection] = OrderedDict()
        line[item] = None
        if first:
            line.move_to_end(item, last=False)
            self._lines.move_to_end(connection, last=False)

    def remove(self, connection: str, item: T) -> None:
        line = self._lines[connection]
        del line[item]
        if not line:
            del self._lines[connection]

    def peek(self) -> T:
        """Return the item whose turn is next. The queue must not be empty."""
        return next(iter(next(iter(self._lines.values()))))

    def rotate(self) -> None:
        """Move the connection whose turn is next behind all others."""
        self._lines.move_to_end(next(iter(self._lines)))

    def ahead_of(self, connection: str) -> int:
        """Return an upper bound for the number of turns before a connection's next new item."""
        return (len(self._lines.get(connection, ())) + 1) * len(self._lines)
