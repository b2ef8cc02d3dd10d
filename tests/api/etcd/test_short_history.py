"""A node warns when its clients fail because the history is too short."""

from dataclasses import replace

import pytest

from kvraft.core.format.etcd_commands import Compact, EtcdPut
from kvraft.etcd import kv_pb2, kv_pb2_grpc, watch_pb2, watch_pb2_grpc
from kvraft.v1 import kv_messages_pb2
from kvraft.v1 import kv_pb2_grpc as own_kv
from kvraft.v1 import watch_pb2 as own_watch
from kvraft.v1 import watch_pb2_grpc as own_watches
from tests.support.core.states import alter
from tests.support.nodes.etcd_calls import apply, failure

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


async def etcd_list(channel) -> None:
    request = kv_pb2.RangeRequest(key=b"k", revision=3)
    assert (await failure(kv_pb2_grpc.KVStub(channel).Range(request)))[0] == "OUT_OF_RANGE"


async def etcd_watch(channel) -> None:
    request = watch_pb2.WatchRequest(create_request={"key": b"k", "start_revision": 3})
    call = watch_pb2_grpc.WatchStub(channel).Watch(iter([request]))
    assert (await call.read()).created
    assert (await call.read()).compact_revision
    call.cancel()


async def own_read(channel) -> None:
    request = kv_messages_pb2.GetRequest(key=b"k", revision=3)
    assert (await failure(own_kv.KVServiceStub(channel).Get(request)))[0] == "OUT_OF_RANGE"


async def own_watching(channel) -> None:
    request = own_watch.WatchRequest(key=b"k", start_revision=3)
    call = own_watches.WatchServiceStub(channel).Watch(request)
    assert (await failure(call.read()))[0] == "OUT_OF_RANGE"


def warnings(etcd) -> list[tuple[str, str]]:
    return [(it.code.name, it.fields["limit_bytes"]) for it in etcd.services.capacity.problems()]


async def overflow(etcd) -> None:
    machine = etcd.node.machine
    alter(machine, limits=replace(machine.store.limits, history_bytes=2_000))
    for _ in range(20):
        await apply(etcd, EtcdPut(b"k", b"v"))


@pytest.mark.parametrize("fail", [etcd_list, etcd_watch, own_read, own_watching])
async def test_a_node_warns_for_a_while_after_a_client_has_missed_a_revision(
    etcd, fail, monkeypatch
):
    await overflow(etcd)
    assert warnings(etcd) == []
    await fail(etcd.channel)
    assert warnings(etcd) == [("HISTORY_SHORT", "2000")]
    monkeypatch.setattr("kvraft.api.monitoring.capacity.MISSED_MS", 0)
    assert warnings(etcd) == []


@pytest.mark.parametrize("fail", [etcd_list, etcd_watch])
async def test_a_revision_that_a_client_has_compacted_causes_no_warning(etcd, fail):
    await overflow(etcd)
    await apply(etcd, Compact(5))
    await fail(etcd.channel)
    assert warnings(etcd) == []
