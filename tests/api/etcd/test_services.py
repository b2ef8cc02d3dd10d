"""Both gRPC servers serve the etcd API, and applications never load it."""

import grpc
import pytest

from kvraft.etcd import maintenance_pb2, maintenance_pb2_grpc
from tests.support.nodes.grpc_wire import FRONTENDS

pytestmark = pytest.mark.tier("slow")


@pytest.mark.asyncio
@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_method_that_is_not_offered_says_so(etcd):
    stub = maintenance_pb2_grpc.MaintenanceStub(etcd.channel)
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await stub.Downgrade(maintenance_pb2.DowngradeRequest())
    assert raised.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert raised.value.details().startswith("kvraft: ")
