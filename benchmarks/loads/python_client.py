"""The Python counterpart of go_client: `python_client CLIENT WORKLOAD CALLERS ENDPOINT`.

The program prints a line when it is ready. It then reads lines with a warm-up time and a measuring
time in seconds, and answers each with a line of JSON. All callers share one client.
"""

import asyncio
import json
import os
import random
import sys
from dataclasses import asdict
from itertools import count

import grpc.aio

from kvraft.cli.testing.closed_loop import Operation, closed_loop
from kvraft.cli.testing.workloads import Workloads, value_of
from kvraft.etcd import kv_pb2 as etcd
from kvraft.etcd import lease_pb2, lock_pb2
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.etcd.lease_pb2_grpc import LeaseStub
from kvraft.etcd.lock_pb2_grpc import LockStub
from kvraft.v1 import kv_pb2, kv_pb2_grpc
from kvraft_client import AsyncClient

TIMEOUT_S = 60.0
LOCK_TTL_S = 10
PREFIX = f"{os.getpid()}/"
SHARED = f"{PREFIX}shared".encode()
SPREAD = [b"spread/%d" % each for each in range(20)]
"""The keys of a mild contention, which all processes share."""
VALUES = map(value_of, count())


def _key(caller: int) -> bytes:
    return f"{PREFIX}{caller:08d}".encode()


def _library(endpoint: str) -> dict[str, Operation]:
    client = AsyncClient(endpoint, timeout=TIMEOUT_S)

    async def modify(key: bytes) -> None:
        await client.modify(key, lambda old: b"%d" % (int(old or b"0") + 1))

    async def handover(_caller: int) -> None:
        async with client.lock(SHARED):
            pass

    return {
        **Workloads(client, PREFIX).operations,
        "modify": lambda _caller: modify(SHARED),
        "spread": lambda _caller: modify(random.choice(SPREAD)),
        "handover": handover,
    }


def _unary(endpoint: str) -> dict[str, Operation]:
    stub, revisions = kv_pb2_grpc.KVServiceStub(grpc.aio.insecure_channel(endpoint)), {}

    async def put(caller: int) -> None:
        request = kv_pb2.PutRequest(key=_key(caller), value=next(VALUES))
        revisions[caller] = (await stub.Put(request, timeout=TIMEOUT_S)).entry.mod_revision

    async def cas(caller: int) -> None:
        expect = kv_pb2.Expect(mod_revision=revisions[caller])
        request = kv_pb2.CompareAndSetRequest(key=_key(caller), value=next(VALUES), expect=expect)
        response = await stub.CompareAndSet(request, timeout=TIMEOUT_S)
        assert response.succeeded, "unexpected conflict on a key that has only one writer"
        revisions[caller] = response.entry.mod_revision

    return {"put": put, "cas": cas}


def _etcd(endpoint: str) -> dict[str, Operation]:
    channel, revisions = grpc.aio.insecure_channel(endpoint), {}
    kv, leases, locks = KVStub(channel), LeaseStub(channel), LockStub(channel)

    async def put(caller: int) -> None:
        request = etcd.PutRequest(key=_key(caller), value=next(VALUES))
        revisions[caller] = (await kv.Put(request, timeout=TIMEOUT_S)).header.revision

    async def get(key: bytes) -> tuple[bytes, int]:
        found = (await kv.Range(etcd.RangeRequest(key=key), timeout=TIMEOUT_S)).kvs
        return (found[0].value, found[0].mod_revision) if found else (b"0", 0)

    async def swap(key: bytes, value: bytes, revision: int) -> etcd.TxnResponse:
        compare = etcd.Compare(target=etcd.Compare.MOD, key=key, mod_revision=revision)
        write = etcd.RequestOp(request_put=etcd.PutRequest(key=key, value=value))
        return await kv.Txn(etcd.TxnRequest(compare=[compare], success=[write]), timeout=TIMEOUT_S)

    async def cas(caller: int) -> None:
        response = await swap(_key(caller), next(VALUES), revisions[caller])
        assert response.succeeded, "unexpected conflict on a key that has only one writer"
        revisions[caller] = response.header.revision

    async def increment(key: bytes) -> None:
        while True:
            value, revision = await get(key)
            if (await swap(key, b"%d" % (int(value) + 1), revision)).succeeded:
                return

    async def lock(name: bytes) -> None:
        """Revoking the lease also releases the lock, which saves a call."""
        grant = lease_pb2.LeaseGrantRequest(TTL=LOCK_TTL_S)
        lease = (await leases.LeaseGrant(grant, timeout=TIMEOUT_S)).ID
        await locks.Lock(lock_pb2.LockRequest(name=name, lease=lease), timeout=TIMEOUT_S)
        await leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease), timeout=TIMEOUT_S)

    return {
        "put": put,
        "cas": cas,
        "read": lambda caller: get(_key(caller)),
        "update": lambda _caller: increment(SHARED),
        "modify": lambda _caller: increment(SHARED),
        "spread": lambda _caller: increment(random.choice(SPREAD)),
        "lock": lambda caller: lock(_key(caller)),
        "handover": lambda _caller: lock(SHARED),
    }


async def main(client: str, workload: str, callers: str, endpoint: str) -> None:
    operations = {"python": _library, "unary": _unary, "etcd": _etcd}[client](endpoint)
    await asyncio.gather(*map(operations["put"], range(int(callers))))
    print(json.dumps("ready"), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        warm_s, seconds = map(float, line.split())
        measured = await closed_loop(operations[workload], int(callers), seconds, warm_s=warm_s)
        print(json.dumps(asdict(measured)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
