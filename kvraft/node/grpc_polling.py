"""Selects gRPC's polling engine before gRPC is imported, and lists the fast gRPC versions."""

import os
from importlib.metadata import version
from typing import Final

_EVENT_ENGINE_MINORS: Final = range(80, 86)
"""The gRPC 1.x versions in which kvraft disables the slow EventEngine poller (grpc/grpc#41432).
Later versions are untested, and may no longer allow disabling it (grpc/grpc#42150).
"""
_FAST_MINORS: Final = range(84, 86)
"""The fastest gRPC 1.x versions: they can disable EventEngine and accept calls concurrently."""
_WITHOUT_EVENT_ENGINE: Final = ",".join(
    f"-event_engine_{part}" for part in ("client", "listener", "for_all_other_endpoints")
)


def choose_polling(grpc_version: str | None = None) -> None:
    """Disable gRPC's EventEngine, the default since 1.80, unless GRPC_EXPERIMENTS is set.

    EventEngine doubles the thread switches per call, from 7 to 14 (measured with gRPC 1.85.1). Call
    this only in servers. Without EventEngine, an idle client tries to reconnect only every five
    seconds; in one test, it took 14 seconds to find a restarted node.
    """
    if _is_among(_EVENT_ENGINE_MINORS, grpc_version or version("grpcio")):
        os.environ.setdefault("GRPC_EXPERIMENTS", _WITHOUT_EVENT_ENGINE)


def is_slow(grpc_version: str) -> bool:
    """Return whether another gRPC version would give the node a higher throughput."""
    return not _is_among(_FAST_MINORS, grpc_version)


def _is_among(minors: range, grpc_version: str) -> bool:
    major, minor = map(int, grpc_version.split(".")[:2])
    return major == 1 and minor in minors
