"""Prints what aetcd, a gRPC client for asyncio, observes at the endpoint in the argument."""

import asyncio
import sys

import aetcd


async def use_keys(client):
    print("members", len([member async for member in client.members()]))
    await client.put(b"job/1", b"new")
    print("replace", [await client.replace(b"job/1", b"new", b"running") for _ in range(2)])
    steps = client.transactions
    succeeded, _ = await client.transaction(
        [steps.create(b"job/2") == 0], [steps.put(b"job/2", b"new")], []
    )
    found = await client.get_prefix(b"job/", sort_order="descend")
    print("range", succeeded, [(each.key, each.value, each.mod_revision) for each in found])
    print("delete", (await client.delete_prefix(b"job/")).deleted)

    watch = await client.watch_prefix(b"job/", start_revision=1, prev_kv=True)
    events = aiter(watch)
    for _ in range(5):
        event = await anext(events)
        print("watch", event.kind, event.kv.key, event.prev_kv and event.prev_kv.value)
    await watch.cancel()


async def use_leases(client):
    lease = await client.lease(600)
    await client.put(b"worker", b"alive", lease=lease)
    print("lease", (await lease.refresh()).TTL, list(await lease.keys()))
    await lease.revoke()
    print("revoked", await lease.remaining_ttl(), await client.get(b"worker"))

    async def append():
        async with client.lock(b"door", ttl=600):
            await client.put(b"marks", (await client.get(b"marks")).value + b"x")

    await client.put(b"marks", b"")
    await asyncio.gather(*(append() for _ in range(6)))
    print("lock", (await client.get(b"marks")).value)


async def main():
    host, port = sys.argv[1].split(":")
    async with aetcd.Client(host, int(port), timeout=60) as client:
        await use_keys(client)
        await use_leases(client)


asyncio.run(main())
