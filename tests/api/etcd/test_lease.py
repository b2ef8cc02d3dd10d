"""etcd's Lease service, and how the two APIs see each other's leases."""

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.commands import LeaseGrant, Put
from kvraft.core.format.etcd_commands import EtcdPut
from kvraft.etcd import lease_pb2, lease_pb2_grpc
from kvraft_client import AsyncClient
from tests.support.nodes.etcd_calls import apply, failure
from tests.support.nodes.grpc_wire import FRONTENDS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(60)]

YEAR_S = 365 * 86_400
NOT_FOUND = ("NOT_FOUND", "etcdserver: requested lease not found")


class Leases:
    def __init__(self, etcd) -> None:
        self.stub = lease_pb2_grpc.LeaseStub(etcd.channel)

    def grant(self, ttl: int, lease_id: int = 0):
        return self.stub.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=ttl, ID=lease_id))

    def revoke(self, lease_id: int):
        return self.stub.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease_id))

    def describe(self, lease_id: int, *, keys: bool = False):
        return self.stub.LeaseTimeToLive(lease_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys))

    async def renew(self, *ids: int) -> list[tuple[int, int]]:
        call = self.stub.LeaseKeepAlive(lease_pb2.LeaseKeepAliveRequest(ID=each) for each in ids)
        return [(each.ID, each.TTL) async for each in call]

    async def ids(self) -> list[int]:
        response = await self.stub.LeaseLeases(lease_pb2.LeaseLeasesRequest())
        return [each.ID for each in response.leases]


@pytest.mark.parametrize("frontend", FRONTENDS)
@pytest.mark.parametrize("chosen", [0, (1 << 63) - 1])
async def test_only_the_deletion_of_a_lease_s_keys_takes_a_revision(etcd, chosen):
    leases = Leases(etcd)
    lease = await leases.grant(600, chosen)
    assert (lease.TTL, lease.header.revision) == (600, 1)
    assert chosen == lease.ID or (lease.ID > 0 and not chosen)
    exists = ("FAILED_PRECONDITION", "etcdserver: lease already exists")
    assert await failure(leases.grant(5, lease.ID)) == exists
    for key in (b"b", b"a"):
        await apply(etcd, EtcdPut(key, b"", lease.ID))
    assert (await leases.describe(lease.ID, keys=True)).keys == [b"a", b"b"]
    described = await leases.describe(lease.ID)
    assert (described.ID, described.grantedTTL, described.keys) == (lease.ID, 600, [])
    assert await leases.renew(lease.ID) == [(lease.ID, 600)]
    assert (await leases.revoke(lease.ID)).header.revision == 4
    assert (await leases.revoke((await leases.grant(5)).ID)).header.revision == 4
    assert len(etcd.node.store.keys) == 0


async def test_the_ttl_has_etcd_s_bounds(etcd):
    leases, most = Leases(etcd), 9_000_000_000
    granted = [(await leases.grant(ttl)).TTL for ttl in (-(1 << 63), 0, 1, 2, 3, most)]
    assert granted == [2, 2, 2, 2, 3, most]
    too_large = ("OUT_OF_RANGE", "etcdserver: too large lease TTL")
    for ttl in (most + 1, (1 << 63) - 1):
        assert await failure(leases.grant(ttl)) == too_large


async def test_a_missing_lease_is_an_error_only_for_revoke(etcd):
    leases, missing = Leases(etcd), (0, -1, -(1 << 63), 5)
    await leases.grant(60, 6)
    assert await leases.renew(6, *missing, 6) == [(6, 60), *((n, 0) for n in missing), (6, 60)]
    for lease_id in missing:
        described = await leases.describe(lease_id)
        assert (described.ID, described.TTL, described.grantedTTL) == (lease_id, -1, 0)
        assert await failure(leases.revoke(lease_id)) == NOT_FOUND
    code, text = await failure(leases.grant(60, -7))
    assert code == "INVALID_ARGUMENT"
    assert "ID: must be positive" in text


async def test_the_remaining_time_falls_between_log_entries(etcd):
    leases, node = Leases(etcd), etcd.node
    began = node.now()
    await leases.grant(600, 1)
    for most in (599, 596):
        left = (await leases.describe(1)).TTL
        assert 598 - (node.now() - began) <= left <= most
        node.environment.advance(3)
    node.environment.advance(600)
    assert (await leases.describe(1)).TTL == -1


@pytest.mark.parametrize("limits", [ServiceLimits(lease_page=2)])
async def test_etcd_clients_see_kvraft_s_leases_but_do_not_list_key_ttls(etcd):
    leases = Leases(etcd)
    await apply(etcd, Put(b"cached", b"", ttl_ms=90_900))
    of_key = etcd.node.store.keys.entry(b"cached").lease_id
    own = (await apply(etcd, LeaseGrant(400_500))).result.lease_id
    await leases.grant(500, 50)
    await leases.grant(300, 60)
    assert await leases.ids() == [60, own, 50]
    described = await leases.describe(of_key, keys=True)
    assert (described.grantedTTL, described.keys) == (90, [b"cached"])
    assert await leases.renew(own, of_key) == [(own, 400), (of_key, 90)]
    await leases.revoke(own)
    assert await leases.ids() == [60, 50]


async def test_kvraft_s_client_can_use_a_lease_of_a_year(etcd):
    lease_id = (await Leases(etcd).grant(YEAR_S)).ID
    await apply(etcd, EtcdPut(b"key", b"value", lease_id))
    async with AsyncClient(etcd.address) as client:
        assert (await client.get("key")).lease_id == lease_id
        described = await client.leases.describe(lease_id)
        assert (described.ttl_ms, described.keys) == (YEAR_S * 1000, (b"key",))
        assert [each.lease_id async for each in client.leases.list()] == [lease_id]
        assert (await client.leases.keep_alive(lease_id)).ttl_ms == YEAR_S * 1000
        assert await client.leases.revoke(lease_id) == 1


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_shutdown_ends_a_keepalive_stream_so_that_clients_reconnect(etcd):
    call = Leases(etcd).stub.LeaseKeepAlive()
    await call.write(lease_pb2.LeaseKeepAliveRequest(ID=1))
    await call.read()
    etcd.services.stop()
    assert await failure(call.read()) == ("UNAVAILABLE", "etcdserver: server stopped")
