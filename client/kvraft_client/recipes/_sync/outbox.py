# Generated from _async/outbox.py by scripts/generate_sync_client.py: do not edit.
"""A transactional outbox: a message is stored atomically with a change, and delivered later."""

from collections.abc import Callable
from uuid import uuid4

from kvraft_client import operations
from kvraft_client._sync.client import Client
from kvraft_client.arguments import check_has_run
from kvraft_client.conditions import exists
from kvraft_client.operations import Operation
from kvraft_client.values import Entry

Deliver = Callable[[str, bytes], object]
"""A function that delivers a message, given its ID and body. The receiver can use the ID to detect
duplicates.
"""


class Outbox:
    """Messages that are stored in your own transactions and delivered at least once.

    Each message is stored under the key `PREFIX/ID` until it is delivered. By default, messages
    never expire. To create a message that expires, write its key yourself with `operations.put(...,
    ttl=...)`.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
    """

    def __init__(self, kv: Client, prefix: str) -> None:
        self._kv = kv
        self._messages = f"{prefix}/"

    def message(self, body: bytes, message_id: str | None = None) -> Operation:
        """Return the operation that adds a message, for use in your own transaction.

        Args:
            body: The content of the message.
            message_id: The ID of the message. Defaults to a random ID.
        """
        return operations.put(self._messages + (message_id or uuid4().hex), body)

    def pending(self) -> list[Entry]:
        """Return the undelivered messages, oldest first."""
        found = [entry for entry in self._kv.list(self._messages)]
        return sorted(found, key=lambda entry: (entry.create_revision, entry.key))

    def drain(self, deliver: Deliver) -> int:
        """Deliver all pending messages in order, and remove each message after its delivery.

        If the process dies between delivery and removal, the next `drain` delivers the message
        again.

        Args:
            deliver: A function that is called with the ID and body of each message. If it raises an
                exception, `drain` raises that exception and leaves the undelivered messages in the
                outbox.

        Returns:
            The number of messages that this call removed.
        """
        removed = 0
        for entry in self.pending():
            message_id = entry.key.decode().removeprefix(self._messages)
            check_has_run(deliver, deliver(message_id, entry.value))
            removed += self.settle(entry)
        return removed

    def settle(self, message: Entry, *effects: Operation) -> bool:
        """Remove a message and apply operations in one transaction, so they apply exactly once.

        Args:
            message: An entry from `pending`.
            effects: The operations to apply.

        Returns:
            True if this call removed the message. False if the message was already removed; the
                operations are then not applied.
        """
        done = self._kv.txn(
            when=exists(message.key), then=[operations.delete(message.key), *effects]
        )
        return done.succeeded
