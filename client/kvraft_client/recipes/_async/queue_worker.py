"""The loop of a queue worker, which also works while the store or a quota is full."""

import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kvraft_client import AsyncClient, AsyncLease, Entry
from kvraft_client.errors import (
    AlreadyHeld,
    Exhausted,
    InvalidRequest,
    LockTimeout,
    NoSpace,
    PermissionDenied,
)
from kvraft_client.recipes._async.outages import AsyncOutages, lacks_space
from kvraft_client.recipes._async.queue_attempt import AsyncAttempt
from kvraft_client.recipes._async.queue_view import AsyncQueueView
from kvraft_client.recipes.effects import StopOn
from kvraft_client.recipes.queue_keys import Layout

UNRECORDED_MAX = 32
"""Maximum number of results, and of failures, that a worker keeps until there is space for them."""


class AsyncWorker:
    """One worker of a queue.

    Taking an item needs a lease and an additional key. If there is no space for them, the worker
    processes the item in place. The item's lock, which a full store still grants, then keeps other
    workers from repeating the work. Safety does not depend on that lock.
    """

    def __init__(
        self,
        kv: AsyncClient,
        layout: Layout,
        view: AsyncQueueView,
        outages: AsyncOutages,
        handle: Callable[[Any], object],
        *,
        with_item: bool,
        stop_on: StopOn = (),
    ) -> None:
        self._kv, self._layout, self._view, self._outages = kv, layout, view, outages
        self._handle, self._with_item, self._stop_on = handle, with_item, stop_on
        self._lease: AsyncLease | None = None
        self._attempts: deque[AsyncAttempt] = deque()
        """The attempt in progress, and the attempts whose outcome waits for space."""
        self._refusal: Exhausted | None = None
        self._may_lock = True
        self._done = 0

    async def drain(self, limit: float) -> int:
        """Process items until none is ready or `limit` are completed, and return their number."""
        self._done = 0
        try:
            while self._done < limit and not self._must_stop():
                results = sum(each.failure is None for each in self._attempts)
                may_take = results < min(UNRECORDED_MAX, limit - self._done)
                if may_take and await self._view.has_candidates():
                    await self._process_next()
                elif results and self._refusal is not None:
                    await self._outages.pause_or_raise(self._refusal)
                    await self._record_waiting()
                else:
                    break
                await self._abandon_old_failures()
        finally:
            lease, self._lease = self._lease, None
            try:
                while self._attempts:
                    await self._end(self._attempts[0])
            finally:
                if lease is not None:
                    await lease.__aexit__(*sys.exc_info())
        return self._done

    def _must_stop(self) -> bool:
        return self._outages.is_stopped or (self._lease is not None and self._lease.lost.is_set())

    async def _process_next(self) -> None:
        key = self._view.pop()
        if key is None:
            return
        item = await self._kv.get(key)
        if item is None:
            self._view.note_collision()
            return
        attempt = AsyncAttempt(self._kv, self._layout, self._outages, item)
        if any(each.item_id == attempt.item_id for each in self._attempts):
            self._view.block(key)
            return
        self._attempts.append(attempt)
        if not await self._claim(attempt, item):
            await self._end(attempt)
            if await self._is_unchanged(item):
                self._view.block(key)
            else:
                self._view.note_collision()
            return
        if self._with_item:
            await attempt.process_item(self._handle, self._lease, self._stop_on)
        else:
            await attempt.process_body(self._handle, self._stop_on)
        if await self._record(attempt):
            await self._record_waiting()
        else:
            self._view.pause(attempt.item_id, attempt.number)

    async def _claim(self, attempt: AsyncAttempt, item: Entry) -> bool:
        """Take an item, or else prepare to process it in place. Return False if it is in use."""
        if self._lease is None:
            with suppress(NoSpace):
                # The loss of the lease is harmless, because each commit checks the item's owner.
                lease = self._kv.lease(ttl=self._layout.ttl, raise_on_loss=False)
                self._lease = await lease.__aenter__()
        if self._view.is_full and not await self._lock(attempt):
            return False
        if self._lease is not None:
            try:
                return await attempt.take(self._lease)
            except Exhausted as error:
                if not lacks_space(error):
                    raise
        self._view.note_full()
        return (
            await self._lock(attempt)
            and await self._kv.get(self._layout.held(attempt.item_id)) is None
            and await self._is_unchanged(item)
        )

    async def _lock(self, attempt: AsyncAttempt) -> bool:
        """Acquire an item's lock if possible. Return False if another worker holds it."""
        if attempt.lock is None and self._may_lock:
            name, ttl = self._layout.held(attempt.item_id), self._layout.ttl
            try:
                lock = self._kv.lock(name, lease=self._lease, ttl=ttl, wait=0)
                attempt.lock = await lock.acquire()
            except LockTimeout, AlreadyHeld:
                self._view.note_full()
                return False
            except PermissionDenied:  # a worker needs only the rights to read and write
                self._may_lock = False
            except InvalidRequest:  # the item's ID is too long for a lock name
                pass
        return True

    async def _is_unchanged(self, item: Entry) -> bool:
        current = await self._kv.get(item.key)
        return current is not None and current.mod_revision == item.mod_revision

    async def _record(self, attempt: AsyncAttempt) -> bool:
        """Store an attempt's outcome and end the attempt. Return False if there is no space."""
        try:
            self._done += await attempt.record()
        except Exhausted as error:
            if not lacks_space(error):
                raise
            self._refusal = error
            return False
        if attempt.is_in_place:
            self._view.note_full()  # other workers' handlers may take longer than this one
        self._view.resume(attempt.item_id)
        await self._end(attempt)
        return True

    async def _record_waiting(self) -> None:
        """Store the outcomes that wait for space, until the store refuses one."""
        while self._attempts and await self._record(self._attempts[0]):
            pass
        self._attempts.rotate(-1)

    async def _abandon_old_failures(self) -> None:
        """Free the failed items whose retry is due, and those beyond `UNRECORDED_MAX`."""
        failed = [each for each in self._attempts if each.failure is not None]
        for index, attempt in enumerate(failed):
            if index >= UNRECORDED_MAX or not self._view.is_paused(attempt.item_id):
                await attempt.abandon()
                await self._end(attempt)

    async def _end(self, attempt: AsyncAttempt) -> None:
        self._attempts.remove(attempt)
        await attempt.unlock()
