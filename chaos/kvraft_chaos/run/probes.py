"""Probes: clients that keep calling one node, even while that node is cut off from its peers.

The clients of a workload fail over, so they soon leave an isolated node. A probe makes single
attempts at its node's own address, like a program on the node's host. Each node has one probe per
kind of call, so that a write that hangs delays no read. `sweeps` covers all other calls.
"""

import secrets
import time
from collections.abc import Awaitable, Callable, Container, Iterator
from itertools import count
from random import Random
from typing import Any

import grpc

from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2
from kvraft_chaos.checkers.probes import NO_RESPONSE, PREFIX
from kvraft_chaos.cluster.observer import NodeError, cas_json, entry_json
from kvraft_chaos.workloads.perform import CALL_SECONDS, key_of
from kvraft_chaos.workloads.script import Answer, Call, Script
from kvraft_client import Outcome
from kvraft_client._wire import rpc
from kvraft_client._wire.grpc_errors import failure_from

PAUSE_SECONDS = (0.15, 0.35)
"""The range of a probe's pause between calls. A probe calls at least once before an isolated leader
steps down.
"""
SHORTEST_TIMEOUT_SECONDS = 0.3
ROUND_TRIPS = 4
"""A probe's timeout, as a multiple of the duration of its last successful call."""
TTL_MS = 1_000
"""The TTL of the probes' leases and locks, which are never renewed."""
LOCKS = 3
"""Number of lock names. With several names, a partition usually begins while a lock is free."""
WRITES_PER_KEY = 1_000
"""Number of writes after which the probes use a new key, which keeps each key's history short."""
NOT_GRANTED = Answer("fail", error="NOT_GRANTED: the lock is not free")


class ProbeScripts:
    """Chooses the probes' calls. All nodes get calls for the same key and the same locks."""

    def __init__(self) -> None:
        self._writes = count()
        self._key = f"{PREFIX}key-0"
        self._revisions: dict[tuple[str, str], int | None] = {}
        """The revision that each node last reported for each key."""

    def for_node(self, node: str, rng: Random, skipped: Container[str] = ()) -> Iterator[Script]:
        """Yield the script of each probe of a node, unless its method is among `skipped`."""
        scripts = {
            "KV.Get": self._read(node),
            "KV.CompareAndSet": self._write(node),
            "Lease.Grant": self._grant(),
            "Lock.Acquire": self._lock(node, rng, writes="KV.CompareAndSet" not in skipped),
        }
        yield from (script for method, script in scripts.items() if method not in skipped)

    def _read(self, node: str) -> Script:
        while True:
            key = self._key
            answer = yield Call("get", key)
            if answer.ok:
                self._revisions[node, key] = answer.result.get("mod_revision")

    def _write(self, node: str) -> Script:
        for number in self._writes:
            key = self._key = f"{PREFIX}key-{number // WRITES_PER_KEY}"
            revision = self._revisions.get((node, key))
            answer = yield Call("cas", key, _swap(f"{node}-{number}", revision))
            if answer.ok:
                entry = answer.result.get("current") or answer.result
                self._revisions[node, key] = entry.get("mod_revision")

    def _grant(self) -> Script:
        while True:
            yield Call("grant", f"{PREFIX}lease", {"ttl_ms": TTL_MS})

    def _lock(self, node: str, rng: Random, *, writes: bool) -> Script:
        for number in count():
            if writes and number % 2:
                yield from self._locked_change(node, f"{self._key}/{rng.randrange(LOCKS)}")
                continue
            name = f"{PREFIX}lock-{rng.randrange(LOCKS)}"
            answer = yield Call("acquire", name, {"wait_ms": 0, "ttl_ms": TTL_MS})
            if answer.ok:
                yield Call("release", name, {"token": answer.result["token"]})

    def _locked_change(self, node: str, key: str) -> Script:
        """Read a key through its lock's grant, and release the lock with a compare-and-set. The
        history shows a `get` and a `cas`, so the grant's entry must be linearizable.
        """
        found = yield Call("get", key, {"lock": key})
        if not found.ok:
            return
        fence = {"lock": key, "token": found.result["token"]}
        write = _swap(f"{node}-{next(self._writes)}", found.result.get("mod_revision"))
        answer = yield Call("cas", key, write | fence)
        if not (answer.ok and answer.result["released"]):
            yield Call("release", key, {"token": fence["token"]})


def _swap(value: str, revision: int | None) -> dict[str, Any]:
    expect = {"absent": True} if revision is None else {"mod_revision": revision}
    return {"value": value, "expect": expect}


