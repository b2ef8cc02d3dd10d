"""One attempt to process a queue item: take the item, call the handler, record the outcome."""

import logging
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import Any

from kvraft_client import AsyncClient, AsyncLease, AsyncLock, Entry, PutResult, operations
from kvraft_client.conditions import All, Condition, exists, mod_revision, value
from kvraft_client.errors import ClientClosed, InvalidRequest, NoSpace, NotApplied, OutcomeUnknown
from kvraft_client.operations import Operation
from kvraft_client.recipes._async.commits import commit_if
from kvraft_client.recipes._async.outages import TRANSIENT, AsyncOutages, is_outage
from kvraft_client.recipes._async.queue_moves import to_dead_letters, vacant_ready_key
from kvraft_client.recipes.effects import StopOn, operations_in
from kvraft_client.recipes.queue_item import QueueItem
from kvraft_client.recipes.queue_keys import Layout, parse_key
from kvraft_client.recipes.toolkit import random_id

_LOG = logging.getLogger("kvraft_client")


class AsyncAttempt:
    """One worker's attempt to process a queue item.

    Without a successful `take`, the attempt processes the item in place. It then needs no space,
    and its outcome counts only if no other worker has changed the item since it was read.
    """

    def __init__(self, kv: AsyncClient, layout: Layout, outages: AsyncOutages, item: Entry) -> None:
        self._kv, self._layout, self._outages, self._item = kv, layout, outages, item
        self.item_id, earlier = parse_key(item.key)
        self.number = earlier + 1
        self.lock: AsyncLock | None = None
        """The item's lock, if this attempt has needed it."""
        self.failure: Exception | None = None
        self._effects: list[Operation] = []
        self._held = layout.held(self.item_id)
        self._away = layout.key("away", self.item_id, self.number)
        self._marker: str | None = None
        """The random value of `PREFIX/held/ID` with which this attempt has taken the item."""
        self._is_owner = layout.is_unclaimed(item)

    @property
    def is_in_place(self) -> bool:
        """Whether the item still has the key under which it was read."""
        return self._marker is None

    async def take(self, lease: AsyncLease) -> bool:
        """Claim the item. Return False if another attempt has the item, or an item with its ID."""
        marker = random_id()
        has_marker = value(self._held) == marker
        try:
            taken = await self._kv.txn(
                when=self._is_owner & ~exists(self._away),
                then=[*self._move_away(), operations.put(self._held, marker, lease=lease)],
            )
        except OutcomeUnknown as unknown:
            self._marker, self._is_owner = marker, has_marker
            await self._outages.retry(partial(self._settle, unknown))
            await self._outages.retry(self._give_back)
            raise
        self._marker, self._is_owner = marker, has_marker
        results = () if taken.results_omitted else taken.results
        if results and isinstance(put := results[-1], PutResult):
            # With the revision, a full store can tell that completing the item frees space.
            self._is_owner &= mod_revision(self._away) == put.entry.mod_revision
        return taken.succeeded

    async def process_body(self, handle: Callable[[bytes], object], stop_on: StopOn) -> None:
        """Call the handler with the item's body."""
        await self._process(handle, self._item.value, stop_on)

    async def process_item(
        self, handle: Callable[[QueueItem], object], lease: AsyncLease | None, stop_on: StopOn
    ) -> None:
        """Call the handler with a QueueItem, whose fencing token ends with this attempt."""
        ttl = self._layout.ttl
        try:
            if self.lock is None:
                # The worker that last tried this item may still hold the lock.
                self.lock = self._kv.lock(self._held, lease=lease, ttl=ttl, wait=ttl)
                await self.lock.acquire()
            fence = self.lock.fence
        except TRANSIENT:
            if not self.is_in_place:
                await self._outages.retry(self._give_back)
            raise
        except InvalidRequest as error:  # the item's ID is too long for a lock name
            self._fail(error)
        else:
            item = QueueItem(self.item_id, self._item.value, self.number, fence)
            await self._process(handle, item, stop_on)

    async def record(self) -> bool:
        """Store the outcome, and return whether this attempt has completed the item.

        Raises:
            Exhausted: There is no space for the outcome. The call can be repeated.
        """
        if self.failure is None:
            complete = partial(self._commit, [*self._removal(), *self._effects])
            try:
                return await self._outages.retry(complete)
            except NotApplied as error:
                if is_outage(error) or isinstance(error, NoSpace | ClientClosed):
                    raise
                self._fail(error)  # the store rejected the handler's operations
        await self._outages.retry(self._record_failure)
        return False

    async def abandon(self) -> None:
        """Give up the item without an outcome, as a worker that has died."""
        if not self.is_in_place:
            await self._commit([operations.delete(self._held)])

    async def unlock(self) -> None:
        """Release the item's lock, if this attempt holds it."""
        if self.lock is not None:
            await self.lock.release()

    async def _process(
        self, handle: Callable[[Any], object], argument: object, stop_on: StopOn
    ) -> None:
        try:
            result = handle(argument)
            if isawaitable(result):
                result = await result
            self._effects = operations_in(handle, result, stop_on)
        except stop_on:
            raise
        except Exception as error:  # noqa: BLE001 - a failing item must not block the others
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        self.failure, prefix, tries = error, self._layout.prefix, self._layout.tries
        text = "item %r of %s has failed in attempt %d of %d: %r"
        _LOG.warning(text, self.item_id, prefix, self.number, tries, error, exc_info=error)

    async def _record_failure(self) -> None:
        """Schedule a retry of the item, or make it a dead letter after its last attempt."""
        layout, number = self._layout, self.number
        pause = operations.put(self._held, b"", ttl=layout.pause_after(number))
        if number >= layout.tries:
            why = repr(self.failure)
            vacant, puts = await to_dead_letters(self._kv, layout, self._item, number, why)
            await self._commit([*self._removal(), *puts], vacant)
        elif self.is_in_place:
            await self._commit([*self._move_away(), pause], ~exists(self._away))
        else:
            await self._commit([pause])

    async def _settle(self, unknown: OutcomeUnknown) -> None:
        """Make sure that a write with an unknown outcome cannot be applied later."""
        try:
            if unknown.identity is not None:
                await self._kv.outcome(unknown.identity)
        except OutcomeUnknown as error:
            if error.reason != "SESSION_EXPIRED":  # The store rejects an expired session's writes.
                raise

    async def _give_back(self) -> None:
        """Requeue an item that the handler has not seen, without counting the attempt."""
        while await self._kv.get(self._held) == self._marker:
            ready = await vacant_ready_key(self._kv, self._layout, self.item_id, self.number - 1)
            restore = operations.put(ready, self._item.value)
            if await self._commit([*self._removal(), restore], ~exists(ready)):
                return

    def _move_away(self) -> list[Operation]:
        return [operations.delete(self._item.key), operations.put(self._away, self._item.value)]

    def _removal(self) -> list[Operation]:
        if self.is_in_place:
            return [operations.delete(self._item.key)]
        return [operations.delete(self._away), operations.delete(self._held)]

    async def _commit(self, changes: list[Operation], *conditions: Condition) -> bool:
        """Apply operations only if this attempt still owns the item. Return whether they were
        applied.

        The operations always end this attempt's ownership, so a retried commit cannot apply them
        twice.
        """
        when = All((self._is_owner, *conditions))
        return await commit_if(self._kv.transaction(), when, changes)
