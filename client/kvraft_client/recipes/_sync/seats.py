# Generated from _async/seats.py by scripts/generate_sync_client.py: do not edit.
"""A limited number of identical seats, one per guest, that cannot be oversold."""

from kvraft_client import Client, actions, operations
from kvraft_client.conditions import exists, number
from kvraft_client.recipes.toolkit import as_counter, checked_client, claim_prefix


class Seats:
    """The seats of one event, at most one per guest.

    `PREFIX/free` counts the free seats, and each taken seat is a key `PREFIX/guests/GUEST`. Every
    method is one atomic request, and can safely be retried from any process.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
    """

    def __init__(self, kv: Client, prefix: str) -> None:
        self._kv = checked_client(kv, Client, "Seats")
        self._prefix_claim = claim_prefix(kv, "Seats", prefix, "free", "guests/")
        self._free = f"{prefix}/free"
        self._guests = f"{prefix}/guests/"

    def open(self, seats: int) -> bool:
        """Create the event.

        Args:
            seats: The total number of seats.

        Returns:
            True if the event was created, or False if it already exists. An existing event is not
                changed.
        """
        done = self._kv.update(self._free, actions.set_if_absent(as_counter("seats", seats)))
        return done.applied

    def take(self, guest: str) -> bool:
        """Give a guest a seat.

        Args:
            guest: The name of the guest.

        Returns:
            True if the guest has a seat, from this call or an earlier call. False if no seat is
                free.
        """
        mine = self._guests + guest
        done = self._kv.txn(
            when=(number(self._free) >= 1) & ~exists(mine),
            then=[operations.update(self._free, actions.add(-1)), operations.put(mine, b"")],
            orelse=[operations.get(mine)],
        )
        return done.succeeded or done.results[0] is not None

    def give_back(self, guest: str) -> bool:
        """Free the seat of a guest.

        Args:
            guest: The name of the guest.

        Returns:
            True if a seat was freed, or False if the guest had no seat.
        """
        mine = self._guests + guest
        done = self._kv.txn(
            when=exists(mine),
            then=[operations.delete(mine), operations.update(self._free, actions.add(1))],
        )
        return done.succeeded

    def free(self) -> int:
        """Return the number of free seats."""
        entry = self._kv.get(self._free)
        return 0 if entry is None else int(entry.value)
