"""Decides when work runs: on the node's thread, and in flight between nodes."""
