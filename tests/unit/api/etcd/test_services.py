"""Both gRPC servers serve the etcd API, and applications never load it."""

import subprocess
import sys

import grpc
import pytest
from grpc_wire import FRONTENDS

from kvraft.etcd import maintenance_pb2, maintenance_pb2_grpc


@pytest.mark.asyncio
@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_method_that_is_not_offered_says_so(etcd):
    stub = maintenance_pb2_grpc.MaintenanceStub(etcd.channel)
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await stub.Downgrade(maintenance_pb2.DowngradeRequest())
    assert raised.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert raised.value.details().startswith("kvraft: ")


def test_an_application_can_load_another_etcd_client_beside_kvraft():
    program = """
import kvraft.pytest_plugin, kvraft_chaos.testing, kvraft_client
from google.protobuf import descriptor_pb2, descriptor_pool
with kvraft_client.Client("memory:") as client:
    client.put("key", "value")
other = descriptor_pb2.FileDescriptorProto(name="rpc.proto", package="etcdserverpb")
other.message_type.add(name="ResponseHeader")
descriptor_pool.Default().AddSerializedFile(other.SerializeToString())
"""
    subprocess.run([sys.executable, "-c", program], check=True)
