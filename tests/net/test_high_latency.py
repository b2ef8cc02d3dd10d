"""The client connects with TLS and a login over a link on which a connection takes 2.4 s."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvraft_chaos.proxy.toxiproxy_client import ProxySpec, embedded_server
from kvraft_client import AsyncClient, Client, Unreachable
from tests.harness.cluster import Cluster, Tls
from tests.harness.waiting import LIMIT_S
from tests.support.net.certificate_files import certificates
from tests.support.processes.closable import wait_until_closable

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

ONE_WAY_MS = 400
"""The proxy cannot delay TCP's handshake, so three round trips here equal four of 600 ms."""
LOGIN = {"user": "root", "password": "a long password of root"}


@pytest.fixture
def distant(tmp_path):
    """One node, three distant endpoints of it, and the options of a client."""
    files = certificates(tmp_path)
    with Cluster(tmp_path, size=1, tls=Tls(**files)) as cluster, embedded_server() as proxies:
        with cluster.start()[0].client(**files) as kv:
            kv.access.add_user("root", roles=["admin"])
            kv.access.set_password("root", LOGIN["password"])
        wait_until_closable(cluster.endpoints, **files)
        with cluster[0].client(**files, **LOGIN) as root:
            root.access.set_mode("on")
        links = proxies.populate([ProxySpec(it, "127.0.0.1:0", cluster.endpoints) for it in "abc"])
        for name in links:
            for direction in ("upstream", "downstream"):
                proxies.add_toxic(name, "latency", direction, {"latency": ONE_WAY_MS})
        yield cluster[0], list(links.values()), {**files, **LOGIN, "timeout": LIMIT_S}


@pytest.mark.tier("release")
def test_both_clients_connect_with_one_endpoint_and_with_several(distant):
    _, endpoints, options = distant

    def write(count):
        with Client(endpoints[:count], **options) as kv:
            return kv.put("k", "v")

    async def write_in_loop(count):
        async with AsyncClient(endpoints[:count], **options) as kv:
            return await kv.put("k", "v")

    async def write_twice_in_loop():
        return await asyncio.gather(write_in_loop(1), write_in_loop(3))

    def status():
        with Client(endpoints, **options) as kv:
            return {each.error for each in kv.status(timeout=LIMIT_S)}

    with ThreadPoolExecutor() as pool:
        writes = [pool.submit(write, count) for count in (1, 3)]
        errors = pool.submit(status)
        entries = asyncio.run(write_twice_in_loop()) + [each.result() for each in writes]
    assert {each.version for each in entries} == {1, 2, 3, 4}
    assert errors.result() == {None}


@pytest.mark.tier("release")
@pytest.mark.asyncio
async def test_a_task_with_a_short_timeout_does_not_prevent_the_login(distant):
    _, endpoints, options = distant

    async def poll(watch):
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(0.1):
                    await anext(watch)

    async def write_beside_a_poll(count):
        async with AsyncClient(endpoints[:count], **options) as kv, asyncio.TaskGroup() as tasks:
            polling = tasks.create_task(poll(kv.watch("other", start_revision=1)))
            entry = await tasks.create_task(kv.put("k", "v"))  # the first task begins the login
            polling.cancel()
        return entry.version

    assert {*await asyncio.gather(write_beside_a_poll(1), write_beside_a_poll(3))} == {1, 2}


@pytest.mark.tier("release")
@pytest.mark.parametrize("count", [1, 3])
def test_a_client_reconnects_after_an_outage(distant, count):
    node, endpoints, options = distant
    with Client(endpoints[:count], **options) as kv:
        kv.put("k", "v")
        node.kill()
        with pytest.raises(Unreachable):
            kv.get("k", timeout=5)
        node.start()
        assert kv.get("k").value == b"v"
