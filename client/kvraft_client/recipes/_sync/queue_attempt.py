# Generated from _async/queue_attempt.py by scripts/generate_sync_client.py: do not edit.
"""One attempt to process a queue item: take the item, call the handler, record the outcome."""

import logging
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import Any
from uuid import uuid4

from kvraft_client import operations
from kvraft_client._sync.client import Client
from kvraft_client._sync.leases import Lease
from kvraft_client.conditions import mod_revision, value
from kvraft_client.errors import ClientClosed, InvalidRequest, NotApplied, OutcomeUnknown
from kvraft_client.operations import Operation
from kvraft_client.recipes.effects import operations_in
from kvraft_client.recipes.queue_item import QueueItem
from kvraft_client.recipes.queue_layout import Layout, parse_key
from kvraft_client.values import Entry

from .outages import OUTAGE, TRANSIENT, Outages

_LOG = logging.getLogger("kvraft_client")


class Attempt:
    """One worker's attempt to process a queue item."""

    def __init__(
        self, kv: Client, layout: Layout, outages: Outages, ready: Entry
    ) -> None:
        self._kv, self._layout, self._outages, self._ready = kv, layout, outages, ready
        self._item_id, earlier = parse_key(ready.key)
        self._number = earlier + 1
        self._held = layout.held(self._item_id)
        self._attempt_id = uuid4().hex
        """A random ID for this attempt. It is written to the key `PREFIX/held/ITEM` to record that
        this attempt owns the item.
        """

    def take(self, lease: Lease) -> bool:
        """Claim the item for this worker. Return False if another worker has already claimed it."""
        ready, away = self._ready, self._layout.key("away", self._item_id, self._number)
        try:
            taken = self._kv.txn(
                when=mod_revision(ready.key) == ready.mod_revision,
                then=[
                    operations.delete(ready.key),
                    operations.put(away, ready.value),
                    operations.put(self._held, self._attempt_id, lease=lease),
                ],
            )
        except OutcomeUnknown:
            self._give_back()
            raise
        return taken.succeeded

    def process_body(self, handle: Callable[[bytes], object]) -> bool:
        """Call the handler with the body; return whether this attempt completed the item."""
        return self._process(handle, self._ready.value)

    def process_item(self, handle: Callable[[QueueItem], object], lease: Lease) -> bool:
        """Call the handler with a QueueItem, and return whether this attempt completed the item.

        The QueueItem includes a fencing token, which becomes invalid if the worker's lease expires.
        """
        # Wait for the item's lock, because the worker that last tried this item may still hold it.
        lock = self._kv.lock(self._held, lease=lease, wait=lease.ttl)
        try:
            fence = (lock.acquire()).fence
        except TRANSIENT:
            self._give_back()
            raise
        except InvalidRequest as error:  # the item's ID is too long for a lock name
            self._fail(error)
            return False
        else:
            item = QueueItem(self._item_id, self._ready.value, self._number, fence)
            return self._process(handle, item)
        finally:
            lock.release()

    def _process(self, handle: Callable[[Any], object], argument: object) -> bool:
        try:
            result = handle(argument)
            if isawaitable(result):
                result = result
            effects = operations_in(handle, result)
        except Exception as error:  # noqa: BLE001 - a failing item must not block the others
            self._fail(error)
            return False
        try:
            return self._commit([*self._layout.remove(self._item_id, self._number), *effects])
        except (*OUTAGE, ClientClosed):
            raise
        except NotApplied as error:  # the store rejected the handler's operations
            self._fail(error)
            return False

    def _fail(self, error: Exception) -> None:
        """Schedule a retry of the item, or move it to the dead-letter list after its last
        attempt.
        """
        layout, item_id, number = self._layout, self._item_id, self._number
        text = "item %s of %s has failed in attempt %d of %d: %r"
        _LOG.warning(text, item_id, layout.prefix, number, layout.tries, error, exc_info=error)
        if number < layout.tries:
            self._commit(layout.pause(item_id, number))
        else:
            self._commit(layout.set_aside(item_id, number, self._ready.value, repr(error)))

    def _give_back(self) -> None:
        """Requeue an item that the handler has not seen, without counting the attempt."""
        restore = operations.put(self._ready.key, self._ready.value)
        self._commit([*self._layout.remove(self._item_id, self._number), restore])

    def _commit(self, changes: list[Operation]) -> bool:
        """Apply operations only if this attempt still owns the item. Return whether they were
        applied.

        The operations always end this attempt's ownership, so a retried commit cannot apply them
        twice.
        """
        is_owner = value(self._held) == self._attempt_id
        commit = partial(self._kv.txn, when=is_owner, then=changes)
        return (self._outages.retry(commit)).succeeded
