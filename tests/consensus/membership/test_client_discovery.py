"""Clients with `discover=True` outlive a fast replacement of all real nodes that they know."""

import asyncio
from contextlib import ExitStack

import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client._policy import discovery
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, eventually, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture(params=[1, 3], ids=["n1", "n1 n2 n3"])
def machines(request, tmp_path):
    with Cluster(tmp_path, request.param) as cluster:
        if len(cluster.start()) == 1:  # a single node can grow only with `rejoin`
            cluster["n1"].stop()
            cluster.start("--rejoin")
        yield cluster


def replace_all(machines):
    """Add three nodes that are already running, and remove the old ones as soon as possible."""
    old = machines.nodes
    new = [machines.add(name) for name in ("m1", "m2", "m3")]
    for each in new:
        each.join(old[0])
    for each in new:
        each.logged("serving clients")
    with machines.client() as kv:
        kv.add_members({each.name: each.peer for each in new})
        until(lambda: not any(each.is_learner for each in kv.members()))
        for each in old:
            kv.remove_member(each.name)
    assert [each.exit_status() for each in old] == [4] * len(old)


@pytest.mark.tier("release")
def test_clients_do_not_depend_on_polling(machines, monkeypatch):
    monkeypatch.setattr(discovery, "REFRESH_S", 3_600.0)
    endpoint = machines["n1"].endpoint
    with ExitStack() as stack:
        idle, holder, watcher = (
            stack.enter_context(Client(endpoint, discover=True, timeout=LIMIT_S)) for _ in range(3)
        )
        idle.put("k", "1")
        lock = stack.enter_context(holder.lock("job"))
        watch = stack.enter_context(watcher.watch("k"))

        async def block_the_event_loop():
            async with AsyncClient(endpoint, discover=True, timeout=LIMIT_S) as blocked:
                await blocked.get("k")
                streams = blocked._caller._discovery._watches._streams
                await eventually(lambda: len(streams) == len(machines))
                await blocked.status()
                replace_all(machines)
                return await blocked.put("k", "2")

        assert asyncio.run(block_the_event_loop()).version == 2
        assert idle.put("k", "3", fence=lock).version == 3
        assert [watch.next(LIMIT_S).entry.value for _ in range(2)] == [b"2", b"3"]
        holder.put("k", "4", fence=lock)
