"""A delete in several steps ends, whatever producers do meanwhile."""

from itertools import count

import pytest

from kvraft_client import Client, Compacted, operations
from kvraft_client._wire.rpc import LIST

pytestmark = pytest.mark.tier("slow")

KEYS = 10_250


def fill(kv, prefix, keys):
    for first in range(0, keys, 250):
        kv.txn(then=[operations.put(f"{prefix}{n:05}", "") for n in range(first, first + 250)])


def outrun(kv, page):
    assert page < 20
    fill(kv, f"e/new/{page:02}/", 1_000)


def crowd_the_first_step(kv, page):
    if page == 1:
        fill(kv, "e/00000/", 9_250)


def compact(kv, page):
    if page == 3:
        raise Compacted("the revision is gone")


@pytest.mark.parametrize("before_page", [outrun, crowd_the_first_step, compact])
def test_all_earlier_keys_are_deleted(store, before_page):
    with Client(store.endpoints, timeout=60) as kv:
        fill(kv, "e/", KEYS)
        kv.put("f", "stays")
        call, pages = kv._caller.call, count()

        def interleaved(method, *arguments, **options):
            if method is LIST:
                before_page(kv, next(pages))
            return call(method, *arguments, **options)

        kv._caller.call = interleaved
        assert kv.delete_prefix("e/") >= KEYS
        kv._caller.call = call
        assert list(kv.list(start="e/", end="e/new")) == []
        assert kv.get("f") == "stays"
