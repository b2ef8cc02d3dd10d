"""gRPC metadata, for the frontends that serve gRPC clients: the cluster name and error details."""

from collections.abc import Iterable, Sequence
from typing import Final

from kvraft.api.context import FENCE_KEY, RequestContext
from kvraft.api.errors import CallError, Wording, invalid, status_of
from kvraft.api.services import Method, Services

Metadata = Sequence[tuple[str, str | bytes]]
CLUSTER_KEY: Final = "kvraft-cluster"
"""The gRPC metadata key for the cluster name that the client expects. Older nodes ignore the key,
so a node that has checked the name echoes it in the initial metadata of each stream.
"""
DETAILS_KEY: Final = "grpc-status-details-bin"


def context_of(
    services: Services,
    method: Method,
    caller: str,
    metadata: Iterable[Sequence[object]],
    timeout: float | None,
) -> RequestContext:
    """Create a call's request context; raise CallError if the call names another cluster."""
    cluster, declared = None, []
    for key, value in metadata:
        if key == CLUSTER_KEY and value != cluster:  # join conflicting names, so the check fails
            cluster = str(value) if cluster is None else f"{cluster}, {value}"
        elif key in method.metadata_keys or key == FENCE_KEY:
            declared.append((str(key), str(value)))
    try:
        if declared and not method.metadata_keys:
            raise invalid(
                f"{FENCE_KEY}: only for the etcd API; set `fences` in the request instead"
            )
        return services.gateway.context(caller, cluster, timeout, declared)
    except CallError as error:
        services.traffic.refused(error)
        raise


def trailer_of(
    services: Services, error: CallError, wording: Wording | None = None
) -> tuple[tuple[str, bytes]]:
    """Return the trailing metadata of a failed call."""
    status = status_of(error, services.gateway.endpoints(), wording)
    return ((DETAILS_KEY, status.SerializeToString()),)
