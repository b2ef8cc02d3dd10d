"""A program for the Python client of every release: `released_program.py ADDRESS [CERTIFICATES]`.

The program prints a line when the node may restart, and continues when its input ends.
"""

import sys
from pathlib import Path
from uuid import uuid4

import kvraft_client
from kvraft_client import Client, WrongType


def check_calls(kv, key):
    first = kv.put(key, "free")
    assert kv.try_cas(key, "ann", expect=first)
    assert not kv.try_cas(key, "bob", expect=first)
    try:
        kv.update(key, "value += 1")
    except WrongType:
        assert kv.get(key).value == b"ann"
    else:
        raise AssertionError("a text was incremented")
    large = bytes(range(256)) * 4096
    kv.put(key, large)
    assert kv.get(key).value == large
    with kv.lock(key, wait=30) as lock:
        kv.put(key, "fenced", fence=lock)


def main(address, folder=None):
    files = {"ca": "ca.pem", "cert": "client.pem", "key": "client.key"} if folder else {}
    tls = {option: Path(folder, name) for option, name in files.items()}
    key = uuid4().hex
    with Client(address, timeout=60, **tls) as kv:
        check_calls(kv, key)
        with kv.lease(ttl=120) as lease, kv.watch(key) as changes:
            kv.put(key, "before", lease=lease)
            assert next(changes).entry.value == b"before"
            print(kvraft_client.__file__, flush=True)
            sys.stdin.read()
            kv.put(key, "after", lease=lease)
            assert next(changes).entry.value == b"after"
        assert kv.get(key) is None


if __name__ == "__main__":
    main(*sys.argv[1:])
