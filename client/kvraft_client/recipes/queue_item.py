"""An item of a queue, as its handler sees it."""

from dataclasses import dataclass

from kvraft_client.fences import Fence


@dataclass(frozen=True, slots=True)
class QueueItem:
    """One delivery of an item: the handler's argument with `with_item=True`."""

    item_id: str
    """The same in every attempt, so it can serve as an idempotency key for another system."""
    body: bytes
    attempt: int
    """1 for the first delivery. `revive` restarts the count."""
    fence: Fence
    """For `fence=`: valid until this attempt ends or its worker loses the item. `fence.token` is
    larger than the tokens of all earlier attempts.
    """
