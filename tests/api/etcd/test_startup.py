"""Every method of etcd's API waits for the first leader of a new cluster."""

import asyncio

import grpc.aio
import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.services import EtcdServices
from kvraft.api.services import Services
from kvraft.node.in_memory import MemoryNode
from tests.support.nodes.samples import sample

pytestmark = [
    pytest.mark.tier("release"),
    pytest.mark.asyncio,
    pytest.mark.usefixtures("forked_nodes"),
]
ABOVE_DEFAULT_S = ServiceLimits().deadline_ms / 1000 + 1
STATUS = "/etcdserverpb.Maintenance/Status"
OBSERVE = "/v3electionpb.Election/Observe"


def etcd_methods():
    node = MemoryNode()
    node.environment.stop()
    return Services(node, etcd=EtcdServices).etcd.methods


async def first_status(channel, path, request, **options):
    """Return the name of a call's status, which is OK as soon as a response arrives."""
    call = channel.unary_stream(path)(request.SerializeToString(), **options)
    try:
        await call.read()
    except grpc.aio.AioRpcError as error:
        return error.code().name
    finally:
        call.cancel()
    return "OK"


async def test_every_method_but_status_waits_for_the_first_leader(machines):
    requests = {
        path: method.request(**sample(path, number))
        for number, (path, method) in enumerate(etcd_methods().items())
    }
    requests[OBSERVE].name = requests["/v3electionpb.Election/Campaign"].name
    first, *others = machines.nodes
    first.start()
    first.logged("serving clients")
    async with grpc.aio.insecure_channel(first.endpoint) as channel:

        def start(path, timeout=60, **options):
            call = first_status(channel, path, requests[path], timeout=timeout, **options)
            return asyncio.create_task(call)

        calls = {path: start(path) for path in requests}
        assert await start("/etcdserverpb.KV/Put", timeout=ABOVE_DEFAULT_S) != "OK"
        impatient = start("/etcdserverpb.Auth/RoleList", metadata=[("hasleader", "true")])
        assert (await impatient, await calls[STATUS]) == ("UNAVAILABLE", "OK")
        assert {path for path, call in calls.items() if call.done()} == {STATUS}

        for node in others:
            node.start()
        statuses = {path: await call for path, call in calls.items()}

    assert not {it for it in statuses.items() if it[1] in ("UNAVAILABLE", "DEADLINE_EXCEEDED")}
    for name in ("Auth/UserAdd", "Auth/RoleAdd", "Cluster/MemberList", "Maintenance/Snapshot"):
        assert statuses[f"/etcdserverpb.{name}"] == "OK"
