"""Checks the cluster version before a command starts a long series of writes."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvraft_client import Client


def is_below_version(kv: "Client", version: int) -> bool:
    """Return whether the cluster is known to use a cluster version older than `version`."""
    versions = [node.command_version or 0 for node in kv.status() if node.cluster_id]
    return bool(versions) and max(versions) < version
