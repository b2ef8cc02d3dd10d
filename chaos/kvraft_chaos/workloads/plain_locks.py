"""Takes locks as a caller of HTTP or plain gRPC does, whose grants the node confirms."""

import asyncio
from hashlib import blake2b
from typing import Any, cast

import grpc

from kvraft.v1 import lock_pb2
from kvraft_client import AsyncClient, LockTimeout
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.rpc import ACQUIRE

FIRST_CALL_S = 0.3
"""The caller abandons its first call after this time, as a proxy with a short timeout would."""
PAUSE_S = 0.3
"""Pause before the call is repeated. The lock may be granted meanwhile, while its TTL runs."""


async def acquire(
    client: AsyncClient, name: str, argument: dict[str, Any], timeout_s: float
) -> dict[str, int]:
    """Send a lock request without `will_confirm`, and never renew its lease.

    Return the `token`, and as `renewed_after_ms` the time from the start until the last attempt was
    sent. The lock's TTL has started after that time.
    """
    key = blake2b(f"{name} {argument['request']}".encode(), digest_size=16).digest()
    request = lock_pb2.AcquireRequest(
        key=key,
        owner=key,
        names=[name.encode()],
        wait_ms=argument["wait_ms"],
        ttl_ms=argument["ttl_ms"],
    )
    now = asyncio.get_running_loop().time
    started_at = sent_at = now()

    async def send(channel: Any, left_s: float) -> lock_pb2.AcquireResponse:
        nonlocal sent_at
        sent_at, stream = now(), channel.follow(ACQUIRE, request, left_s)
        try:
            while (response := await stream.read()) is not None:
                if response.WhichOneof("standing") in ("granted", "ended"):
                    return cast("lock_pb2.AcquireResponse", response)
        finally:
            stream.cancel()
        raise CallFailed(grpc.StatusCode.UNAVAILABLE, "the node closed the stream")

    async def call() -> lock_pb2.AcquireResponse:
        answered = await client._caller.run(ACQUIRE.effect, send, timeout=timeout_s)
        return answered.result

    try:
        response = await asyncio.wait_for(call(), FIRST_CALL_S)
    except TimeoutError:
        await asyncio.sleep(PAUSE_S)
        response = await call()
    if not response.HasField("granted"):
        raise LockTimeout(
            f"{name} was not acquired: {lock_pb2.AcquisitionEnd.Name(response.ended)}"
        )
    renewed_after_ms = int((sent_at - started_at) * 1_000)
    return {"token": response.granted.fences[0].token, "renewed_after_ms": renewed_after_ms}
