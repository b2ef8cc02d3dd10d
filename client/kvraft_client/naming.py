"""Sends the expected cluster name as gRPC metadata, if the client was given a name."""

from collections.abc import Iterable
from typing import Any

Metadata = tuple[tuple[str, str], ...]

_KEY = "kvraft-cluster"


def metadata_of(cluster: str) -> Metadata | None:
    """Return the gRPC metadata that names the cluster that the client expects. A node rejects the
    call if its own cluster has a different name.
    """
    return ((_KEY, cluster),) if cluster else None


def is_confirmed(sent: Metadata, answered: Iterable[Any] | None) -> bool:
    """Return whether the node echoed the cluster name. Older nodes ignore the name and serve any
    call.
    """
    return set(sent) <= {(key, value) for key, value in answered or ()}
