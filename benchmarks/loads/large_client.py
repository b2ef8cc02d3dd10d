"""One synchronous caller of large values and listings: `large_client kvraft|etcd ENDPOINT KEYS`.

The program prints a line when it is ready. It then reads lines with a kind of call and a number,
makes that many calls, and answers with their duration in seconds.
"""

import json
import os
import sys
import time
from collections.abc import Callable

import grpc

from kvraft.etcd.kv_pb2 import PutRequest, RangeRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_client import Client

LARGE_KEY, LARGE_BYTES = b"large", 1_000_000
PREFIX, PREFIX_END = b"bench/", b"bench0"
TIMEOUT_S = 300.0

Calls = dict[str, Callable[[], bool]]
"""Each kind of call, which returns whether its response is correct."""


def _kvraft_calls(kv: Client, value: bytes, keys: int) -> Calls:
    return {
        "gets": lambda: (entry := kv.get(LARGE_KEY)) is not None and entry.value == value,
        "listings": lambda: len({each.key: each.value for each in kv.list(PREFIX)}) == keys,
        "puts": lambda: kv.put(LARGE_KEY, value).mod_revision > 0,
    }


def _etcd_calls(kv: KVStub, value: bytes, keys: int) -> Calls:
    listing, put = (
        RangeRequest(key=PREFIX, range_end=PREFIX_END),
        PutRequest(key=LARGE_KEY, value=value),
    )
    return {
        "gets": lambda: kv.Range(RangeRequest(key=LARGE_KEY), TIMEOUT_S).kvs[0].value == value,
        "listings": lambda: (
            len({it.key: it.value for it in kv.Range(listing, TIMEOUT_S).kvs}) == keys
        ),
        "puts": lambda: kv.Put(put, TIMEOUT_S).header.revision > 0,
    }


def main(kind: str, endpoint: str, keys: str) -> None:
    value = os.urandom(LARGE_BYTES)
    if kind == "etcd":
        channel = grpc.insecure_channel(endpoint, [("grpc.max_receive_message_length", -1)])
        calls = _etcd_calls(KVStub(channel), value, int(keys))
    else:
        calls = _kvraft_calls(Client(endpoint, timeout=TIMEOUT_S), value, int(keys))
    calls["puts"]()
    print(json.dumps("ready"), flush=True)
    for name, count in map(str.split, sys.stdin):
        begun = time.monotonic()
        assert all(calls[name]() for _ in range(int(count))), f"{name}: a response is wrong"
        print(json.dumps(time.monotonic() - begun), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
