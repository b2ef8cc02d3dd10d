from served_node import frontend, limits, node, wire

__all__ = ["frontend", "limits", "node", "wire"]
