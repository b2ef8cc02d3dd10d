"""A quota that several regions share. Each region spends its own share, and refills that share from
a common pool.
"""

from kvraft_client import AsyncClient, actions, operations
from kvraft_client.conditions import number
from kvraft_client.errors import InvalidRequest
from kvraft_client.recipes.toolkit import as_counter, checked_client, claim_prefix


class AsyncQuota:
    """One region's view of a quota that several regions share.

    The quota is split into a common pool (`PREFIX/pool`), each region's share
    (`PREFIX/shares/REGION`) and each region's spent amount (`PREFIX/spent/REGION`). These counters
    always add up to the total quota. A region spends from its own share, and refills that share
    from the pool.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        region: The name of this region.
        chunk: The amount to draw from the pool when the region's share is too small.

    Raises:
        InvalidRequest: `chunk` is less than 1.
    """

    def __init__(self, kv: AsyncClient, prefix: str, region: str, *, chunk: int) -> None:
        if chunk < 1:
            raise InvalidRequest(f"chunk must be at least 1, not {chunk}")
        self._kv = checked_client(kv, AsyncClient, "Quota")
        self._prefix_claim = claim_prefix(kv, "Quota", prefix, "pool", "shares/", "spent/")
        self._chunk = chunk
        self._pool = f"{prefix}/pool"
        self._share, self._spent = f"{prefix}/shares/{region}", f"{prefix}/spent/{region}"

    async def open(self, total: int) -> bool:
        """Set the total quota for all regions.

        Args:
            total: The initial amount in the pool.

        Returns:
            True if the total was set, or False if the quota already exists. An existing quota is
                not changed.
        """
        opening = actions.set_if_absent(as_counter("total", total))
        return (await self._kv.update(self._pool, opening)).applied

    async def spend(self, amount: int, *, request: str | None = None) -> bool:
        """Spend an amount from this region's share, or from the pool if the share is too small.

        Args:
            amount: The amount, at least 1.
            request: A unique ID that makes retries safe. For ten minutes, a call with the same ID,
                amount and `chunk` returns the first result, even if that result was False or the
                quota has been reset. With another amount or `chunk`, the call can spend again.

        Returns:
            True if the amount was spent, or False if neither the share nor the pool has enough.
        """
        if amount < 1:
            raise InvalidRequest(f"an amount must be at least 1, not {amount}")
        for draw in sorted({max(self._chunk, amount), amount}, reverse=True):
            key = None if request is None else f"{self._spent}/{request}/{draw}"
            if await self._spend(amount, draw, key):
                return True
        return False

    async def _spend(self, amount: int, draw: int, key: str | None) -> bool:
        spent = operations.update(self._spent, actions.add(amount))
        from_pool = operations.txn(
            when=number(self._pool) >= draw,
            then=[
                operations.update(self._pool, actions.add(-draw)),
                operations.update(self._share, actions.add(draw - amount)),
                spent,
            ],
        )
        done = await self._kv.txn(
            when=number(self._share) >= amount,
            then=[operations.update(self._share, actions.add(-amount)), spent],
            orelse=[from_pool],
            idempotency_key=key,
        )
        return done.succeeded or bool(done.results[0])

    async def give_back(self, amount: int) -> bool:
        """Return an amount from this region's share to the pool.

        Args:
            amount: The amount, at least 1.

        Returns:
            True if the amount was returned, or False if the share is smaller than the amount.
        """
        if amount < 1:
            raise InvalidRequest(f"an amount must be at least 1, not {amount}")
        done = await self._kv.txn(
            when=number(self._share) >= amount,
            then=[
                operations.update(self._share, actions.add(-amount)),
                operations.update(self._pool, actions.add(amount)),
            ],
        )
        return done.succeeded
