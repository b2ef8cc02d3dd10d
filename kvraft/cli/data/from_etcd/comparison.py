"""Compares the keys of both stores, and decides which keys the import writes or deletes."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto

from kvraft.cli.data.from_etcd.connection import Connection
from kvraft.cli.data.from_etcd.leases import SourceLeases
from kvraft.cli.data.from_etcd.options import Choices
from kvraft.cli.data.from_etcd.reading import Pair, Source, paged, paired, range_of
from kvraft.formats.printable import printable

OWN_PREFIX = b"kvraft/"
"""kvraft's client and commands keep run records, schedules and leaders under this prefix."""
LISTED = 100
"""Maximum number of keys of one kind that `-o json` lists."""
SHOWN = 5
"""Maximum number of keys of one kind that a message lists."""
SHOWN_BYTES = 100


class Kind(Enum):
    NEW = auto()
    SAME = auto()
    DIFFERENT = auto()
    """The stores have the key with different values or leases."""
    EXTRA = auto()
    """Only kvraft has the key."""
    IGNORED = auto()
    """The key has expired in etcd and is not in kvraft, or it is one of kvraft's own keys."""


@dataclass(slots=True)
class Keys:
    """A number of keys, of which only the first are remembered."""

    count: int = 0
    first: list[bytes] = field(default_factory=list)

    def add(self, key: bytes) -> None:
        self.count += 1
        if len(self.first) < LISTED:
            self.first.append(key)

    def __bool__(self) -> bool:
        return self.count > 0

    def __str__(self) -> str:
        names = [
            printable(key[:SHOWN_BYTES]) + "..." * (len(key) > SHOWN_BYTES)
            for key in self.first[:SHOWN]
        ]
        return ", ".join(names + ["..."] * (self.count > SHOWN))


class Comparison:
    """Compares etcd's keys at one revision with kvraft's present keys, as often as needed."""

    def __init__(self, source: Source, target: Connection, choices: Choices) -> None:
        self.source, self.target, self.choices = source, target, choices
        self.leases = SourceLeases(source.connection)
        self.expired = 0
        """The number of etcd's keys that the latest pass left out, because their lease ended."""

    def pairs(self, advance: Callable[[], None]) -> Iterator[tuple[Pair, Kind]]:
        """Yield every key of either store. `advance` is called for each of etcd's keys."""
        self.expired = 0
        targets = paged(self.target.range, range_of(self.source.prefix))
        for found in paired(self.source.entries(), targets):
            pair = found
            if found.source is not None:
                advance()
                if self.leases.has_expired(found.source):
                    self.expired += 1
                    pair = found._replace(source=None)
            yield pair, _kind_of(pair)

    def needs_write(self, kind: Kind) -> bool:
        """Return whether the import writes or deletes a key of this kind."""
        return (
            kind is Kind.NEW
            or (kind is Kind.DIFFERENT and self.choices.overwrite)
            or (kind is Kind.EXTRA and self.choices.delete_extra)
        )

    def is_accepted(self, kind: Kind) -> bool:
        """Return whether a key of this kind may remain as it is after the import."""
        return (
            kind in (Kind.SAME, Kind.IGNORED)
            or (kind is Kind.DIFFERENT and self.choices.skip_existing)
            or (kind is Kind.EXTRA and self.choices.keep_extra)
        )


def _kind_of(pair: Pair) -> Kind:
    key, source, target = pair
    if source is None:
        return Kind.IGNORED if target is None or key.startswith(OWN_PREFIX) else Kind.EXTRA
    if target is None:
        return Kind.NEW
    is_same = (source.value, source.lease) == (target.value, target.lease)
    return Kind.SAME if is_same else Kind.DIFFERENT
