"""The argument of a queue handler that is called with `with_item=True`."""

from dataclasses import dataclass

from kvraft_client.fences import Fence


@dataclass(frozen=True, slots=True)
class QueueItem:
    """One delivery of a queue item: the handler's argument with `with_item=True`.

    Attributes:
        item_id: The item's ID. It is the same in every attempt, so it can serve as an idempotency
            key for another system.
        body: The item's content.
        attempt: The attempt number, starting at 1. `Queue.revive` restarts the count.
        fence: A value for `fence=`, valid until this attempt finishes or its worker loses the item.
            Its token grows with each attempt. The fence belongs to the lock `PREFIX/held/ID`, so it
            does not exclude the handlers of other items.
    """

    item_id: str
    body: bytes
    attempt: int
    fence: Fence
