# Generated from _async/queue.py by scripts/generate_sync_client.py: do not edit.
"""A queue that retries failed items after a pause, and finally moves them to a dead-letter list."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from random import randrange
from typing import Any, Literal, overload

from kvraft_client import operations
from kvraft_client._sync.client import Client
from kvraft_client.arguments import as_switch
from kvraft_client.conditions import count, exists
from kvraft_client.config import DEFAULT_TIMEOUT_S, check_timeout
from kvraft_client.errors import InvalidRequest
from kvraft_client.operations import Operation
from kvraft_client.recipes.dead_item import DeadItem
from kvraft_client.recipes.queue_item import QueueItem
from kvraft_client.recipes.queue_layout import PAUSE_MIN_S, Layout, new_id, parse_key

from .clock import now
from .outages import TRANSIENT, Outages, Stop
from .queue_attempt import Attempt

Handle = Callable[[bytes], object]
"""A handler that receives an item's body. It may return operations to apply in the store."""
HandleItem = Callable[[QueueItem], object]
"""A handler that receives a QueueItem: the item's ID, body, attempt number and fencing token."""
PAGE = 32
"""Number of ready items that a worker lists at a time."""
SWEEP_INTERVAL_S = 1.0
"""Interval at which a worker looks for items to requeue, because their retry delay has passed or
their worker's lease has expired.
"""
STOP_INTERVAL_S = 0.1
"""Interval at which an idle worker checks its stop event. The check sends no request."""