def failed(error: NodeError) -> Answer:
    """Return a failed call's outcome. Its text starts with the node's reason, or `NO_RESPONSE`."""
    text = f"{error.failure.reason or NO_RESPONSE}: {error.failure.message}"
    return Answer("fail" if error.outcome is Outcome.NOT_APPLIED else "info", error=text)


def _found(result: kv_pb2.GetResponse | kv_pb2.GetResult) -> dict[str, Any]:
    return entry_json(result.entry if result.HasField("entry") else None)


class Probe:
    """Sends each call once to one node, with a timeout that follows the node's response time."""

    def __init__(self, channel: Any, metadata: tuple[tuple[str, str], ...] = ()) -> None:
        """`channel` is an asyncio channel to the node. `metadata` carries the credential."""
        self._channel, self._metadata = channel, metadata
        self._timeout_s = CALL_SECONDS
        self._handlers: dict[str, Callable[[bytes, Any], Awaitable[Answer]]] = {
            "get": self._get,
            "cas": self._cas,
            "grant": self._grant,
            "acquire": self._acquire,
            "release": self._release,
        }

    async def perform(self, call: Call) -> Answer:
        """Perform a call, and return its outcome."""
        begun = time.monotonic()
        try:
            answer = await self._handlers[call.f](key_of(call).encode(), call.argument)
        except NodeError as error:
            # A node reports a timeout shortly before the deadline, and with various codes.
            if time.monotonic() - begun > self._timeout_s / 2:
                self._set_timeout(2 * self._timeout_s)
            return failed(error)
        self._set_timeout(ROUND_TRIPS * (time.monotonic() - begun))
        return answer

    async def drop(self) -> None:
        """Do nothing, because the probes' leases and locks expire within a second."""

    def _set_timeout(self, seconds: float) -> None:
        self._timeout_s = min(max(seconds, SHORTEST_TIMEOUT_SECONDS), CALL_SECONDS)

    async def _get(self, key: bytes, argument: Any) -> Answer:
        if argument is None:
            return Answer("ok", _found(await self._send(rpc.GET, kv_pb2.GetRequest(key=key))))
        granted = await self._grant_of(
            argument["lock"].encode(), wait_ms=0, ttl_ms=TTL_MS, reads=[key]
        )
        if granted is None:
            return NOT_GRANTED
        results = granted.results or [await self._send(rpc.GET, kv_pb2.GetRequest(key=key))]
        return Answer("ok", _found(results[0]) | {"token": granted.fences[0].token})

    async def _cas(self, key: bytes, argument: Any) -> Answer:
        request = kv_pb2.CompareAndSetRequest(
            key=key, value=argument["value"].encode(), expect=argument["expect"]
        )
        if "lock" not in argument:
            return Answer("ok", cas_json(await self._send(rpc.COMPARE_AND_SET, request)))
        fence = request.fences.add(lock=argument["lock"].encode(), token=argument["token"])
        request.release.lock, request.release.end_lease = fence.lock, True
        response = await self._send(rpc.COMPARE_AND_SET, request)
        return Answer("ok", cas_json(response) | {"released": response.released})

    async def _grant(self, _key: bytes, argument: Any) -> Answer:
        response = await self._send(rpc.GRANT, lease_pb2.GrantRequest(**argument))
        return Answer("ok", {"lease_id": response.lease_id})

    async def _acquire(self, name: bytes, argument: Any) -> Answer:
        granted = await self._grant_of(name, **argument)
        return NOT_GRANTED if granted is None else Answer("ok", {"token": granted.fences[0].token})

    async def _grant_of(self, name: bytes, **fields: Any) -> lock_pb2.Granted | None:
        key = secrets.token_bytes(16)
        request = lock_pb2.AcquireRequest(key=key, owner=key, names=[name], **fields)
        response: lock_pb2.AcquireResponse = await self._send(rpc.ACQUIRE, request)
        return response.granted if response.HasField("granted") else None

    async def _release(self, name: bytes, argument: Any) -> Answer:
        request = lock_pb2.ReleaseRequest(fence={"lock": name, **argument}, end_lease=True)
        return Answer("ok", {"released": (await self._send(rpc.RELEASE, request)).released})

    async def _send(self, method: rpc.Method[Any, Any], request: Any) -> Any:
        """Return the node's last response to the request, or raise NodeError."""
        kind = self._channel.unary_stream if method.responses_stream else self._channel.unary_unary
        stub = kind(method.path, method.request.SerializeToString, method.response.FromString)
        call = stub(request, timeout=self._timeout_s, metadata=self._metadata)
        try:
            return [each async for each in call][-1] if method.responses_stream else await call
        except grpc.RpcError as error:
            raise NodeError(failure_from(error, "", sent=True), method.effect) from error
