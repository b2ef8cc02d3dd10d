"""All-or-nothing booking of several identical seats in one order."""

from datetime import timedelta

from kvraft_client import AsyncClient, operations
from kvraft_client.conditions import All, count, exists
from kvraft_client.errors import InvalidRequest, KeyReused
from kvraft_client.recipes.toolkit import as_bytes, checked_client, claim_prefix

PLACES_MAX = 64
"""Maximum number of seats in one order. Each seat adds an operation and a condition clause to the
booking's transaction, and the store limits the size of a transaction.
"""


class AsyncBookings:
    """A limited number of identical seats, of which an order can book several at once.

    Each booked seat is a key `PREFIX/ORDER/NUMBER`.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        capacity: The total number of seats. All processes must use the same value.
    """

    def __init__(self, kv: AsyncClient, prefix: str, *, capacity: int) -> None:
        self._kv = checked_client(kv, AsyncClient, "Bookings")
        self._prefix, self._capacity = prefix, capacity
        self._prefix_claim = claim_prefix(kv, "Bookings", prefix)

    async def hold(self, order: str, places: int, *, ttl: float | timedelta) -> bool:
        """Hold seats for an order temporarily. The order gets all requested seats or none.

        Args:
            order: The ID of the order, which must not be empty or contain "/".
            places: The number of seats, from 1 to 64.
            ttl: Seconds until the hold expires, at least 1. Repeating the call does not extend the
                hold.

        Returns:
            True if the order has its seats, from this call or an earlier call. False if too few
                seats are free, or if the order's earlier hold is expiring at this moment.

        Raises:
            KeyReused: The order already has a different number of seats.
            InvalidRequest: `order` or `places` is invalid.
        """
        mine = self._keys(order, places)
        free = count(f"{self._prefix}/") <= self._capacity - places
        done = await self._kv.txn(
            when=free & (count(self._of(order)) == 0),
            then=[operations.put(key, b"held", ttl=ttl) for key in mine],
        )
        if done.succeeded:
            return True
        return await self._check(order, places)

    async def confirm(self, order: str, places: int) -> bool:
        """Make the hold of an order permanent.

        Args:
            order: The ID of the order.
            places: The number of seats that was passed to `hold`.

        Returns:
            True if the seats are confirmed, or False if the hold has expired or never existed.

        Raises:
            KeyReused: The order has a different number of seats.
        """
        mine = self._keys(order, places)
        keep = [operations.put(key, b"confirmed") for key in mine]
        are_all = count(self._of(order)) == places
        done = await self._kv.txn(when=All((*map(exists, mine), are_all)), then=keep)
        if not done.succeeded:
            await self._check(order, places)
        return done.succeeded

    async def give_back(self, order: str) -> int:
        """Free all held or confirmed seats of an order.

        Args:
            order: The ID of the order.

        Returns:
            The number of seats that were freed.
        """
        # The order's prefix could also contain the keys of a nested recipe.
        done = await self._kv.txn(then=map(operations.delete, self._keys(order, PLACES_MAX)))
        return sum(map(bool, done.results))

    async def free(self) -> int:
        """Return the number of free seats."""
        return self._capacity - await self._kv.count(f"{self._prefix}/")

    async def _check(self, order: str, places: int) -> bool:
        """Return whether an order has already booked its seats. Raises KeyReused if the existing
        booking is for a different number of seats.
        """
        found = [each.key async for each in self._kv.list(self._of(order), keys_only=True)]
        numbers = {key.rpartition(b"/")[2] for key in found}
        if numbers != {b"%d" % number for number in range(1, len(found) + 1)}:
            return False  # nodes before release 0.9 expire the seats one by one, from the first
        if found and len(found) != places:
            raise KeyReused(
                f"order {order!r} already has {len(found)} seats, but this call asks for {places}: "
                "a repeated booking must ask for the same number of seats"
            )
        return bool(found)

    def _of(self, order: str) -> str:
        if not as_bytes("order", order) or "/" in order:
            raise InvalidRequest(f"order must be non-empty and contain no '/', not {order!r}")
        return f"{self._prefix}/{order}/"

    def _keys(self, order: str, places: int) -> list[str]:
        if not 1 <= places <= PLACES_MAX:
            raise InvalidRequest(f"places must be from 1 to {PLACES_MAX}, not {places}")
        return [f"{self._of(order)}{number}" for number in range(1, places + 1)]
