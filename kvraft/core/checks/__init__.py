"""Checks of requests, rights and configurations that do not read the state."""
