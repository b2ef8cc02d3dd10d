# Generated from _async/reservations.py by scripts/generate_sync_client.py: do not edit.
"""Reservations that expire unless they are confirmed in time."""

from datetime import timedelta

from kvraft_client import Client, operations
from kvraft_client.conditions import count, exists, value
from kvraft_client.errors import ConditionFailed
from kvraft_client.recipes.toolkit import checked_client, claim_prefix

HELD, CONFIRMED = b"held", b"confirmed"


class Reservations:
    """A limited number of slots, which orders first hold temporarily and then confirm.

    Each reserved slot is stored under the key `PREFIX/ORDER`. The number of slots in use is the
    number of these keys, so a slot becomes free as soon as a temporary reservation expires.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        capacity: The total number of slots. All processes must use the same value.
    """

    def __init__(self, kv: Client, prefix: str, capacity: int) -> None:
        self._kv = checked_client(kv, Client, "Reservations")
        self._prefix_claim = claim_prefix(kv, "Reservations", prefix)
        self._orders = f"{prefix}/"
        self._capacity = capacity

    def hold(self, order: str, ttl: float | timedelta) -> bool:
        """Hold a slot for an order temporarily.

        Args:
            order: The ID of the order.
            ttl: Seconds until the hold expires, at least 1. Repeating the call does not extend the
                hold.

        Returns:
            True if the order has a slot, from this call or an earlier call. False if all slots are
                taken.
        """
        mine = self._orders + order
        done = self._kv.txn(
            when=(count(self._orders) < self._capacity) & ~exists(mine),
            then=[operations.put(mine, HELD, ttl=ttl)],
            orelse=[operations.get(mine)],
        )
        return done.succeeded or done.results[0] is not None

    def confirm(self, order: str) -> bool:
        """Make the hold of an order permanent.

        Args:
            order: The ID of the order.

        Returns:
            True if the order is confirmed, or False if the hold has expired or never existed.
        """
        mine = self._orders + order
        try:
            # A put without a TTL detaches the key from its lease, so the key no longer expires.
            self._kv.put(mine, CONFIRMED, when=exists(mine))
        except ConditionFailed:
            return False
        return True

    def cancel(self, order: str) -> bool:
        """Cancel the hold of an order. A confirmed order cannot be cancelled.

        Args:
            order: The ID of the order.

        Returns:
            True if a hold was cancelled, or False if the order has no hold or is confirmed.
        """
        mine = self._orders + order
        try:
            return self._kv.delete(mine, when=value(mine) == HELD)
        except ConditionFailed:
            return False

    def taken(self) -> dict[str, bool]:
        """List the orders that have a slot.

        Returns:
            A mapping from each order's ID to True if the order is confirmed, or False if it is only
                held.
        """
        entries = self._kv.list(self._orders)
        return {
            entry.key.decode().removeprefix(self._orders): entry.value == CONFIRMED
            for entry in entries
        }
