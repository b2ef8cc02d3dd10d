"""The clients that wait on this node: watches and lock requests."""
