"""The request handlers of kvraft's own API."""
