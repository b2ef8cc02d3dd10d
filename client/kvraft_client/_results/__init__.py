"""Immutable results of client calls. Accessing a result never sends a request."""
