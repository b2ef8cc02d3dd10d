"""Reads a past revision in one step. A node spreads such a read over several loop iterations."""

from typing import Any

from kvraft.core.format.results import KeyValue, Page
from kvraft.core.tables.etcd_reads import PageRead
from kvraft.core.view import StoreView


def page_at(
    state: StoreView, start: bytes, end: bytes | None, revision: int, **options: Any
) -> Page:
    """Return a page of keys as they were at `revision`. `options` are passed to `PageRead`."""
    page = PageRead(start, end, revision, **options)
    while not state.read_past(page):
        pass
    return page.page()


def get_at(state: StoreView, key: bytes, revision: int) -> KeyValue | None:
    entries = page_at(state, key, key + b"\0", revision, limit=1, max_bytes=1).entries
    return entries[0] if entries else None
