"""The clock that recipes use."""

from kvraft_client._async.client import AsyncClient


def now(kv: AsyncClient) -> float:
    """Return the client's monotonic time in seconds. Tests can advance it with
    `MemoryStore.advance`.
    """
    return kv._caller.now()  # noqa: SLF001 - the same package
