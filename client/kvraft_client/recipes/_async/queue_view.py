"""Finds the items of a queue that a worker can take, and requeues the items that are due."""

from collections import deque
from contextlib import suppress
from math import inf

from kvraft_client import AsyncClient, operations
from kvraft_client.conditions import exists
from kvraft_client.errors import Exhausted
from kvraft_client.recipes._async.outages import lacks_space
from kvraft_client.recipes._async.queue_moves import to_dead_letters, vacant_ready_key
from kvraft_client.recipes.queue_keys import Layout, parse_key
from kvraft_client.recipes.toolkit import now, random

PAGE_MIN, PAGE_MAX = 32, 512
"""Bounds of the number of ready items that a worker lists at a time. Competing workers spread over
a longer page, at the price of a less exact order.
"""
SHORT_STREAK = 4
"""A worker doubles its page if it collides with another worker after fewer items than this."""
SWEEP_INTERVAL_S = 1.0
"""Minimum interval at which a worker looks for items to requeue, because their retry delay has
passed or their worker's lease has expired.
"""
SWEPT_PER_S = 1_000
"""Number of delayed items that a worker lists per second on average. More items lengthen the
interval between two sweeps.
"""
FRONT_PAGE = 64
"""Number of delayed items that a worker lists at a time between two full sweeps. It begins with the
smallest IDs, because the default IDs sort by the end of their delay.
"""
CHANGES_MAX = 1_000
"""Number of the markers' latest changes in which a worker looks for due items with other IDs."""
SWEEP_SHARE, SLOWDOWN_MAX = 0.05, 5
"""On a busy machine, a long interval grows until listing takes this share of a worker's time, but
by no more than this factor.
"""
FULL_S = 10.0
"""Time for which a queue counts as full after the last sign of it."""


