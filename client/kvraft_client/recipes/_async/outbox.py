"""A transactional outbox: a message is stored atomically with a change, and delivered later."""

from collections import deque
from collections.abc import Awaitable, Callable
from itertools import islice

from kvraft_client import AsyncClient, Entry, operations
from kvraft_client.conditions import mod_revision
from kvraft_client.operations import Operation
from kvraft_client.recipes._async.commits import commit_if
from kvraft_client.recipes.toolkit import check_has_run, claim_prefix, new_id

Deliver = Callable[[str, bytes], Awaitable[object]]
"""A function that delivers a message, given its ID and body. The receiver can use the ID to detect
duplicates.
"""


class AsyncOutbox:
    """Messages that are stored in your own transactions and delivered at least once.

    Each message is stored under the key `PREFIX/ID` until it is delivered. By default, messages
    never expire. To create a message that expires, write its key yourself with `operations.put(...,
    ttl=...)`.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
    """

    def __init__(self, kv: AsyncClient, prefix: str) -> None:
        self._kv = kv
        self._prefix_claim = claim_prefix(kv, "Outbox", prefix)
        self._messages = f"{prefix}/"

    def message(self, body: bytes, message_id: str | None = None) -> Operation:
        """Return the operation that adds a message, for use in your own transaction.

        Args:
            body: The content of the message.
            message_id: The ID of the message. It replaces an undelivered message with the same ID.
                Messages of one transaction are delivered in the order of their IDs. The default IDs
                are UUIDs of version 7 without hyphens, and ascend with each call.
        """
        return operations.put(self._messages + (message_id or _new_uuid()), body)

    async def pending(self) -> list[Entry]:
        """Return the undelivered messages, oldest first."""
        found = [entry async for entry in self._kv.list(self._messages)]
        return sorted(found, key=lambda entry: (entry.create_revision, entry.key))

    async def drain(self, deliver: Deliver) -> int:
        """Deliver all pending messages in order, and remove each message after its delivery.

        If the process dies between delivery and removal, the next `drain` delivers the message
        again. A message that replaces another message during this call waits for the next call.

        Args:
            deliver: A function that is called with the ID and body of each message. If it raises an
                exception, `drain` raises that exception and leaves the undelivered messages in the
                outbox.

        Returns:
            The number of messages that this call removed.
        """
        removed, messages = 0, deque(await self.pending())
        while messages:
            entry = messages.popleft()
            message_id = entry.key.decode().removeprefix(self._messages)
            check_has_run(deliver, await deliver(message_id, entry.value))
            if await self.settle(entry):
                removed += 1
            else:
                await self._skip_outdated(messages)
        return removed

    async def _skip_outdated(self, messages: deque[Entry]) -> None:
        """Drop the leading messages that another process has removed or replaced.

        Each read covers twice as many messages as the one before, so a long run takes few requests.
        """
        count = 1
        while messages:
            for current in await self._kv.get_many([it.key for it in islice(messages, count)]):
                if current is not None and current.mod_revision == messages[0].mod_revision:
                    return
                messages.popleft()
            count *= 2

    async def settle(self, message: Entry, *effects: Operation) -> bool:
        """Remove a message and apply operations in one transaction, so they apply exactly once.

        Args:
            message: An entry from `pending`.
            effects: The operations to apply.

        Returns:
            True if this call removed the message. False if the message was removed or replaced
                since it was read; the operations are then not applied.

        Raises:
            ConditionFailed: The condition of an `operations.txn` without `orelse` is false. The
                message stays.
        """
        is_same = mod_revision(message.key) == message.mod_revision
        return await commit_if(
            self._kv.transaction(), is_same, [operations.delete(message.key), *effects]
        )


def _new_uuid() -> str:
    """Return an ascending ID in the layout of a UUID of version 7 (RFC 9562)."""
    milliseconds, rest = new_id().split("-")
    version, variant = "7", "8"
    return f"{milliseconds}{version}{rest[:3]}{variant}{rest[3:]}".ljust(32, "0")
