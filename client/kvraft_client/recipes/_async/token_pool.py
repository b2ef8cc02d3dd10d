"""A pool of pre-generated tokens, such as voucher codes, each of which is sold once."""

import json
import threading
from collections import deque
from zlib import crc32

from kvraft_client import AsyncClient, ValueOmitted, operations
from kvraft_client.conditions import All, exists
from kvraft_client.errors import Conflict, InvalidRequest
from kvraft_client.recipes.toolkit import checked_client, claim_prefix, random

SHARDS = 256
"""Number of shards for the free tokens. Orders start searching in different shards, so they rarely
contend for the same token.
"""
PAGE = 100
"""Number of tokens that one request lists or creates."""
ORDER_MAX = 64
"""Maximum number of tokens in one order. Each token adds two operations and a condition clause to
the sale's transaction, which may have at most 256 operations.
"""
ATTEMPTS_MAX = 100
"""Number of attempts of one order. Steady small orders can take a token from each attempt of a
large or distant order.
"""


class AsyncTokenPool:
    """A pool of pre-generated tokens, such as voucher codes, each of which is sold once.

    Each unsold token is stored under the key `PREFIX/free/SHARD/TOKEN`. When a token is sold, the
    key `PREFIX/sold/TOKEN` records the order that bought it. The key `PREFIX/orders/ORDER` lists
    all tokens of an order.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
    """

    def __init__(self, kv: AsyncClient, prefix: str) -> None:
        self._kv = checked_client(kv, AsyncClient, "TokenPool")
        self._prefix_claim = claim_prefix(kv, "TokenPool", prefix, "free/", "sold/", "orders/")
        self._free, self._sold = f"{prefix}/free/", f"{prefix}/sold/"
        self._orders = f"{prefix}/orders/"
        self._lock = threading.RLock()
        self._seen: deque[str] = deque()
        """Tokens that were free when last listed. Another process may have sold them since."""

    async def mint(self, tokens: list[str]) -> None:
        """Add tokens to the pool. Sold tokens are skipped, so the call can safely be repeated.

        Args:
            tokens: The tokens to add.

        Raises:
            TypeError: `tokens` is a single string.
        """
        if isinstance(tokens, str):
            raise TypeError("tokens must be a list of strings, not a single string")
        for begin in range(0, len(tokens), PAGE):
            page = tokens[begin : begin + PAGE]
            mints = [operations.put(self._free_key(token), b"") for token in page]
            unsold = [~exists(self._sold + token) for token in page]
            done = await self._kv.txn(when=All(tuple(unsold)), then=mints)
            if not done.succeeded:
                pairs = zip(unsold, mints, strict=True)
                await self._kv.txn(then=[operations.txn(when=a, then=[b]) for a, b in pairs])

    async def take(self, order: str, count: int = 1) -> tuple[str, ...]:
        """Sell tokens to an order. The order gets all requested tokens or none.

        Args:
            order: The ID of the order. After an error, retry with the same ID: an order that
                already has tokens gets the same tokens again.
            count: The number of tokens, from 1 to 64.

        Returns:
            The order's tokens, or an empty tuple if too few tokens are left.

        Raises:
            InvalidRequest: `count` is out of range.
            Conflict: Other orders took a chosen token in each of 100 attempts. Nothing was sold.
        """
        if not 1 <= count <= ORDER_MAX:
            raise InvalidRequest(f"count must be from 1 to {ORDER_MAX}, not {count}")
        mine = self._orders + order
        for _ in range(ATTEMPTS_MAX):
            tokens = await self._candidates(order, count)
            if not tokens:
                entry = await self._kv.get(mine)
                return () if entry is None else tuple(json.loads(entry.value))
            free = [self._free_key(token) for token in tokens]
            done = await self._kv.txn(
                when=All((~exists(mine), *map(exists, free))),
                then=[
                    operations.put(mine, json.dumps(tokens)),
                    *map(operations.delete, free),
                    *(operations.put(self._sold + token, order) for token in tokens),
                ],
            )
            if done.succeeded:
                return tuple(tokens)
            try:
                before = None if done.unmet is None else done.unmet.entry(mine.encode())
                if before is not None:
                    return tuple(json.loads(before.value))
            except ValueOmitted:
                if (before := await self._kv.get(mine)) is not None:
                    return tuple(json.loads(before.value))
            with self._lock:
                self._seen.clear()  # another process is ahead in the same list
        raise Conflict(
            f"could not sell tokens to order {order!r}: other orders took a chosen token in all "
            f"{ATTEMPTS_MAX} attempts. Call `take` under the same `lock()` in every buyer, or mint "
            "more tokens",
            current=None,
        )

    async def _candidates(self, order: str, count: int) -> list[str]:
        """Return `count` tokens that were unsold when last listed, or an empty list if too few
        remain.
        """
        with self._lock:
            if len(self._seen) >= count:
                return [self._seen.popleft() for _ in range(count)]
        start = f"{self._free}{crc32(order.encode()) % SHARDS:02x}"
        behind = f"{self._free[:-1]}0"  # the end of the prefix: "0" follows "/" in ASCII
        fresh = await self._listed(start, behind)
        if len(fresh) < PAGE:
            fresh += await self._listed(self._free, start)
        if len(fresh) < count:
            return []
        with self._lock:
            self._seen = deque(fresh)
            # Start at a random token, because other processes may have the same list.
            self._seen.rotate(int(random() * len(fresh)))
            return [self._seen.popleft() for _ in range(count)]

    async def _listed(self, start: str, end: str) -> list[str]:
        """Return up to `PAGE` unsold tokens from a range of keys."""
        found: list[str] = []
        keys = self._kv.list(start=start, end=end, keys_only=True, page_size=PAGE)
        async for entry in keys:
            found.append(entry.key.decode().removeprefix(self._free)[3:])  # strip the "SHARD/" part
            if len(found) == PAGE:
                break
        return found

    def _free_key(self, token: str) -> str:
        return f"{self._free}{crc32(token.encode()) % SHARDS:02x}/{token}"
