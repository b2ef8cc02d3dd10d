"""The source of both clients; `scripts/generate_sync_client.py` writes `_sync` from it."""

from kvraft_client import _aliases

_aliases.register(__name__)