class Queue:
    """A queue with at-least-once delivery, oldest item first. Several workers may share one object.

    An item's key shows its state and its number of attempts:

    - `PREFIX/ready/ID/TRIES`: the item is waiting for a worker.
    - `PREFIX/away/ID/TRIES`: the item is being processed, or is waiting for a retry.
    - `PREFIX/dead/ID/TRIES`: all attempts have failed. `PREFIX/errors/ID` holds the last error.

    An item under `PREFIX/away/` also has a marker key, `PREFIX/held/ID`. The marker expires when
    the worker's lease expires or the retry delay ends, and the item can then be delivered again.
    """

    def __init__(
        self,
        kv: Client,
        prefix: str,
        *,
        tries: int = 5,
        pause: float = 10.0,
        ttl: float = 10.0,
    ) -> None:
        """Configure the queue. In tests, use `MemoryStore.advance` to skip the delays set here.

        Args:
            kv: The client.
            prefix: The key prefix, without a trailing slash.
            tries: The number of attempts before an item moves to the dead-letter list.
            pause: Seconds between the first and second attempt. Each later pause is twice as long,
                up to a day.
            ttl: Seconds until the item of a dead worker is delivered again.

        Raises:
            InvalidRequest: `tries` or `pause` is less than 1.
        """
        if tries < 1:
            raise InvalidRequest(f"tries must be at least 1, not {tries}")
        pause_s = check_timeout(pause, "pause")
        if pause_s < PAUSE_MIN_S:
            raise InvalidRequest(f"pause must be at least {PAUSE_MIN_S:.0f} second, not {pause!r}")
        self._kv, self._prefix, self._ttl = kv, prefix, ttl
        self._layout = Layout(prefix, tries, pause_s)
        self._candidates: deque[bytes] = deque()
        """Cached keys of items that were ready when last listed. Other workers may have taken them
        since.
        """
        self._swept_at = -inf

    def item(self, body: bytes, item_id: str | None = None) -> Operation:
        """Return the operation that adds an item, for use in your own transaction.

        Args:
            body: The item's content.
            item_id: The item's ID; by default a new one. Unlike `add`, the operation does not check
                whether the ID is in use.

        Raises:
            InvalidRequest: The ID is empty or contains "/".

        """
        key = self._layout.key("ready", new_id() if item_id is None else item_id, 0)
        return operations.put(key, body)

    def add(self, body: bytes, item_id: str | None = None) -> bool:
        """Add an item to the queue.

        Args:
            body: The item's content.
            item_id: The item's ID. Defaults to a new ID. Pass an ID to make retries safe.

        Returns:
            True if the item was added, or False if an item with this ID is already in the queue or
                in the dead-letter list.

        Raises:
            InvalidRequest: The ID is empty or contains "/".
        """
        one = new_id() if item_id is None else item_id
        there = [count(f"{self._prefix}/{each}/{one}/") == 0 for each in ("ready", "away", "dead")]
        add = self.item(body, one)
        return (self._kv.txn(when=there[0] & there[1] & there[2], then=[add])).succeeded

    @overload
    def run(
        self, handle: Handle, *, stop: Stop | None = None, with_item: Literal[False] = False
    ) -> None: ...
    @overload
    def run(
        self, handle: HandleItem, *, stop: Stop | None = None, with_item: Literal[True]
    ) -> None: ...
    def run(
        self, handle: Callable[[Any], object], *, stop: Stop | None = None, with_item: bool = False
    ) -> None:
        """Process items as they arrive, until `stop` is set.

        If the store is unavailable, the worker logs one warning and retries until the store
        responds. A handler's result is committed once the store is back. If the worker is stopped
        or its lease expires before then, the attempt counts as failed, as if the worker had
        crashed.

        Args:
            handle: A function that is called with each item's body. See `work` for details.
            stop: An event, or any object with an `is_set` method. Once it is set, the worker
                finishes its current item and returns. During an outage, the worker first waits for
                its pending requests to time out. Without `stop`, the loop runs until it is
                interrupted or cancelled.
            with_item: Pass the handler a QueueItem instead of the body.

        Raises:
            KvraftError: A permanent error occurred, such as ClientClosed or AccessDenied.
        """
        _check_handler(handle, with_item=with_item)
        outages = Outages(self._prefix, retries=True, stop=stop)
        while not outages.is_stopped:
            try:
                self._drain(handle, outages, inf, with_item=with_item)
                outages.recovered()
                if not outages.is_stopped:
                    self._wait(inf, outages, patience=DEFAULT_TIMEOUT_S)
            except TRANSIENT as error:
                outages.pause(error)

    @overload
    def work(
        self, handle: Handle, *, at_most: int | None = None, with_item: Literal[False] = False
    ) -> int: ...
    @overload
    def work(
        self, handle: HandleItem, *, at_most: int | None = None, with_item: Literal[True]
    ) -> int: ...
    def work(
        self,
        handle: Callable[[Any], object],
        *,
        at_most: int | None = None,
        with_item: bool = False,
    ) -> int:
        """Process items until no item is ready.

        Args:
            handle: A function that is called with each item's body. Operations that it returns are
                applied in the transaction that removes the item; any other return value is ignored.
                If it raises an exception, or the store rejects its operations, the error is logged
                and the item is retried after a pause.
            at_most: Return after this many completed items.
            with_item: Pass the handler a QueueItem instead of the body. The QueueItem's fencing
                token costs two more writes for each item.

        Returns:
            The number of items that this call completed.

        Raises:
            KvraftError: A call to the store failed. Use `run` to retry during outages.
        """
        _check_handler(handle, with_item=with_item)
        # Before concluding that no item is ready, requeue any items whose retry delay has passed.
        if not (self._has_candidates() or self._sweep()):
            return 0
        outages = Outages(self._prefix, retries=False)
        limit = inf if at_most is None else at_most
        return self._drain(handle, outages, limit, with_item=with_item)

    def wait(self, timeout: float) -> bool:  # noqa: ASYNC109 - a timeout returns False
        """Wait until an item is ready.

        Args:
            timeout: The maximum time to wait, in seconds.

        Returns:
            True if an item is ready, or False if the timeout expired.
        """
        return self._wait(timeout, Outages(self._prefix, retries=False), patience=None)

    def dead(self) -> list[DeadItem]:
        """Return the dead letters: the items that have used all their attempts."""
        found = []
        for entry in self._kv.list(f"{self._prefix}/dead/"):
            item_id = parse_key(entry.key)[0]
            why = self._kv.get(self._layout.error(item_id))
            found.append(DeadItem(item_id, entry.value, "" if why is None else why.value.decode()))
        return found

    def revive(self, item_id: str) -> bool:
        """Move an item from the dead-letter list back to the queue, and reset its attempt count.

        Args:
            item_id: The item's ID.

        Returns:
            True if the item was requeued, or False if no dead letter has this ID.
        """
        return self._remove_dead(item_id, requeues=True)

    def discard(self, item_id: str) -> bool:
        """Delete an item from the dead-letter list.

        Args:
            item_id: The item's ID.

        Returns:
            True if the item was deleted, or False if no dead letter has this ID.
        """
        return self._remove_dead(item_id, requeues=False)

    def _remove_dead(self, item_id: str, *, requeues: bool) -> bool:
        for entry in self._kv.list(f"{self._prefix}/dead/{item_id}/"):
            changes = [operations.delete(entry.key), operations.delete(self._layout.error(item_id))]
            if requeues:
                changes.append(self.item(entry.value, item_id))
            return (self._kv.txn(when=exists(entry.key), then=changes)).succeeded
        return False

    def _drain(
        self,
        handle: Callable[[Any], object],
        outages: Outages,
        limit: float,
        *,
        with_item: bool,
    ) -> int:
        """Process items until none is ready, and return the number of completed items."""
        if not self._has_candidates():
            return 0
        done = 0
        with self._kv.lease(ttl=self._ttl) as lease:
            while not (lease.lost.is_set() or done >= limit or outages.is_stopped):
                if not self._has_candidates():
                    break
                key = self._pop_candidate()
                entry = None if key is None else self._kv.get(key)
                if entry is None:
                    self._skip_ahead()
                    continue
                attempt = Attempt(self._kv, self._layout, outages, entry)
                if not attempt.take(lease):
                    self._skip_ahead()
                elif with_item:
                    done += attempt.process_item(handle, lease)
                else:
                    done += attempt.process_body(handle)
        return done

    def _wait(self, limit_s: float, outages: Outages, *, patience: float | None) -> bool:
        until, ready = now(self._kv) + limit_s, f"{self._prefix}/ready/"
        watch = self._kv.watch(prefix=ready, current=True, deletes=False, patience=patience)
        with watch:
            while (left_s := until - now(self._kv)) > 0 and not outages.is_stopped:
                if watch.next(timeout=min(left_s, STOP_INTERVAL_S)) is not None:
                    return True
                if self._sweep_if_due():
                    return True
        return False

    def _has_candidates(self) -> bool:
        """Return whether the queue appears to have a ready item, using cached keys if possible."""
        self._sweep_if_due()
        return bool(self._candidates) or self._list_candidates()

    def _list_candidates(self) -> bool:
        keys: deque[bytes] = deque()
        for entry in self._kv.list(f"{self._prefix}/ready/", keys_only=True, page_size=PAGE):
            keys.append(entry.key)
            if len(keys) == PAGE:
                break
        found, self._candidates = bool(keys), keys
        return found

    def _pop_candidate(self) -> bytes | None:
        # The list may be empty by now, because several workers can share this queue object.
        with suppress(IndexError):
            return self._candidates.popleft()
        return None

    def _skip_ahead(self) -> None:
        """Skip a random number of ready items, so that workers do not all compete for the same
        item.
        """
        for _ in range(randrange(1 + len(self._candidates) // 2)):
            self._pop_candidate()

    def _sweep_if_due(self) -> bool:
        is_recent = 0 <= now(self._kv) - self._swept_at < SWEEP_INTERVAL_S
        return not is_recent and self._sweep()

    def _sweep(self) -> bool:
        """Requeue items whose retry delay has passed or whose worker's lease has expired. Return
        whether any item became ready.
        """
        self._swept_at, layout = now(self._kv), self._layout
        away = [each.key for each in self._kv.list(f"{self._prefix}/away/", keys_only=True)]
        if not away:
            return False
        held = {each.key for each in self._kv.list(f"{self._prefix}/held/", keys_only=True)}
        requeued = False
        for key in away:
            item_id, attempts = parse_key(key)
            entry = None if layout.held(item_id).encode() in held else self._kv.get(key)
            if entry is None:
                continue
            is_unheld = exists(key) & ~exists(layout.held(item_id))
            if attempts < layout.tries:
                ready = operations.put(layout.key("ready", item_id, attempts), entry.value)
                moved = self._kv.txn(when=is_unheld, then=[operations.delete(key), ready])
                requeued |= moved.succeeded
            else:
                dead = layout.set_aside(item_id, attempts, entry.value, "its worker has died")
                self._kv.txn(when=is_unheld, then=dead)
        return requeued


def _check_handler(handle: object, *, with_item: bool) -> None:
    """Validate the handler arguments up front, because a bad handler would fail every item."""
    if not callable(handle):
        raise TypeError(f"the handler must be a function, not {type(handle).__name__}")
    as_switch("with_item", with_item)
