"""Runs calls: admits them, passes them to the replica, and builds their responses."""
