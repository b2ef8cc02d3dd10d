"""Quotas: limits on the number and size of the keys under a prefix, and on a user's leases."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.access_commands import SetQuota
from kvraft.core.format.commands import Reason
from kvraft.core.format.limits import QUOTA_COUNTED_KEYS, QUOTAS, ApplyLimits
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.results import Refused
from kvraft.core.tables.history import Event
from kvraft.core.tables.keyspace import Keyspace


class Quota(NamedTuple):
    """A quota on a key prefix, and its current usage."""

    limit: SetQuota
    used_keys: int
    used_bytes: int
    uncounted: bytes | None = None
    """The first key that `used_bytes` does not include yet, or None if `used_bytes` is exact.

    After a quota is set on a prefix with many keys, each log entry adds up the sizes of some of
    them.
    """


class LeaseQuota(NamedTuple):
    """A user's limit on leases, and the number of leases that the user has."""

    user: str
    max_leases: int
    used: int


Growth = dict[bytes, tuple[int, int, int]]
"""For each quota's prefix, the change in the number of keys, in their size, and in the size of the
keys that `used_bytes` already includes.
"""


class Quotas:
    __slots__ = ("_lengths", "by_prefix", "counting")

    def __init__(self, rows: Iterable[Quota] = ()) -> None:
        self.by_prefix = {row.limit.prefix: row for row in rows}
        self.counting: list[bytes] = []
        """The sorted prefixes of the quotas that have uncounted keys."""
        self._lengths: list[int] = []
        self._index()

    def rows(self) -> tuple[Quota, ...]:
        """Return all quotas, sorted by prefix."""
        return tuple(self.by_prefix[prefix] for prefix in sorted(self.by_prefix))

    def replace(self, command: SetQuota, keyspace: Keyspace, limits: ApplyLimits) -> Refused | None:
        """Set, change or remove a quota."""
        prefix, old = command.prefix, self.by_prefix.get(command.prefix)
        if command.is_removal:
            self.by_prefix.pop(prefix, None)
        elif old is not None:
            self.by_prefix[prefix] = old._replace(limit=command)
        elif len(self.by_prefix) >= QUOTAS:
            return _too_many(f"the store has {QUOTAS} quotas")
        elif len(prefix) not in self._lengths and len(self._lengths) >= limits.prefix_lengths:
            return _too_many(f"the prefixes of quotas have {len(self._lengths)} different lengths")
        else:
            keys = keyspace.count(prefix, prefix_end(prefix))
            self.by_prefix[prefix] = Quota(command, keys, 0, prefix if keys else None)
        self._index()
        return None

    def count_some(self, keyspace: Keyspace) -> None:
        """Add the sizes of a bounded number of existing keys to the usage of newly set quotas."""
        left = QUOTA_COUNTED_KEYS
        while self.counting and left > 0:
            prefix = self.counting[0]
            limit, used_keys, used_bytes, start = self.by_prefix[prefix]
            assert start is not None, prefix
            keys = list(islice(keyspace.between(start, prefix_end(prefix)), left + 1))
            start = keys.pop() if len(keys) > left else None
            records = filter(None, map(keyspace.get, keys))
            used_bytes += sum(map(len, keys)) + sum([len(record[0]) for record in records])
            self.by_prefix[prefix] = Quota(limit, used_keys, used_bytes, start)
            left -= len(keys)
            if start is None:
                del self.counting[0]

    def refuse(self, events: Sequence[Event]) -> Refused | None:
        """Return an error if the events would raise a quota's usage above its limit."""
        return self.refuse_growth(self.growth(events, {}))

    def refuse_growth(self, growth: Growth) -> Refused | None:
        """Return an error if `growth` would raise a quota's usage above its limit.

        The message omits the present use, which depends on keys that the caller may not read.
        """
        for prefix, (keys, size, _) in growth.items():
            limit, used_keys, used_bytes, _ = self.by_prefix[prefix]
            if keys > 0 and limit.max_keys is not None and used_keys + keys > limit.max_keys:
                return _exceeded(prefix, limit.max_keys, "key")
            if size > 0 and limit.max_bytes is not None and used_bytes + size > limit.max_bytes:
                return _exceeded(prefix, limit.max_bytes, "byte")
        return None

    def account(self, growth: Growth) -> None:
        """Update the quotas' usage after a change was applied."""
        for prefix, (keys, _, counted) in growth.items():
            limit, used_keys, used_bytes, start = self.by_prefix[prefix]
            self.by_prefix[prefix] = Quota(limit, used_keys + keys, used_bytes + counted, start)

    def growth(self, events: Iterable[Event], growth: Growth) -> Growth:
        """Add the effect of events to `growth`, and return it."""
        for key, record, before, _ in events:
            added = (record is not None) - (before is not None)
            grown = added * len(key) + (0 if record is None else len(record[0]))
            grown -= 0 if before is None else len(before[0])
            for limit, _, _, uncounted in self._matching(key):
                keys, size, counted = growth.get(limit.prefix, (0, 0, 0))
                counted += grown if uncounted is None or key < uncounted else 0
                growth[limit.prefix] = (keys + added, size + grown, counted)
        return growth

    def _matching(self, key: bytes) -> Iterator[Quota]:
        lengths = self._lengths[: bisect_right(self._lengths, len(key))]
        return filter(None, [self.by_prefix.get(key[:length]) for length in lengths])

    def _index(self) -> None:
        rows = self.by_prefix.items()
        self._lengths = sorted(set(map(len, self.by_prefix)))
        self.counting = sorted([prefix for prefix, row in rows if row.uncounted is not None])


def _too_many(why: str) -> Refused:
    message = f"cannot add the quota: {why}, which is the limit; remove unused quotas"
    return Refused(Reason.ACCESS_LIMIT, message)


def _exceeded(prefix: bytes, limit: int, unit: str) -> Refused:
    amount = f"{limit} {unit}{'' if limit == 1 else 's'}"
    message = (
        f"the write would exceed the quota of {amount} on prefix {shown(prefix)}; delete keys, or"
        " ask an administrator to raise the quota"
    )
    return Refused(Reason.QUOTA_EXCEEDED, message)
