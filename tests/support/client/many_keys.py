"""Fills a store with many keys."""

from kvraft_client import operations


def fill(kv, keys):
    """Write empty values in few transactions, and return the keys."""
    keys = list(keys)
    for first in range(0, len(keys), 256):
        kv.txn(then=[operations.put(key, "") for key in keys[first : first + 256]])
    return keys


def numbered(prefix, count):
    return [b"%s%06d" % (prefix.encode(), number) for number in range(count)]


def keys_of(entries):
    return [entry and entry.key for entry in entries]
