"""The gRPC servers behind which the handlers of kvraft's own API are tested."""

import pytest

from kvraft.frontends.grpc.grpcio_server import GrpcioServer
from kvraft.frontends.grpc.server import Nghttp2Server
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.pipeline_stream import Pipe


@pytest.fixture(
    params=[
        pytest.param(Nghttp2Server, id="nghttp2"),
        pytest.param(GrpcioServer, id="grpcio", marks=pytest.mark.long),
    ]
)
def frontend(request):
    """CI runs the handlers on one server: the parity tests and the records compare the two."""
    return request.param


@pytest.fixture
def pipe(wire: Wire) -> Pipe:
    return Pipe(wire)
