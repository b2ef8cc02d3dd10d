"""The sweeps cover the method tables, succeed on their fixture, and clean up."""

from contextlib import asynccontextmanager
from fnmatch import fnmatchcase

import grpc
import pytest

from kvraft.api.etcd.services import EtcdServices
from kvraft.api.execution.methods import path_of
from kvraft_chaos.run.quorum_calls import Fixture, quorum_calls
from kvraft_chaos.run.sweeps import Sweep
from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.asyncio

CALLS = quorum_calls(Fixture(b""))
EXEMPT = {
    "/kvraft.v1.ClusterService/*": "administration",
    "/kvraft.v1.AccessService/*": "administration",
    "/kvraft.v1.BacklogService/*": "operators' reports, which make a node index all its keys",
    "/kvraft.v1.SessionService/Open": "carries no data, and a lost response leaks a session",
    "/kvraft.v1.SessionService/Close": "carries no data",
    "/etcdserverpb.Auth/*": "administration",
    "/etcdserverpb.Cluster/*": "administration",
    "/etcdserverpb.Maintenance/*": "administration",
    "/etcdserverpb.KV/Compact": "changes the history of all keys",
    "/etcdserverpb.Watch/Watch": "documented as local",
    "*/ImportKeys": "an import",
    "*/RenewLeases": "a part of an import",
}


@asynccontextmanager
async def swept(etcd=EtcdServices):
    async with (
        serving(etcd=etcd) as served,
        grpc.aio.insecure_channel(served.grpc.address) as channel,
    ):
        yield served, Sweep("n1", channel, scope="run/")


async def test_every_method_has_a_probe_or_an_exemption():
    async with swept() as (served, _):
        methods = {*served.grpc.services.methods, *served.grpc.services.etcd.methods}
    exempt = [{it for it in methods if fnmatchcase(it, pattern)} for pattern in EXEMPT]

    assert all(exempt)
    assert {path_of(call.method) for call in CALLS.values()} == methods.difference(*exempt)


@pytest.mark.tier("slow")
async def test_every_request_succeeds_on_its_fixture():
    async with swept() as (_, sweep):
        await sweep.prepare()
        for name, call in CALLS.items():
            response = await sweep.send(sweep.calls[name])
            is_positive = call.variant not in ("mismatch", "absent")
            for field in ("succeeded", "deleted", "held", "ttl_ms", "TTL", "kvs"):
                assert bool(getattr(response, field, is_positive)) == is_positive, (name, field)
            releases = name == "Lock.Release" or call.variant == "releasing"
            assert getattr(response, "released", False) == releases, name
            if call.consumes:
                await sweep.prepare()


async def test_a_sweep_stays_in_its_scope_and_leaves_only_expiring_leases():
    async with swept() as (served, sweep):
        assert await sweep.forbidden() == {}
        await sweep.prepare()
        for call in sweep.calls.values():
            if not call.consumes:
                await sweep.send(call)

        async def names():
            keys = (await sweep.send(CALLS["KV.List"])).entries
            locks = (await sweep.send(CALLS["Lock.List"])).locks
            return [*(it.key for it in keys), *(it.name for it in locks)]

        assert {name.rpartition(b"/n1/")[0] for name in await names()} == {b"run/~probe/sweep"}
        await sweep.drop()
        assert await names() == []
        assert max(it.ttl_ms for it in served.node.store.list_leases(0, 100)[0]) <= 2_000


async def test_the_calls_that_a_release_lacks_are_skipped_by_name():
    async with swept(etcd=None) as (_, sweep):
        assert set(await sweep.forbidden()) == {it.name for it in CALLS.values() if it.is_etcd}
