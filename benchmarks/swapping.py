"""Benchmark callers that each run compare-and-set on their own key, without conflicts."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from kvraft.cli.testing.workloads import value_of

Known = TypeVar("Known")
"""The type that a store's compare-and-set compares: a revision, a version or a value."""


def key(caller: int) -> str:
    """Return a caller's own key."""
    return f"bench-{caller:08d}"


class Swaps(Generic[Known]):
    """Tracks the expected state of each caller's key, for any store's compare-and-set."""

    def __init__(
        self,
        write: Callable[[str, bytes], Awaitable[Known]],
        swap: Callable[[int, bytes, Known], Awaitable[Known | None]],
    ) -> None:
        """`write` creates a key. `swap` runs compare-and-set on a caller's key, and returns None on
        a conflict.
        """
        self._write = write
        self._swap = swap
        self._known: dict[int, Known] = {}
        self._written = 0

    async def prepare(self, callers: range) -> None:
        """Create the keys of the given callers, unless they exist."""
        new = [caller for caller in callers if caller not in self._known]
        written = await asyncio.gather(*(self._write(key(each), self._value()) for each in new))
        self._known.update(zip(new, written, strict=True))

    async def swap(self, caller: int) -> None:
        """Run one compare-and-set on a caller's key."""
        found = await self._swap(caller, self._value(), self._known[caller])
        if found is None:
            raise RuntimeError(f"unexpected conflict on {key(caller)}, which has only one writer")
        self._known[caller] = found

    def _value(self) -> bytes:
        self._written += 1
        return value_of(self._written)
