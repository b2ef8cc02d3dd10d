# Generated from _async/clock.py by scripts/generate_sync_client.py: do not edit.
"""The clock that recipes use."""

from kvraft_client._sync.client import Client


def now(kv: Client) -> float:
    """Return the client's monotonic time in seconds. Tests can advance it with
    `MemoryStore.advance`.
    """
    return kv._caller.now()  # noqa: SLF001 - the same package
