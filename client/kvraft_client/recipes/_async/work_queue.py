"""A work queue by key: items of one key one at a time and in order, different keys in parallel."""

from collections.abc import Awaitable, Callable
from uuid import uuid4

from kvraft_client import operations
from kvraft_client._async.client import AsyncClient
from kvraft_client._async.locks import AsyncLock
from kvraft_client.conditions import exists
from kvraft_client.errors import InvalidRequest, LockLost
from kvraft_client.operations import Operation
from kvraft_client.recipes.effects import operations_in
from kvraft_client.values import Entry

Handle = Callable[[str, bytes], Awaitable[object]]
"""Processes an item, given its key and body; it may return operations to apply in the store."""


class AsyncWorkQueue:
    """Items `PREFIX/KEY/ID`, until they are done; a worker holds the lock `PREFIX/KEY`."""

    def __init__(self, kv: AsyncClient, prefix: str, *, ttl: float = 10.0) -> None:
        """Use the items under `prefix`. `ttl`: seconds until the key of a dead worker is free."""
        self._kv, self._items, self._ttl = kv, f"{prefix}/", ttl

    def item(self, key: str, body: bytes, item_id: str | None = None) -> Operation:
        """Create the operation that adds an item, for use in your own transaction."""
        if not key or "/" in key:
            raise InvalidRequest(
                f"the key of an item must be non-empty and without '/', not {key!r}"
            )
        return operations.put(f"{self._items}{key}/{item_id or uuid4().hex}", body)

    async def add(self, key: str, body: bytes, item_id: str | None = None) -> None:
        """Add an item at the end of its key's queue; with an ID, retries within ten minutes add it
        once.
        """
        once = None if item_id is None else f"{self._items}{key}/{item_id}"
        await self._kv.txn(then=[self.item(key, body, item_id)], idempotency_key=once)

    async def waiting(self, key: str | None = None) -> list[Entry]:
        """Return the unfinished items of one key or of all, oldest first."""
        prefix = self._items if key is None else f"{self._items}{key}/"
        found = [entry async for entry in self._kv.list(prefix)]
        return sorted(found, key=lambda entry: (entry.create_revision, entry.key))

    async def work(self, handle: Handle) -> int:
        """Process the items of every key that no other worker holds; return how many were done.

        Operations that `handle` returns are applied in the transaction that removes the item; any
        other return value is ignored. An error of `handle` ends the call, and that item and later
        ones stay in the queue.
        """
        keys = dict.fromkeys(self._key_of(entry) for entry in await self.waiting())
        done = 0
        for key in keys:
            lock = await self._kv.try_lock(self._items + key, ttl=self._ttl)
            if lock is not None:
                # Not `with`, which warns if the lock is lost: here the fence on every write is
                # enough.
                try:
                    done += await self._do(key, handle, lock)
                finally:
                    await lock.release()
        return done

    async def _do(self, key: str, handle: Handle, lock: AsyncLock) -> int:
        done = 0
        for entry in await self.waiting(key):
            effects = operations_in(handle, await handle(key, entry.value))
            removal = [operations.delete(entry.key), *effects]
            try:
                result = await self._kv.txn(when=exists(entry.key), then=removal, fence=lock)
            except LockLost:
                break  # another worker continues from this item
            done += result.succeeded
        return done

    def _key_of(self, entry: Entry) -> str:
        return entry.key.decode().removeprefix(self._items).split("/")[0]
