"""Checks that can reject a write: fencing tokens, invariants and lock-guarded prefixes."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Sequence

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.commands import Fence, GuardPrefix, LockMode, Reason, SetInvariant
from kvraft.core.format.conditions import number
from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft.core.format.results import Refused
from kvraft.core.tables.keyspace import prefix_end
from kvraft.core.tables.locks import LockRequests

# -- Fencing tokens, which are checked before a request's condition and mutation
# A fencing token is valid while it belongs to a current holder of its lock, in any mode. Writing
# under a guarded prefix requires the token of an exclusive holder.


_TOKENS_SHOWN = 4


def refuse_fences(lock_requests: LockRequests, fences: tuple[Fence, ...]) -> Refused | None:
    """Return an error for the first stale fencing token, or None if all are valid."""
    for fence in fences:
        if lock_requests.holder(fence) is None:
            return _stale(lock_requests, fence)
    return None


def exclusive_locks(lock_requests: LockRequests, fences: tuple[Fence, ...]) -> frozenset[bytes]:
    """Return the locks that the caller holds exclusively, as proven by its fencing tokens."""
    return frozenset(
        fence.lock
        for fence in fences
        if lock_requests.holder(fence) is not None
        and lock_requests.locks[fence.lock].held == LockMode.EXCLUSIVE
    )


def _stale(lock_requests: LockRequests, fence: Fence) -> Refused:
    tokens = lock_requests.tokens_of(fence.lock, _TOKENS_SHOWN + 1)
    held = "nobody holds it"
    if tokens:
        names = ", ".join(map(str, tokens[:_TOKENS_SHOWN]))
        more = ", ..." if len(tokens) > _TOKENS_SHOWN else ""
        held = f"it is held with {names}{more}"
    message = f"token {fence.token} of lock {shown(fence.lock)} is not valid: {held}"
    return Refused(Reason.STALE_FENCE, message)


# -- Invariants: constraints on the future values of a key, or of all keys under a prefix
# An invariant constrains the values of one key or of all keys under a prefix. Finding the
# invariants for a write takes one lookup for each distinct prefix length.


class Invariants:
    __slots__ = ("_exact", "_immutable", "_lengths", "_prefixes", "_rows", "count")

    def __init__(self, rows: Sequence[SetInvariant] = ()) -> None:
        self._exact: dict[bytes, SetInvariant] = {}
        self._prefixes: dict[bytes, SetInvariant] = {}
        self._lengths: dict[int, int] = {}  # length -> number of prefixes
        self._immutable: list[tuple[bytes, bool]] = []  # immutable keys and prefixes, sorted
        self.count = 0
        self._rows: tuple[SetInvariant, ...] | None = None
        for row in rows:
            self._add(row)

    def rows(self) -> tuple[SetInvariant, ...]:
        """Return all invariants, sorted by (key, is_prefix)."""
        if self._rows is None:
            rows = (*self._exact.values(), *self._prefixes.values())
            self._rows = tuple(sorted(rows, key=lambda row: (row.key, row.is_prefix)))
        return self._rows

    def replace(self, command: SetInvariant, limits: ApplyLimits) -> bool | Refused:
        """Set, change or remove an invariant; return whether it changed."""
        old = self._table(command).get(command.key)
        wanted = None if command.is_removal else command
        if old == wanted:
            return False
        if old is None and self.count >= limits.invariants:
            message = (
                f"{self.count} invariants are set, the limit invariants is {limits.invariants}"
            )
            return Refused(Reason.TOO_MANY_INVARIANTS, message)
        if old is None and command.is_prefix and len(command.key) not in self._lengths:
            known, most = len(self._lengths), limits.prefix_lengths
            if known >= most:
                message = (
                    f"prefixes of {known} lengths have invariants,"
                    f" the limit prefix_lengths is {most}"
                )
                return Refused(Reason.TOO_MANY_INVARIANTS, message)
        if old is not None:
            self._remove(old)
        if wanted is not None:
            self._add(wanted)
        return True

    def _table(self, row: SetInvariant) -> dict[bytes, SetInvariant]:
        return self._prefixes if row.is_prefix else self._exact

    def _add(self, row: SetInvariant) -> None:
        self._table(row)[row.key] = row
        self.count += 1
        self._rows = None
        if row.is_prefix:
            length = len(row.key)
            self._lengths[length] = self._lengths.get(length, 0) + 1
            # Check prefixes in order of length, so that all nodes report the same violation.
            self._lengths = dict(sorted(self._lengths.items()))
        if row.immutable:
            insort(self._immutable, (row.key, row.is_prefix))

    def _remove(self, row: SetInvariant) -> None:
        del self._table(row)[row.key]
        self.count -= 1
        self._rows = None
        if row.is_prefix:
            length = len(row.key)
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]
        if row.immutable:
            del self._immutable[bisect_left(self._immutable, (row.key, row.is_prefix))]

    # -- checking

    def refuse_write(self, key: bytes, value: bytes, *, exists: bool) -> Refused | None:
        """Return an error if the write would violate an invariant, or None."""
        for row in self._matching(key):
            refused = _refuse_value(row, key, value, exists=exists)
            if refused is not None:
                return refused
        return None

    def refuse_delete(self, key: bytes) -> Refused | None:
        """Return an error if deleting the key would violate an invariant, or None."""
        if not self._immutable:
            return None
        broken = next((row for row in self._matching(key) if row.immutable), None)
        return None if broken is None else _refuse_change(broken, f"key {shown(key)} stays")

    def refuse_delete_range(
        self, start: bytes, end: bytes | None, holds_keys: Callable[[bytes, bytes | None], bool]
    ) -> Refused | None:
        """Return an error if deleting a non-empty range would violate an invariant, or None.

        The cost is proportional to the number of invariants in the range, not the number of keys.
        """
        if not self._immutable:
            return None
        reaching = [row for row in self._prefixes_of(start) if row.immutable]
        first = bisect_left(self._immutable, (start, False))
        last = len(self._immutable) if end is None else bisect_left(self._immutable, (end, False))
        inside = self._immutable[first:last]
        tables = (self._exact, self._prefixes)
        for row in (*reaching, *(tables[is_prefix][key] for key, is_prefix in inside)):
            behind = prefix_end(row.key) if row.is_prefix else row.key + b"\0"
            if end is not None and (behind is None or end < behind):
                behind = end
            if holds_keys(max(start, row.key), behind):
                return _refuse_change(row, "the range holds keys of it, which stay")
        return None

    def _matching(self, key: bytes) -> list[SetInvariant]:
        row = self._exact.get(key)
        return self._prefixes_of(key) if row is None else [row, *self._prefixes_of(key)]

    def _prefixes_of(self, key: bytes) -> list[SetInvariant]:
        size, row_of = len(key), self._prefixes.get
        return [
            row
            for length in self._lengths
            if length <= size and (row := row_of(key[:length])) is not None
        ]


def _refuse_value(row: SetInvariant, key: bytes, value: bytes, *, exists: bool) -> Refused | None:
    if row.immutable and exists:
        return _refuse_change(row, f"key {shown(key)} stays as it is")
    low, high = row.minimum, row.maximum
    if low is None and high is None:
        return None
    current = number(value)
    if current is None:
        return _refuse_change(row, f"the value {shown(value)} is not an int64 in decimal")
    if low is not None and current < low:
        return _refuse_change(row, f"the value {current} is below the minimum {low}")
    if high is not None and current > high:
        return _refuse_change(row, f"the value {current} is above the maximum {high}")
    return None


def _refuse_change(row: SetInvariant, why: str) -> Refused:
    of = "prefix" if row.is_prefix else "key"
    kind = "immutable " if row.immutable else ""
    return Refused(Reason.INVARIANT, f"the {kind}invariant of {of} {shown(row.key)}: {why}")


# -- Guarded prefixes: only the exclusive holder of a lock may write under them
# A guard protects a key prefix: writes under the prefix require a lock. If several guards match a
# key, the one with the longest prefix applies. Finding it takes one lookup per distinct prefix
# length. A range delete is checked per guard, without scanning the whole range.


LOCK_NAME_BYTES = RequestLimits().lock_name_bytes
"""Maximum lock name length shown in errors. It is fixed, so all nodes produce the same text."""

NextKey = Callable[[bytes, bytes | None], bytes | None]
"""A function that returns the first key with start <= key < end, or None."""


class Guards:
    __slots__ = ("_by_prefix", "_lengths", "_prefixes", "count")

    def __init__(self, rows: Iterable[GuardPrefix] = ()) -> None:
        self._by_prefix: dict[bytes, GuardPrefix] = {}
        self._prefixes: list[bytes] = []  # sorted
        self._lengths: dict[int, int] = {}  # length -> number of prefixes; longest first
        self.count = 0
        for row in rows:
            self._add(row)

    def rows(self) -> tuple[GuardPrefix, ...]:
        """Return all lock-guarded prefixes, in sorted order."""
        return tuple(self._by_prefix[prefix] for prefix in self._prefixes)

    def replace(self, command: GuardPrefix, limits: ApplyLimits) -> bool | Refused:
        """Set, change or remove the lock that guards a prefix; return whether anything changed."""
        old = self._by_prefix.get(command.prefix)
        wanted = None if command.is_removal else command
        if old == wanted:
            return False
        refused = self._refuse_more(command.prefix, limits) if old is None else None
        if refused is not None:
            return refused
        if old is not None:
            self._remove(old.prefix)
        if wanted is not None:
            self._add(wanted)
        return True

    def _refuse_more(self, prefix: bytes, limits: ApplyLimits) -> Refused | None:
        if self.count >= limits.guards:
            message = f"{self.count} prefixes are guarded, the limit guards is {limits.guards}"
            return Refused(Reason.TOO_MANY_GUARDS, message)
        known, most = len(self._lengths), limits.prefix_lengths
        if len(prefix) in self._lengths or known < most:
            return None
        message = f"prefixes of {known} lengths are guarded, the limit prefix_lengths is {most}"
        return Refused(Reason.TOO_MANY_GUARDS, message)

    def _add(self, row: GuardPrefix) -> None:
        self.count += 1
        self._by_prefix[row.prefix] = row
        insort(self._prefixes, row.prefix)
        length = len(row.prefix)
        self._lengths[length] = self._lengths.get(length, 0) + 1
        self._lengths = dict(sorted(self._lengths.items(), reverse=True))

    def _remove(self, prefix: bytes) -> None:
        self.count -= 1
        del self._by_prefix[prefix]
        del self._prefixes[bisect_left(self._prefixes, prefix)]
        length = len(prefix)
        self._lengths[length] -= 1
        if not self._lengths[length]:
            del self._lengths[length]

    # -- checking

    def refuse(self, key: bytes, held: frozenset[bytes]) -> Refused | None:
        """Return an error if modifying `key` requires a lock that the caller does not hold."""
        row = self._deciding(key)
        return None if row is None or _lock(row, key) in held else _refused(row, key)

    def refuse_range(
        self, start: bytes, end: bytes | None, held: frozenset[bytes], next_key: NextKey
    ) -> Refused | None:
        """Return an error if modifying a range requires a lock that the caller does not hold.

        A prefix that is protected by a single lock is checked once. A prefix in which each key has
        its own lock is checked key by key, until the first failure.
        """
        at: bytes | None = start
        while at is not None and (end is None or at < end):
            key = next_key(at, end)
            if key is None:
                return None
            row = self._deciding(key)
            if row is not None and _lock(row, key) not in held:
                return _refused(row, key)
            at = key + b"\0" if row is not None and row.per_key else self._behind(key, row)
        return None

    def _behind(self, key: bytes, row: GuardPrefix | None) -> bytes | None:
        """Return the next start or end of a lock-protected prefix after `key`, or None."""
        number = bisect_right(self._prefixes, key)
        begins = self._prefixes[number] if number < len(self._prefixes) else None
        ends = None if row is None else prefix_end(row.prefix)
        if begins is None or ends is None:
            return begins or ends
        return min(begins, ends)

    def _deciding(self, key: bytes) -> GuardPrefix | None:
        size = len(key)
        for length in self._lengths:
            row = self._by_prefix.get(key[:length]) if length <= size else None
            if row is not None:
                return row
        return None


def _lock(row: GuardPrefix, key: bytes) -> bytes:
    return key if row.lock is None else row.lock


def _refused(row: GuardPrefix, key: bytes) -> Refused:
    prefix, lock = shown(row.prefix), _lock(row, key)
    if len(lock) > LOCK_NAME_BYTES:
        message = (
            f"prefix {prefix} is guarded by a lock for each key: key {shown(key)} of {len(key)}"
            f" bytes can never be written, the limit lock_name_bytes is {LOCK_NAME_BYTES}"
        )
    else:
        message = (
            f"prefix {prefix} is guarded: key {shown(key)} needs the fence of the exclusive"
            f" holder of lock {shown(lock)}"
        )
    return Refused(Reason.FENCE_REQUIRED, message)
