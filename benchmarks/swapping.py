"""Callers that swap the value of their own key, each knowing the current one."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from kvraft.cli.testing.workloads import value_of

Known = TypeVar("Known")
"""What a store compares: a revision, a version or a value."""


def key(caller: int) -> str:
    """Return a caller's own key."""
    return f"bench-{caller:08d}"


class Swaps(Generic[Known]):
    """The same for every store, except for how a key is written and swapped."""

    def __init__(
        self,
        write: Callable[[str, bytes], Awaitable[Known]],
        swap: Callable[[int, bytes, Known], Awaitable[Known | None]],
    ) -> None:
        """`write` creates a key; `swap` swaps a caller's key, and returns None if it was not as
        expected.
        """
        self._write = write
        self._swap = swap
        self._known: dict[int, Known] = {}
        self._written = 0

    async def prepare(self, callers: range) -> None:
        """Write the keys that these callers need."""
        new = [caller for caller in callers if caller not in self._known]
        written = await asyncio.gather(*(self._write(key(each), self._value()) for each in new))
        self._known.update(zip(new, written, strict=True))

    async def swap(self, caller: int) -> None:
        """Swap a caller's value once."""
        found = await self._swap(caller, self._value(), self._known[caller])
        if found is None:
            raise RuntimeError(f"{key(caller)} is not as expected, and nobody else writes it")
        self._known[caller] = found

    def _value(self) -> bytes:
        self._written += 1
        return value_of(self._written)
