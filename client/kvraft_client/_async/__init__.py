"""The source of both clients.

`scripts/generate_sync_client.py` generates the `_sync` package from the `_async` package.
"""
