# Generated from _async/__init__.py by scripts/generate_sync_client.py: do not edit.
"""The sync twin of `_async`, generated."""

from kvraft_client import _aliases

_aliases.register(__name__)
