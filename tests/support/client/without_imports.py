"""A program that forbids all imports once its client exists, and then calls every public method.

The arguments are `Client` or `AsyncClient`, and an endpoint. The program finds the methods by
itself, also those of the objects that they return, and takes their arguments from two tables.
It prints JSON: the modules that were wanted, and each method's result.
"""

import asyncio
import inspect
import json
import sys
import tempfile
from annotationlib import Format
from contextlib import AsyncExitStack
from pathlib import Path

import kvraft_client
from kvraft_client import KvraftError

kv = getattr(kvraft_client, sys.argv[1])(sys.argv[2], timeout=60)
wanted, results = [], {}
ENDS = "close", "release", "resign", "abandon", "drop"


class NoImports:
    def find_spec(self, name, *_):
        wanted.append(name)
        raise ImportError(name)


async def read(t):
    await t.get("k")


def by_name(folder):
    """Return an argument for each name of a required parameter."""
    names = "key", "name", "prefix", "start", "old", "user", "password"
    return dict.fromkeys(names, "k") | {
        "value": "1", "end": "l", "keys": ["k"], "ttl": 60, "token": 1, "lease_id": 1,
        "revision": 1, "max_leases": 1, "token_id": 1, "mode": "off", "grants": [],
        "actions": kvraft_client.actions.set("3"), "fn": lambda _: "2",
        "changes": kvraft_client.operations.put("w", "1"),
        "when": kvraft_client.conditions.version("new") >= 0,
        "function": read if sys.argv[1] == "AsyncClient" else lambda t: t.get("k"),
        "peer_address": "127.0.0.1:1", "peer_addresses": {}, "file": folder / "backup",
        "identity": kvraft_client.KeyIdentity(b"never sent"), "limits": {"max_keys": 10**6},
        "right": kvraft_client.access.Grant.of_key("read", b"k"),
    }  # fmt: skip


def by_method():
    """Return the further arguments that some methods need to succeed."""
    return {
        "cas": {"key": "new", "expect_absent": True},
        "try_cas": {"expect_value": "other"},
        "txn": {"then": [kvraft_client.operations.put("k", "1")]},
        "watch": {"key": "k", "start_revision": 1},
        "history": {"key": "k"},
        "set_invariant": {"key": "n", "minimum": 0},
        "remove_invariant": {"key": "n"},
        "set_quota": {"max_keys": 1_000},
        "guard": {"prefix": "guarded/", "lock": "k"},
        "once": {"name": "job"},
        "update": {"key": "updated"},
        "election": {"name": "leader"},
        "transfer_leadership": {"timeout": 0.1},
        "next": {"timeout": 60},
    }


async def call_all(target, required):
    """Call the methods of an object. Those that end its use come last."""
    kind = type(target).__name__.removeprefix("Async")
    names = [it for it in dir(type(target)) if it[0] != "_" and callable(getattr(type(target), it))]
    for name in sorted(names, key=lambda it: it in ENDS):
        if (label := f"{kind}.{name}") not in results and name != "from_env":
            results[label] = "ok"
            try:
                await call(getattr(target, name), required)
            except KvraftError as error:
                results[label] = f"{type(error).__name__}: {error}"


async def call(method, required):
    given = by_method().get(method.__name__, {})
    if method.__name__ == "undo":
        given = {"history": await finished(kv.history("k"))}
    parameters = inspect.signature(method, annotation_format=Format.FORWARDREF).parameters.values()
    needed = [it for it in parameters if it.default is it.empty and it.kind is not it.VAR_KEYWORD]
    given = {it.name: given.get(it.name) or required[it.name] for it in needed} | given
    words = [given.pop(it.name) for it in needed if it.kind is not it.KEYWORD_ONLY]
    result = await finished(method(*words, **given))
    repr(result)
    async with AsyncExitStack() as stack:
        if method.__name__ == "acquire":
            return
        if hasattr(result, "__aenter__"):
            await call_all(await stack.enter_async_context(result), required)
        elif hasattr(result, "__enter__"):
            await call_all(stack.enter_context(result), required)
        elif hasattr(result, "__anext__"):
            await anext(result, None)
        elif hasattr(result, "__next__"):
            next(result, None)


async def finished(result):
    return await result if inspect.isawaitable(result) else result


async def main(folder):
    sys.meta_path.insert(0, NoImports())
    await finished(kv.put("k", "1"))
    for each in (kv.access, kv.leases, kv):
        await call_all(each, by_name(folder))
    del sys.meta_path[0]


with tempfile.TemporaryDirectory() as made:
    asyncio.run(main(Path(made)))
print(json.dumps({"wanted": wanted, "results": results}))  # noqa: T201 - the program's output
