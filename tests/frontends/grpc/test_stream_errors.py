"""The error of a request stream reaches grpcio's asyncio client, and follows all responses.

That client replaces the status by INTERNAL if one of its writes coincides with the stream's end.
"""

import asyncio
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.frontends.grpc.nghttp2 import pending_error
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.v1 import kv_pb2
from kvraft_client import AsyncClient
from kvraft_client._backends.aio import Connection
from kvraft_client._backends.aio_pipeline import PipelineStream
from tests.harness.releases import LAST_RELEASE, environment_of
from tests.support.nodes.grpc_wire import Wire, failing
from tests.support.nodes.named_node import NamedNodes
from tests.support.nodes.pipeline_stream import Pipe, put

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.asyncio,
    pytest.mark.usefixtures("forked_nodes"),
]

PUT = kv_pb2.PutRequest(key=b"k", value=b"v")
PIPELINE = "/kvraft.v1.KVService/Pipeline"


async def test_the_replies_before_an_error_reach_a_client_that_reads_late(wire: Wire) -> None:
    """The error says NOT_APPLIED, which is true only for the calls that have no reply."""
    pipe = Pipe(wire)
    wire.node.hold = True
    for call_id in range(1, 6):
        await pipe.send(put(call_id))
        await wire.node.until_held(1)
        wire.node.release()
    await wire.server.stop(5.0)
    assert set(await pipe.receive(5)) == {1, 2, 3, 4, 5}
    assert (await pipe.end()).metadata["outcome"] == "NOT_APPLIED"


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch):
    """Servers in another thread that send their errors at once, as released servers do."""
    monkeypatch.setattr(pending_error, "LONGEST_S", 0.0)
    found = NamedNodes()
    yield found
    found.stop()


@pytest.mark.parametrize("unread", [0, 20])
async def test_the_async_client_loses_neither_replies_nor_status_by_a_failed_write(
    nodes: NamedNodes, unread: int
) -> None:
    node = nodes.start("", limits=ServiceLimits(pipeline_reply_bytes=1))  # one reply per message
    config = AsyncClient(node.endpoint)._caller.config
    connection = Connection(node.endpoint, config, on_overdue=lambda: None)
    stream = PipelineStream(connection)
    await stream.begin("put", PUT, 10.0)[1]
    node.hold = True
    answers = [stream.begin("put", PUT, 10.0)[1] for _ in range(unread)]
    await asyncio.to_thread(nodes.run, node.until_held(unread))

    async def stop() -> None:
        node.release()
        await node.server.stop(5.0)

    nodes.run(stop())  # blocks this loop, which therefore has not seen the stream's end
    _, last = stream.begin("put", PUT, 10.0)
    assert [type(each) for each in await asyncio.gather(*answers)] == [kv_pb2.PutResponse] * unread
    assert (await last).details() == "n1 is shutting down"
    await stream.close()
    await connection.channel.close()


class TestTheDefaultServer:
    """Released clients lose the status, so the server waits until they are not writing."""

    @pytest.fixture
    def frontend(self, monkeypatch: pytest.MonkeyPatch):
        monkeypatch.setattr(pending_error, "LONGEST_S", 60.0)
        return Nghttp2Server

    @pytest.fixture
    def limits(self, limits: ServiceLimits) -> ServiceLimits:
        return replace(limits, calls=1)

    @pytest.mark.parametrize(
        ("path", "cluster", "streams", "told"),
        [
            (PIPELINE, None, 1, "more than 1 streams"),
            (PIPELINE, "shop", 1, "more than 1 streams"),
            (PIPELINE, None, 2, "Concurrent RPC limit exceeded!"),
            (PIPELINE, "bank", 0, "meant for the cluster bank"),
            ("/kvraft.v1.LeaseService/KeepAlive", "bank", 0, "meant for the cluster bank"),
            ("/kvraft.v1.KVService/Newer", None, 0, "Method not found!"),
        ],
    )
    async def test_a_refusal_waits_for_the_first_message(
        self, wire: Wire, path: str, cluster: str | None, streams: int, told: str
    ) -> None:
        wire.node.cluster_name = "shop"
        others = [wire.channel.stream_stream(PIPELINE)() for _ in range(streams)]
        await round_trips(wire)
        call = wire.channel.stream_stream(path)(metadata=cluster and [("kvraft-cluster", cluster)])
        await round_trips(wire)
        assert not call.done()
        await call.write(kv_pb2.PipelineRequest(calls=[put(1)]).SerializeToString())
        assert told in await call.details()
        assert not any(each.done() for each in others)
        assert wire.node.submitted == []

    async def test_a_stop_discards_a_call_that_crosses_its_error(
        self, wire: Wire, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(pending_error, "SILENCE_S", 60.0)
        pipe = Pipe(wire)
        await pipe.send(put(1))
        await pipe.receive(1)
        wire.server.services.stop()
        await round_trips(wire)
        await pipe.send(put(2))
        await pipe.call.done_writing()
        assert (await pipe.end()).info.reason == "SHUTTING_DOWN"
        assert len(wire.node.submitted) == 1

    async def test_the_error_does_not_wait_beyond_the_deadline(self, wire: Wire) -> None:
        wire.server.services.stop()
        assert (await failing(wire.kv.Pipeline(timeout=20.0).read())).info.reason == "SHUTTING_DOWN"

    @pytest.mark.parametrize("is_silent", [True, False])
    async def test_the_wait_is_bounded(
        self, wire: Wire, monkeypatch: pytest.MonkeyPatch, is_silent: bool
    ) -> None:
        monkeypatch.setattr(pending_error, "LONGEST_S", 0.05)
        monkeypatch.setattr(pending_error, "SILENCE_S", 60.0)
        wire.server.services.stop()
        endless = iter(lambda: kv_pb2.PipelineRequest(calls=[put(1)]), None)
        call = wire.kv.Pipeline(None if is_silent else endless)
        await asyncio.wait_for(call.code(), 10.0)
        assert wire.node.submitted == []

    @pytest.mark.parametrize("cluster", ["", "shop"])
    async def test_the_released_client_sees_every_refusal(
        self, wire: Wire, tmp_path: Path, cluster: str
    ) -> None:
        wire.node.cluster_name = "shop"
        occupying = Pipe(wire)
        await occupying.send(put(1))
        await occupying.receive(1)
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", RELEASED_CLIENT, wire.server.address, cluster],
            env=environment_of(LAST_RELEASE),
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.stdout.split() == ["RESOURCE_EXHAUSTED"] * 100, done.stderr


async def round_trips(wire: Wire) -> None:
    """Return when the client has received what the server has sent so far."""
    for _ in range(3):
        await wire.channel.unary_unary("/kvraft.v1.KVService/Missing")(b"").code()


RELEASED_CLIENT = """
import asyncio, sys
import grpc
from kvraft.v1 import kv_pb2
from kvraft_client import AsyncClient
from kvraft_client._backends.aio import Channel
from kvraft_client._wire import rpc

async def main(address, cluster):
    channel = Channel(address, AsyncClient(address, cluster=cluster or None)._caller.config)
    for _ in range(100):
        try:
            await channel.unary(rpc.PUT, kv_pb2.PutRequest(key=b"k"), 30.0)
        except grpc.RpcError as error:
            print(error.code().name)
    await channel.close()

asyncio.run(main(*sys.argv[1:]))
"""
