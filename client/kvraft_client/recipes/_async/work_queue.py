"""A work queue that processes the items of one key in order, and different keys in parallel."""

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

from kvraft_client import AsyncClient, AsyncLock, Entry, operations
from kvraft_client.conditions import mod_revision
from kvraft_client.errors import InvalidRequest, KvraftError, LockLost
from kvraft_client.operations import Operation
from kvraft_client.recipes._async.blockers import Blockers, oldest_first
from kvraft_client.recipes._async.commits import commit_if
from kvraft_client.recipes.effects import StopOn, operations_in, stop_classes
from kvraft_client.recipes.nesting import check_depth, check_new_id
from kvraft_client.recipes.toolkit import as_switch, checked_client, claim_prefix, new_id, random

_LOG = logging.getLogger("kvraft_client")

Handle = Callable[[str, bytes], Awaitable[object]]
"""A handler that receives an item's key and body. It may return operations to apply in the
store.
"""
LISTINGS_MAX = 3
"""Maximum number of times that one call lists a key's items, if producers keep replacing them."""
FIRST_PAGE = 32
"""Number of items that a worker lists at first. Each free key adds as many to the later pages."""


class _TakenOverError(Exception):
    """A key's lock is lost, so another worker will process its remaining items."""


class AsyncWorkQueue:
    """A queue that processes the items of one key in order, and different keys in parallel.

    Items are grouped by a key that you choose. Each unfinished item is stored under
    `PREFIX/KEY/ID`, and a worker holds the lock `PREFIX/KEY` while it processes that group's items.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        ttl: Seconds until the lock of a dead worker is released.
        nested_ids: Declares that every key under the prefix belongs to this queue, so that IDs may
            contain "/". By default, the queue refuses such IDs and keys, because they could be
            those of a recipe with a longer prefix.
    """

    def __init__(
        self,
        kv: AsyncClient,
        prefix: str,
        *,
        ttl: float | timedelta = 10.0,
        nested_ids: bool = False,
    ) -> None:
        self._kv = checked_client(kv, AsyncClient, "WorkQueue")
        self._items, self._ttl = f"{prefix}/", ttl
        self._prefix_claim = claim_prefix(kv, "WorkQueue", prefix)
        self._has_nested_ids = as_switch("nested_ids", nested_ids)
        self._blockers = Blockers(self._kv)

    def item(self, key: str, body: str | bytes, item_id: str | None = None) -> Operation:
        """Return the operation that adds an item, for use in your own transaction.

        Args:
            key: The ordering key, such as a customer ID.
            body: The item's content.
            item_id: The item's ID. The item replaces an unfinished item with the same key and ID,
                and takes its position. Items of one transaction are processed in the order of their
                IDs. The default IDs are unique, and ascend with each call.

        Raises:
            InvalidRequest: `key` is empty or contains "/", or the ID contains "/" and `nested_ids`
                is not set.
        """
        if not key or "/" in key:
            raise InvalidRequest(
                f"the key of an item must be non-empty and contain no '/', not {key!r}"
            )
        if not self._has_nested_ids:
            check_new_id("item_id", item_id)
        return operations.put(f"{self._items}{key}/{item_id or new_id()}", body)

    async def add(self, key: str, body: str | bytes, item_id: str | None = None) -> None:
        """Add an item after the other items of its key.

        Args:
            key: The ordering key, such as a customer ID.
            body: The item's content.
            item_id: The item's ID. Defaults to a unique ID. Calls with the same ID within ten
                minutes add the item only once.

        Raises:
            InvalidRequest: `key` is empty or contains "/", or the ID contains "/" and `nested_ids`
                is not set.
        """
        once = None if item_id is None else f"{self._items}{key}/{item_id}"
        await self._kv.txn(then=[self.item(key, body, item_id)], idempotency_key=once)

    async def waiting(self, key: str | None = None) -> list[Entry]:
        """Return the unfinished items, oldest first.

        Args:
            key: Return only the items of this ordering key. Defaults to all items.
        """
        prefix = self._items if key is None else f"{self._items}{key}/"
        return oldest_first([entry async for entry in self._kv.list(prefix)])

    async def work(self, handle: Handle, *, stop_on: StopOn = ()) -> int:
        """Process the items of every key that no other worker has locked.

        Args:
            handle: A function that is called with each item's key and body. Operations that it
                returns are applied in the transaction that removes the item; any other return value
                is ignored. If it raises an exception, or the store rejects its operations, the item
                stays in the queue and blocks its key. `work` serves the other keys, and then raises
                the first such error. It logs the later errors.
            stop_on: An exception class or a tuple of them, such as a task's time limit. Such an
                exception ends the call at once and is raised; earlier errors are logged. The
                unfinished item stays in the queue. `Exception` ends the call at the first error.

        Returns:
            The number of items that this call completed.

        Raises:
            InvalidRequest: An item is deeper than `PREFIX/KEY/ID`, and `nested_ids` is not set.
                The item blocks its key, as a failing item does.
        """
        stop_on = stop_classes(stop_on)
        errors: list[Exception] = []
        try:
            done = await self._serve_keys(handle, stop_on, errors)
        except BaseException as error:
            if isinstance(error, stop_on) or not isinstance(error, KvraftError):
                self._log(errors)
                raise
            errors.append(error)
        self._log(errors[1:])
        if errors:
            raise errors[0]
        return done

    def _log(self, errors: list[Exception]) -> None:
        for each in errors:
            _LOG.warning("a worker of %s has also failed with %r", self._items, each, exc_info=each)

    async def _serve_keys(self, handle: Handle, stop_on: StopOn, errors: list[Exception]) -> int:
        """Serve each free key once, and append the error of each failing key to `errors`."""
        free, has_rivals = await self._free_keys()
        keys, done, jumps = deque(free), 0, has_rivals
        while keys:
            if jumps:  # so that the workers do not follow each other through the same list
                keys.rotate(int(random() * len(keys)))
            key = keys.popleft()
            # A read costs less than locking a finished key. In an outage, it also ends the loop.
            if (has_rivals or errors) and not await self._has_items(key):
                served = None
            else:
                try:
                    served = await self._serve(key, handle, stop_on)
                except stop_on:
                    raise
                except Exception as error:  # noqa: BLE001 - a failing item blocks only its key
                    errors.append(error)
                    served = 0
            jumps = served is None
            done += served or 0
            if jumps and keys:
                remaining, has_rivals = set((await self._free_keys())[0]), True
                keys = deque(each for each in keys if each in remaining)
        return done

    async def _free_keys(self) -> tuple[list[str], bool]:
        """Return the unlocked keys that have items, and whether any key is locked.

        Each page skips the remaining items of the last key, so the cost of a poll does not depend
        on a key's backlog. The keys are sorted by their oldest listed item.
        """
        items: list[Entry] = []
        free: set[str] = set()
        locked: set[bytes] = set()
        first = start = self._items.encode()
        while True:
            size = FIRST_PAGE * (1 + len(free))
            listing = self._kv.list(start=start, end=_after(first), keys_only=True, limit=size)
            page = [entry async for entry in listing]
            if page and start == first:
                locked = {lock.name async for lock in self._kv.list_locks(self._items)}
            page_free = [each for each in page if self._lock_of(each) not in locked]
            items += page_free
            free.update(map(self._key_of, page_free))
            if len(page) < size:
                return list(dict.fromkeys(map(self._key_of, oldest_first(items)))), bool(locked)
            group, slash, _ = page[-1].key.removeprefix(first).partition(b"/")
            start = _after(first + group + slash) if slash else page[-1].key + b"\0"

    async def _has_items(self, key: str) -> bool:
        async for _ in self._kv.list(f"{self._items}{key}/", keys_only=True, page_size=1):
            return True
        return False

    async def _serve(self, key: str, handle: Handle, stop_on: StopOn) -> int | None:
        """Return the number of completed items of a key, or None if another worker came first."""
        lock = await self._kv.try_lock(self._items + key, ttl=self._ttl)
        if lock is None:
            return None
        # Do not use `with lock:`, which raises if the lock is lost. Losing the lock is harmless
        # here, because every write is protected by the lock's fencing token.
        try:
            return await self._do(key, handle, stop_on, lock) or None
        finally:
            await lock.release()

    async def _do(self, key: str, handle: Handle, stop_on: StopOn, lock: AsyncLock) -> int:
        done, prefix = 0, f"{self._items}{key}/"

        async def complete(entry: Entry) -> bool:
            """Handle the key's oldest item, and return False if it was replaced meanwhile."""
            with self._blockers.handling(prefix, entry):
                if not self._has_nested_ids:
                    check_depth(entry.key, prefix)
                effects = operations_in(handle, await handle(key, entry.value), stop_on)
                is_same = mod_revision(entry.key) == entry.mod_revision
                removal = [operations.delete(entry.key), *effects]
                try:
                    return await commit_if(self._kv.transaction(fence=lock), is_same, removal)
                except LockLost:
                    raise _TakenOverError from None

        with suppress(_TakenOverError):
            if (blocker := await self._blockers.get(prefix)) is not None:
                done += await complete(blocker)
            for _ in range(LISTINGS_MAX):
                for entry in await self.waiting(key):
                    if not await complete(entry):
                        break  # a replacement of the item precedes the later items
                    done += 1
                else:
                    break
        return done

    def _lock_of(self, entry: Entry) -> bytes:
        return (self._items + self._key_of(entry)).encode()

    def _key_of(self, entry: Entry) -> str:
        return entry.key.decode().removeprefix(self._items).split("/")[0]


def _after(prefix: bytes) -> bytes:
    """Return the first key after all keys with a prefix that ends with a slash."""
    return prefix.removesuffix(b"/") + b"0"
