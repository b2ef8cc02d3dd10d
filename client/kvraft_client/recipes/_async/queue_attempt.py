"""One attempt to process a queue item: take the item, call the handler, record the outcome."""

import logging
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import Any
from uuid import uuid4

from kvraft_client import operations
from kvraft_client._async.client import AsyncClient
from kvraft_client._async.leases import AsyncLease
from kvraft_client.conditions import mod_revision, value
from kvraft_client.errors import ClientClosed, InvalidRequest, NotApplied, OutcomeUnknown
from kvraft_client.operations import Operation
from kvraft_client.recipes.effects import operations_in
from kvraft_client.recipes.queue_item import QueueItem
from kvraft_client.recipes.queue_layout import Layout, parse_key
from kvraft_client.values import Entry

from .outages import OUTAGE, TRANSIENT, AsyncOutages

_LOG = logging.getLogger("kvraft_client")


class AsyncAttempt:
    """One worker's attempt to process a queue item."""

    def __init__(
        self, kv: AsyncClient, layout: Layout, outages: AsyncOutages, ready: Entry
    ) -> None:
        self._kv, self._layout, self._outages, self._ready = kv, layout, outages, ready
        self._item_id, earlier = parse_key(ready.key)
        self._number = earlier + 1
        self._held = layout.held(self._item_id)
        self._attempt_id = uuid4().hex
        """A random ID for this attempt. It is written to the key `PREFIX/held/ITEM` to record that
        this attempt owns the item.
        """

    async def take(self, lease: AsyncLease) -> bool:
        """Claim the item for this worker. Return False if another worker has already claimed it."""
        ready, away = self._ready, self._layout.key("away", self._item_id, self._number)
        try:
            taken = await self._kv.txn(
                when=mod_revision(ready.key) == ready.mod_revision,
                then=[
                    operations.delete(ready.key),
                    operations.put(away, ready.value),
                    operations.put(self._held, self._attempt_id, lease=lease),
                ],
            )
        except OutcomeUnknown:
            await self._give_back()
            raise
        return taken.succeeded

    async def process_body(self, handle: Callable[[bytes], object]) -> bool:
        """Call the handler with the body; return whether this attempt completed the item."""
        return await self._process(handle, self._ready.value)

    async def process_item(self, handle: Callable[[QueueItem], object], lease: AsyncLease) -> bool:
        """Call the handler with a QueueItem, and return whether this attempt completed the item.

        The QueueItem includes a fencing token, which becomes invalid if the worker's lease expires.
        """
        # Wait for the item's lock, because the worker that last tried this item may still hold it.
        lock = self._kv.lock(self._held, lease=lease, wait=lease.ttl)
        try:
            fence = (await lock.acquire()).fence
        except TRANSIENT:
            await self._give_back()
            raise
        except InvalidRequest as error:  # the item's ID is too long for a lock name
            await self._fail(error)
            return False
        else:
            item = QueueItem(self._item_id, self._ready.value, self._number, fence)
            return await self._process(handle, item)
        finally:
            await lock.release()

    async def _process(self, handle: Callable[[Any], object], argument: object) -> bool:
        try:
            result = handle(argument)
            if isawaitable(result):
                result = await result
            effects = operations_in(handle, result)
        except Exception as error:  # noqa: BLE001 - a failing item must not block the others
            await self._fail(error)
            return False
        try:
            return await self._commit([*self._layout.remove(self._item_id, self._number), *effects])
        except (*OUTAGE, ClientClosed):
            raise
        except NotApplied as error:  # the store rejected the handler's operations
            await self._fail(error)
            return False

    async def _fail(self, error: Exception) -> None:
        """Schedule a retry of the item, or move it to the dead-letter list after its last
        attempt.
        """
        layout, item_id, number = self._layout, self._item_id, self._number
        text = "item %s of %s has failed in attempt %d of %d: %r"
        _LOG.warning(text, item_id, layout.prefix, number, layout.tries, error, exc_info=error)
        if number < layout.tries:
            await self._commit(layout.pause(item_id, number))
        else:
            await self._commit(layout.set_aside(item_id, number, self._ready.value, repr(error)))

    async def _give_back(self) -> None:
        """Requeue an item that the handler has not seen, without counting the attempt."""
        restore = operations.put(self._ready.key, self._ready.value)
        await self._commit([*self._layout.remove(self._item_id, self._number), restore])

    async def _commit(self, changes: list[Operation]) -> bool:
        """Apply operations only if this attempt still owns the item. Return whether they were
        applied.

        The operations always end this attempt's ownership, so a retried commit cannot apply them
        twice.
        """
        is_owner = value(self._held) == self._attempt_id
        commit = partial(self._kv.txn, when=is_owner, then=changes)
        return (await self._outages.retry(commit)).succeeded
