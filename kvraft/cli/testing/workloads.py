"""The benchmark operations, shared by `kvraft bench` and the store comparisons in `benchmarks/`."""

import asyncio
from collections.abc import Mapping

from kvraft.cli.testing.closed_loop import Operation
from kvraft_client import actions
from kvraft_client._results.keys import Entry
from kvraft_client.errors import NotApplied
lazy from kvraft_client import AsyncClient

VALUE_BYTES = 256


def value_of(number: int) -> bytes:
    """Return a unique value of `VALUE_BYTES` bytes."""
    return b"%016d" % number + b"v" * (VALUE_BYTES - 16)


class Workloads:
    """Benchmark operations. Each caller has its own key or lock, but `update` shares one key."""

    def __init__(self, client: AsyncClient, prefix: str) -> None:
        self.operations: Mapping[str, Operation] = {
            "cas": self._cas,
            "put": self._put,
            "read": self._read,
            "update": self._update,
            "lock": self._lock,
        }
        self._client = client
        self._prefix = prefix
        self._written = 0
        self._entries: dict[int, Entry] = {}

    async def prepare(self, callers: int) -> None:
        """Write the key of each caller, so that all operations measure an existing key."""
        writes = (self._put(caller) for caller in range(callers))
        for error in await asyncio.gather(*writes, return_exceptions=True):
            if error is not None:
                raise error

    def _key(self, caller: int) -> str:
        return f"{self._prefix}{caller:08d}"

    def _value(self) -> bytes:
        self._written += 1
        return value_of(self._written)

    async def _put(self, caller: int) -> None:
        self._entries[caller] = await self._client.put(self._key(caller), self._value())

    async def _cas(self, caller: int) -> None:
        """Compare-and-set against the value written last, which avoids a read before each write."""
        key = self._key(caller)
        expected = self._entries.pop(caller, None) or await self._client.get(key)
        self._entries[caller] = await self._client.cas(key, self._value(), expect=expected)

    async def _read(self, caller: int) -> None:
        if await self._client.get(self._key(caller)) is None:
            raise NotApplied(f"another client has deleted the benchmark key {self._key(caller)}")

    async def _update(self, _: int) -> None:
        await self._client.update(f"{self._prefix}sum", actions.add(1))

    async def _lock(self, caller: int) -> None:
        async with self._client.lock(self._key(caller)):
            pass
