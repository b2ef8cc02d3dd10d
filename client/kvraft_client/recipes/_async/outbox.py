"""A transactional outbox: a message is stored atomically with a change, and delivered later."""

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import nullcontext

from kvraft_client import AsyncClient, Entry, operations
from kvraft_client.conditions import mod_revision
from kvraft_client.operations import Operation
from kvraft_client.recipes._async.blockers import Blockers, oldest_first
from kvraft_client.recipes._async.commits import commit_if
from kvraft_client.recipes.nesting import check_depth, check_new_id
from kvraft_client.recipes.toolkit import (
    as_switch,
    check_has_run,
    checked_client,
    claim_prefix,
    new_id,
)

Deliver = Callable[[str, bytes], Awaitable[object]]
"""A function that delivers a message, given its ID and body. The receiver can use the ID to detect
duplicates.
"""
PAGE_MAX = 256
"""Maximum number of bodies that `drain` reads ahead."""


class AsyncOutbox:
    """Messages that are stored in your own transactions and delivered at least once.

    Each message is stored under the key `PREFIX/ID` until it is delivered. By default, messages
    never expire. To create a message that expires, write its key yourself with `operations.put(...,
    ttl=...)`.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        nested_ids: Declares that every key under the prefix belongs to this outbox, so that IDs may
            contain "/". By default, the outbox refuses such IDs and keys, because they could be
            those of a recipe with a longer prefix.
    """

    def __init__(self, kv: AsyncClient, prefix: str, *, nested_ids: bool = False) -> None:
        self._kv = checked_client(kv, AsyncClient, "Outbox")
        self._prefix_claim = claim_prefix(kv, "Outbox", prefix)
        self._messages = f"{prefix}/"
        self._has_nested_ids = as_switch("nested_ids", nested_ids)
        self._blockers = Blockers(self._kv)

    def message(self, body: str | bytes, message_id: str | None = None) -> Operation:
        """Return the operation that adds a message, for use in your own transaction.

        Args:
            body: The content of the message.
            message_id: The ID of the message. It replaces an undelivered message with the same ID.
                Messages of one transaction are delivered in the order of their IDs. The default IDs
                are UUIDs of version 7 without hyphens, and ascend with each call.

        Raises:
            InvalidRequest: The ID contains "/", and `nested_ids` is not set.
        """
        if not self._has_nested_ids:
            check_new_id("message_id", message_id)
        return operations.put(self._messages + (message_id or _new_uuid()), body)

    async def pending(self) -> list[Entry]:
        """Return the undelivered messages, oldest first. The list includes any deeper keys."""
        return await self._oldest_first(keys_only=False)

    async def _oldest_first(self, *, keys_only: bool) -> list[Entry]:
        listing = self._kv.list(self._messages, keys_only=keys_only)
        return oldest_first([entry async for entry in listing])

    async def drain(self, deliver: Deliver) -> int:
        """Deliver all pending messages in order, and remove each message after its delivery.

        If the process dies between delivery and removal, the next `drain` delivers the message
        again. A message that replaces another message during this call may wait for the next call.

        After a failed delivery, the next `drain` of the same client reads only that message, until
        its delivery succeeds. Polling a receiver that is down is thus cheap with any backlog.

        Args:
            deliver: A function that is called with the ID and body of each message. If it raises an
                exception, `drain` raises that exception and leaves the undelivered messages in the
                outbox.

        Returns:
            The number of messages that this call removed.

        Raises:
            InvalidRequest: The next key is deeper than `PREFIX/ID`, and `nested_ids` is not set.
                The older messages were delivered. That key and the later messages stay.
        """
        removed = 0
        if (blocker := await self._blockers.get(self._messages)) is not None:
            removed += await self._deliver(blocker, deliver, is_oldest=True)
        listed, size, is_oldest = deque(await self._oldest_first(keys_only=True)), 1, True
        while listed:
            keys = [listed[index].key for index in range(min(size, len(listed)))]
            size = min(2 * size, PAGE_MAX)
            for message in await self._kv.get_many(keys):
                seen = listed.popleft()
                if message is None or message.create_revision != seen.create_revision:
                    continue
                # A replacement must not overtake that of an older message, which is still pending.
                if not is_oldest and message.mod_revision != seen.mod_revision:
                    continue
                if not await self._deliver(message, deliver, is_oldest=is_oldest):
                    size, is_oldest = 1, False  # another process may have changed the whole page
                    break
                removed += 1
        return removed

    async def _deliver(self, message: Entry, deliver: Deliver, *, is_oldest: bool) -> bool:
        """Deliver a message, and return whether this call has removed it."""
        with self._blockers.handling(self._messages, message) if is_oldest else nullcontext():
            self._check_own(message)
            message_id = message.key.decode().removeprefix(self._messages)
            check_has_run(deliver, await deliver(message_id, message.value))
        return await self.settle(message)

    def _check_own(self, message: Entry) -> None:
        if not self._has_nested_ids:
            check_depth(message.key, self._messages)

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
            InvalidRequest: The key is deeper than `PREFIX/ID`, and `nested_ids` is not set.
        """
        self._check_own(message)
        is_same = mod_revision(message.key) == message.mod_revision
        return await commit_if(
            self._kv.transaction(), is_same, [operations.delete(message.key), *effects]
        )


def _new_uuid() -> str:
    """Return an ascending ID in the layout of a UUID of version 7 (RFC 9562)."""
    milliseconds, rest = new_id().split("-")
    version, variant = "7", "8"
    return f"{milliseconds}{version}{rest[:3]}{variant}{rest[3:]}".ljust(32, "0")
