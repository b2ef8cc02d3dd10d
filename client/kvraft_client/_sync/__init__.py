# Generated from _async/__init__.py by scripts/generate_sync_client.py: do not edit.
"""The source of both clients.

`scripts/generate_sync_client.py` generates the `_sync` package from the `_async` package.
"""
