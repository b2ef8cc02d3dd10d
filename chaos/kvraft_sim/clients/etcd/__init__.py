"""Clients of etcd's API that call the real handlers, and the checks of what those clients see."""
