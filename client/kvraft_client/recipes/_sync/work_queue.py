# Generated from _async/work_queue.py by scripts/generate_sync_client.py: do not edit.
"""A work queue that processes the items of one key in order, and different keys in parallel."""

from collections.abc import Callable
from uuid import uuid4

from kvraft_client import operations
from kvraft_client._sync.client import Client
from kvraft_client._sync.locks import Lock
from kvraft_client.conditions import exists
from kvraft_client.errors import InvalidRequest, LockLost
from kvraft_client.operations import Operation
from kvraft_client.recipes.effects import operations_in
from kvraft_client.values import Entry

Handle = Callable[[str, bytes], object]
"""A handler that receives an item's key and body. It may return operations to apply in the
store.
"""


class WorkQueue:
    """A queue that processes the items of one key in order, and different keys in parallel.

    Items are grouped by a key that you choose. Each unfinished item is stored under
    `PREFIX/KEY/ID`, and a worker holds the lock `PREFIX/KEY` while it processes that group's items.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        ttl: Seconds until the lock of a dead worker is released.
    """

    def __init__(self, kv: Client, prefix: str, *, ttl: float = 10.0) -> None:
        self._kv, self._items, self._ttl = kv, f"{prefix}/", ttl

    def item(self, key: str, body: bytes, item_id: str | None = None) -> Operation:
        """Return the operation that adds an item, for use in your own transaction.

        Args:
            key: The ordering key, such as a customer ID.
            body: The item's content.
            item_id: The item's ID. Defaults to a random ID.

        Raises:
            InvalidRequest: `key` is empty or contains "/".
        """
        if not key or "/" in key:
            raise InvalidRequest(
                f"the key of an item must be non-empty and contain no '/', not {key!r}"
            )
        return operations.put(f"{self._items}{key}/{item_id or uuid4().hex}", body)

    def add(self, key: str, body: bytes, item_id: str | None = None) -> None:
        """Add an item after the other items of its key.

        Args:
            key: The ordering key, such as a customer ID.
            body: The item's content.
            item_id: The item's ID. Defaults to a random ID. Calls with the same ID within ten
                minutes add the item only once.

        Raises:
            InvalidRequest: `key` is empty or contains "/".
        """
        once = None if item_id is None else f"{self._items}{key}/{item_id}"
        self._kv.txn(then=[self.item(key, body, item_id)], idempotency_key=once)

    def waiting(self, key: str | None = None) -> list[Entry]:
        """Return the unfinished items, oldest first.

        Args:
            key: Return only the items of this ordering key. Defaults to all items.
        """
        prefix = self._items if key is None else f"{self._items}{key}/"
        found = [entry for entry in self._kv.list(prefix)]
        return sorted(found, key=lambda entry: (entry.create_revision, entry.key))

    def work(self, handle: Handle) -> int:
        """Process the items of every key that no other worker has locked.

        Args:
            handle: A function that is called with each item's key and body. Operations that it
                returns are applied in the transaction that removes the item; any other return value
                is ignored. If it raises an exception, `work` raises that exception and the item
                stays in the queue. To skip a bad item, catch the exception in the handler.

        Returns:
            The number of items that this call completed.
        """
        keys = dict.fromkeys(self._key_of(entry) for entry in self.waiting())
        done = 0
        for key in keys:
            lock = self._kv.try_lock(self._items + key, ttl=self._ttl)
            if lock is not None:
                # Do not use `with lock:`, which warns if the lock is lost. Losing the lock is
                # harmless here, because every write is protected by the lock's fencing token.
                try:
                    done += self._do(key, handle, lock)
                finally:
                    lock.release()
        return done

    def _do(self, key: str, handle: Handle, lock: Lock) -> int:
        done = 0
        for entry in self.waiting(key):
            effects = operations_in(handle, handle(key, entry.value))
            removal = [operations.delete(entry.key), *effects]
            try:
                result = self._kv.txn(when=exists(entry.key), then=removal, fence=lock)
            except LockLost:
                break  # another worker will process the remaining items of this key
            done += result.succeeded
        return done

    def _key_of(self, entry: Entry) -> str:
        return entry.key.decode().removeprefix(self._items).split("/")[0]