class AsyncQueueView:
    """One process's view of a queue's items. Several workers may share the object.

    The view is only a hint: every change of an item is conditional on the item's revision.
    """

    def __init__(self, kv: AsyncClient, layout: Layout) -> None:
        self._kv, self._layout = kv, layout
        self._candidates: deque[bytes] = deque()
        """The keys of items that could be taken when they were listed."""
        self._page, self._streak, self._has_collided = PAGE_MIN, 0, False
        self._blocked: set[bytes] = set()
        """The keys of items that are skipped until a sweep finds no marker with their ID."""
        self._paused: dict[str, float] = {}
        """The end of the retry delay by item ID, for failures that the store could not record."""
        self._swept_at, self._sweep_interval_s = -inf, SWEEP_INTERVAL_S
        self._polled_at = self._full_until = -inf
        self._changes_since: str | None = None

    @property
    def is_full(self) -> bool:
        """Whether space was short recently, so that workers may be processing items in place."""
        return now(self._kv) < self._full_until

    def note_full(self) -> None:
        """Record a sign that the store or a quota is full."""
        self._full_until = now(self._kv) + FULL_S

    def note_collision(self) -> None:
        """Discard the candidates, because another worker is ahead in the same list."""
        page = self._page * 2 if self._streak <= SHORT_STREAK else self._page * 3 // 4
        self._page, self._has_collided = min(max(page, PAGE_MIN), PAGE_MAX), True
        self._candidates.clear()

    def block(self, key: bytes) -> None:
        """Skip an item while another attempt uses its ID."""
        self._blocked.add(key)

    def pause(self, item_id: str, attempt: int) -> None:
        """Delay an item's retry in this process only."""
        self._paused[item_id] = now(self._kv) + self._layout.pause_after(attempt)

    def resume(self, item_id: str) -> None:
        """Undo `pause`."""
        self._paused.pop(item_id, None)

    def is_paused(self, item_id: str) -> bool:
        """Return whether this process delays an item's retry."""
        return now(self._kv) < self._paused.get(item_id, -inf)

    def is_skipped(self, key: bytes) -> bool:
        """Return whether an item is blocked or paused."""
        return key in self._blocked or (bool(self._paused) and self.is_paused(parse_key(key)[0]))

    async def has_candidates(self) -> bool:
        """Return whether the queue appears to have a ready item, using cached keys if possible."""
        await self.sweep_if_due()
        return bool(self._candidates) or await self._list_candidates()

    def pop(self) -> bytes | None:
        """Return the next candidate's key, or None if other workers have taken all candidates."""
        self._streak += 1
        with suppress(IndexError):
            return self._candidates.popleft()
        return None

    async def _list_candidates(self) -> bool:
        has_collided, self._has_collided = self._has_collided, False
        keys: deque[bytes] = deque()
        wanted = self._page if has_collided else PAGE_MIN
        size = wanted + len(self._blocked) + len(self._paused)
        ready = f"{self._layout.prefix}/ready/"
        async for entry in self._kv.list(ready, keys_only=True, page_size=size):
            if not self.is_skipped(entry.key):
                keys.append(entry.key)
            if len(keys) == wanted:
                break
        if keys and has_collided:
            keys.rotate(int(random() * len(keys)))
        found, self._candidates, self._streak = bool(keys), keys, 0
        return found

    async def sweep_if_due(self) -> bool:
        """Sweep unless the last sweep is recent. Return whether an item may have become ready."""
        at, interval_s = now(self._kv), self._sweep_interval_s
        if 0 <= at - max(self._swept_at, self._polled_at) < SWEEP_INTERVAL_S:
            return False
        # A marker whose item was deleted by hand hides a due item from the counts.
        is_overdue = not 0 <= at - self._swept_at < interval_s * SLOWDOWN_MAX
        if is_overdue or interval_s == SWEEP_INTERVAL_S:
            return await self._sweep()
        self._polled_at = at
        if not (self._blocked or self._paused or await self._has_unmarked()):
            return False
        return await (self._sweep() if at - self._swept_at >= interval_s else self._sweep_some())

    async def _has_unmarked(self) -> bool:
        """Return whether there are more delayed items than markers, which needs no listing."""
        prefix = self._layout.prefix
        return await self._kv.count(f"{prefix}/away/") > await self._kv.count(f"{prefix}/held/")

    async def sweep_if_cheap(self) -> bool:
        """Sweep all items, or some of many. Return whether an item may have become ready."""
        is_cheap = self._sweep_interval_s == SWEEP_INTERVAL_S
        return await (self._sweep() if is_cheap else self._sweep_some())

    async def _sweep_some(self) -> bool:
        """Requeue the due items that can be found without listing all items."""
        has_requeued = await self._sweep_front()
        if await self._has_unmarked():
            has_requeued |= await self._sweep_expired()
        self._polled_at = now(self._kv)
        return has_requeued

    async def _sweep_expired(self) -> bool:
        """Requeue the items whose markers have recently expired, as the store's history shows."""
        kv, markers, has_requeued = self._kv, self._layout.held(""), False
        changes = await kv.history(prefix=markers, since=self._changes_since, limit=CHANGES_MAX)
        self._changes_since = f"rev:{changes.revision}"
        for event in reversed(changes.events):
            if event.cause == "expired":
                away = self._layout.keys("away", event.key.decode().removeprefix(markers))
                due = [each.key async for each in kv.list(away, keys_only=True)]
                has_requeued |= await self._requeue(due)
        return has_requeued

    async def _sweep_front(self) -> bool:
        """Requeue the due items with the smallest IDs, up to the first page that has none."""
        self._polled_at, kv, layout = now(self._kv), self._kv, self._layout
        due: list[bytes] = []
        after = None
        while True:
            away = kv.list(f"{layout.prefix}/away/", keys_only=True, limit=FRONT_PAGE, after=after)
            page = {each.key: layout.held(parse_key(each.key)[0]).encode() async for each in away}
            if not page:
                break
            first, last = min(page.values()), max(page.values())
            held = {it.key async for it in kv.list(start=first, end=last + b"\0", keys_only=True)}
            if not (found := [key for key, marker in page.items() if marker not in held]):
                break
            due, after = due + found, max(page)
        return await self._requeue(due)

    async def _sweep(self) -> bool:
        """Requeue items whose retry delay has passed or whose worker's lease has expired."""
        self._swept_at = started = now(self._kv)
        prefix = self._layout.prefix
        away = [each.key async for each in self._kv.list(f"{prefix}/away/", keys_only=True)]
        held: set[str] = set()
        if away:
            markers = self._kv.list(f"{prefix}/held/", keys_only=True)
            held = {each.key.decode().rpartition("/")[2] async for each in markers}
        self._sweep_interval_s = _sweep_interval_s(len(away), now(self._kv) - started)
        has_unskipped = self._unskip(held)
        has_requeued = await self._requeue([key for key in away if parse_key(key)[0] not in held])
        self._swept_at = now(self._kv)
        return has_requeued or has_unskipped

    def _unskip(self, held: set[str]) -> bool:
        """Forget the blocks and pauses that have ended, and return whether there were any."""
        unblocked = {key for key in self._blocked.copy() if parse_key(key)[0] not in held}
        self._blocked -= unblocked
        ended = [item_id for item_id in self._paused.copy() if not self.is_paused(item_id)]
        for item_id in ended:
            self.resume(item_id)
        return bool(unblocked or ended)

    async def _requeue(self, due: list[bytes]) -> bool:
        """Move items out of `PREFIX/away/`, and return whether a worker can take any of them."""
        if len(due) > 1:
            # An item that was completed between the two listings has no marker either.
            again = self._kv.list(start=due[0], end=due[-1] + b"\0", keys_only=True)
            due = sorted({each.key async for each in again}.intersection(due))
        found = False
        for index, key in enumerate(due):
            try:
                if not await self._move(key):
                    break  # another worker is ahead in the same list
            except Exhausted as error:
                if not lacks_space(error):
                    raise
                rest = [it for it in due[index:] if self._has_tries(it) and not self.is_skipped(it)]
                self._candidates = deque(rest)  # workers take these items where they are
                return found or bool(rest)
            found |= self._has_tries(key)
        return found

    async def _move(self, key: bytes) -> bool:
        kv, layout, entry = self._kv, self._layout, await self._kv.get(key)
        if entry is None:
            return False
        when = layout.is_unclaimed(entry)
        if self._has_tries(key):
            ready = await vacant_ready_key(kv, layout, *parse_key(key))
            when, puts = when & ~exists(ready), [operations.put(ready, entry.value)]
        else:
            attempts = parse_key(key)[1]
            vacant, puts = await to_dead_letters(kv, layout, entry, attempts, "its worker has died")
            when &= vacant
        return (await kv.txn(when=when, then=[operations.delete(key), *puts])).succeeded

    def _has_tries(self, key: bytes) -> bool:
        return parse_key(key)[1] < self._layout.tries


def _sweep_interval_s(items: int, listing_s: float) -> float:
    usual_s = items / SWEPT_PER_S
    if usual_s <= SWEEP_INTERVAL_S:
        return SWEEP_INTERVAL_S
    return min(max(usual_s, listing_s / SWEEP_SHARE), usual_s * SLOWDOWN_MAX)
