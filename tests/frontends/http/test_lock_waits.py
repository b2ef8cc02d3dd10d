"""A caller that closes its side of the connection is granted no lock for which it has waited."""

import asyncio
import json

import pytest

from kvraft.api.etcd.services import EtcdServices
from kvraft.core.format.commands import Acquire, Confirm, LeaseGrant, Release
from kvraft.frontends.http.connection import HttpLimits
from tests.harness.waiting import eventually
from tests.support.nodes.http_node import close, serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(60)]

PATIENT = HttpLimits(gone_s=3_600)
ACQUIRE = "/kvraft.v1.LockService/Acquire", {"key": "YQ==", "names": ["bA=="], "ttlMs": 300_000}
ETCD_WAITS = ["/v3/lock/lock", "/v3/election/campaign"]


async def post(http, path, content):
    reader, writer = await http.open()
    body = json.dumps(content)
    writer.write(
        f"POST {path} HTTP/1.1\r\nHost: {http.address}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    return reader, writer


@pytest.mark.parametrize("is_queued_first", [True, False])
async def test_the_end_of_the_input_cancels_a_queued_request(is_queued_first):
    async with serving(PATIENT) as http:
        node = http.node
        node.apply(Acquire(b"holder", (b"l",), ttl_ms=300_000))
        node.apply(Confirm(b"holder"))
        reader, writer = await post(http, *ACQUIRE)
        if is_queued_first:
            await eventually(lambda: len(node.locks))
        writer.write_eof()

        assert await asyncio.wait_for(reader.read(), 30) == b""
        await close(writer)
        node.apply(Release(b"holder"))
        node.time_ms += node.store.limits.attach_ms
        assert node.apply(Acquire(b"next", (b"l",), ttl_ms=1_000)).result.fences


async def test_a_free_lock_is_granted_after_a_half_close():
    async with serving(PATIENT) as http:
        reader, writer = await post(http, *ACQUIRE)
        writer.write_eof()

        assert b'"confirmed":true' in (await reader.read()).replace(b" ", b"")
        await close(writer)


@pytest.mark.parametrize("path", ETCD_WAITS)
@pytest.mark.parametrize("is_queued_first", [True, False])
async def test_the_end_of_the_input_cancels_a_request_of_etcds_gateway(path, is_queued_first):
    async with serving(PATIENT, etcd=EtcdServices) as http:

        async def lock(lease_id, *, awaits_key):
            http.node.apply(LeaseGrant(300_000, lease_id))
            opened = await post(http, path, {"name": "bA==", "lease": lease_id})
            if awaits_key:
                await eventually(lambda: http.node.store.keys.entry(b"l/%x" % lease_id))
            return opened

        _, holder = await lock(1, awaits_key=True)
        reader, waiter = await lock(2, awaits_key=is_queued_first)
        waiter.write_eof()

        assert await asyncio.wait_for(reader.read(), 30) == b""
        await eventually(lambda: not http.node.store.keys.entry(b"l/2"))
        await close(holder)
        await close(waiter)


@pytest.mark.parametrize("path", ETCD_WAITS)
async def test_etcds_gateway_grants_a_free_lock_after_a_half_close(path):
    async with serving(PATIENT, etcd=EtcdServices) as http:
        http.node.apply(LeaseGrant(300_000, 1))
        reader, writer = await post(http, path, {"name": "bA==", "lease": 1})
        writer.write_eof()

        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        assert http.node.store.keys.entry(b"l/1")
        await close(writer)
