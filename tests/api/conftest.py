"""The fixtures of a scripted node behind a gRPC server."""

from tests.support.nodes.served_node import frontend, limits, node, wire

__all__ = ["frontend", "limits", "node", "wire"]
