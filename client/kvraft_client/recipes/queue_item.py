"""The argument of a queue handler that is called with `with_item=True`."""

from dataclasses import dataclass

from kvraft_client import Fence


@dataclass(frozen=True, slots=True)
class QueueItem:
    """One delivery of a queue item. Handlers receive this object if `with_item=True` is set.

    Attributes:
        item_id: The item's ID. It is the same in every attempt, so it can serve as an idempotency
            key for another system.
        body: The item's content.
        attempt: The attempt number, starting at 1. `Queue.revive` restarts the count.
        fence: The fencing token of this item's lock (`PREFIX/held/ID`), to pass as `fence=` to
            writes. It is valid until this attempt finishes or the worker loses the item. Each
            attempt gets a larger token. Handlers of other items use other locks and can run
            concurrently.
    """

    item_id: str
    body: bytes
    attempt: int
    fence: Fence
