"""Chooses how gRPC polls in a node, before gRPC is imported, and knows which versions are fast."""

import os
from importlib.metadata import version
from typing import Final

_EVENT_ENGINE_MINORS: Final = range(80, 86)
"""Minor versions of gRPC 1 with a choice: from the one that made EventEngine Python's default
(grpc/grpc#41432) to the newest tested. Later ones may have dropped the choice (grpc/grpc#42150)."""
_FAST_MINORS: Final = range(84, 86)
"""Those with that choice and the internal functions that `frontends/grpc/server.py` uses."""
_WITHOUT_EVENT_ENGINE: Final = ",".join(
    f"-event_engine_{part}" for part in ("client", "listener", "for_all_other_endpoints")
)


def choose_polling(grpc_version: str | None = None) -> None:
    """Make gRPC poll as it did before 1.80, unless GRPC_EXPERIMENTS is set.

    EventEngine reads on one thread and hands over to another before asyncio's poller is told: 14
    thread switches for an echo, not 7 (measured with 1.85.1 on both sides). This is for servers
    only: without EventEngine, a client reconnects only while a call waits, or every five seconds.
    In a chaos run one waited 15 seconds for a node that had been up for 14.
    """
    if _is_among(_EVENT_ENGINE_MINORS, grpc_version or version("grpcio")):
        os.environ.setdefault("GRPC_EXPERIMENTS", _WITHOUT_EVENT_ENGINE)


def is_slow(grpc_version: str) -> bool:
    """Return whether a node could serve more calls with another version of gRPC."""
    return not _is_among(_FAST_MINORS, grpc_version)


def _is_among(minors: range, grpc_version: str) -> bool:
    major, minor = map(int, grpc_version.split(".")[:2])
    return major == 1 and minor in minors
