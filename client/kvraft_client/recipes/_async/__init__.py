"""The recipes' implementation. `scripts/generate_sync_client.py` generates `_sync` from
`_async`.
"""

from kvraft_client import _aliases

_aliases.register(__name__)
