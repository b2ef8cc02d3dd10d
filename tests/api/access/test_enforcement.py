"""Access control on real nodes: switching on, followers, restarts, and the peer port."""

import asyncio
from contextlib import AsyncExitStack
from itertools import count

import grpc.aio
import pytest

from kvraft.etcd import kv_pb2 as etcd_pb2
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.v1 import cluster_pb2, kv_pb2, watch_pb2
from kvraft.v1.cluster_pb2_grpc import ClusterServiceStub
from kvraft.v1.kv_pb2_grpc import KVServiceStub
from kvraft.v1.watch_pb2_grpc import WatchServiceStub
from kvraft_client import AsyncClient, NotApplied
from tests.harness.waiting import LIMIT_S, eventually, until
from tests.support.processes.closable import wait_until_closable

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

RIGHTS = ["read app/", "write app/", "lock app/"]
LOCAL_GET = kv_pb2.GetRequest(key=b"app/k", consistency=kv_pb2.CONSISTENCY_SERIALIZABLE)


def add_users(cluster):
    """Create an administrator and an application, and return their tokens."""
    wait_until_closable(cluster.endpoints)
    with cluster.client() as client:
        client.access.set_role("app", RIGHTS)
        for name in ("admin", "app"):
            client.access.add_user(name, roles=[name])
        return [client.access.create_token(name).secret for name in ("admin", "app")]


def sent(token):
    return {"metadata": (("authorization", token),) if token else (), "timeout": LIMIT_S}


def code_now(node, call):
    """Return the status code of one call at one node, without the retries of a client."""
    with grpc.insecure_channel(node.endpoint) as channel:
        try:
            call(channel)
        except grpc.RpcError as error:
            return error.code().name
    return "OK"


def code_of(node, call):
    """Return a node's first verdict on a call. During an election, the node has none."""
    return until(lambda: (code := code_now(node, call)) != "UNAVAILABLE" and code)


def get(node, token, request=LOCAL_GET, ask=code_of):
    return ask(node, lambda channel: KVServiceStub(channel).Get(request, **sent(token)))


def write_snapshot(node, token):
    """Ask for a backup, which makes the node write a snapshot."""

    def backup(channel):
        stub = ClusterServiceStub(channel)
        return list(stub.Snapshot(cluster_pb2.SnapshotRequest(), **sent(token)))

    assert code_of(node, backup) == "OK"


class Traffic:
    """Calls of every kind at one node. Any failed call fails the test."""

    def __init__(self, node, client, channel, token):
        self.rounds = {}
        self._node, self._client, self._token = node, client, token
        self._own, self._etcd = KVServiceStub(channel), KVStub(channel)

    async def writes(self):
        entry = await self._client.put(f"app/{self._node.name}/n", "0", ttl=600)
        assert (await self._client.get(entry.key)).mod_revision == entry.mod_revision

    async def unary(self):
        await self._own.Put(kv_pb2.PutRequest(key=b"app/k"), **sent(self._token))
        await self._own.Get(LOCAL_GET, **sent(self._token))

    async def etcd(self):
        await self._etcd.Put(etcd_pb2.PutRequest(key=b"app/e", prev_kv=True), **sent(self._token))
        await self._etcd.Range(etcd_pb2.RangeRequest(key=b"app/e"), **sent(self._token))

    async def locks(self):
        async with self._client.lock("app/lock", ttl=LIMIT_S) as lock:
            await self._client.put("app/fenced", "v", fence=lock)

    async def repeat(self, call, stop):
        for self.rounds[call] in count():
            if stop.is_set():
                return
            await call()
            await asyncio.sleep(0.01)


@pytest.mark.asyncio
async def test_a_cluster_under_traffic_goes_from_open_to_closed_without_a_failed_call(cluster):
    admin_token, token = await asyncio.to_thread(add_users, cluster)
    stop, loads = asyncio.Event(), []

    async def some_rounds():
        await eventually(lambda: all(len(load.rounds) == 4 for load in loads))
        before = [(load.rounds, *each) for load in loads for each in load.rounds.items()]
        await eventually(lambda: all(rounds[call] >= seen + 2 for rounds, call, seen in before))

    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        admin = await enter(AsyncClient(cluster.endpoints, token=admin_token, timeout=LIMIT_S))
        for node in cluster.nodes:
            client = await enter(AsyncClient(node.endpoint, token=token, timeout=LIMIT_S))
            channel = await enter(grpc.aio.insecure_channel(node.endpoint))
            loads.append(Traffic(node, client, channel, token))
        async with AsyncClient(cluster.endpoints, timeout=LIMIT_S) as anonymous:
            old = await anonymous.leases.grant(600)
        request = watch_pb2.WatchRequest(key=b"app/mode", start_revision=1)  # needs no leader
        watch = WatchServiceStub(channel).Watch(request, metadata=sent(token)["metadata"])
        await watch.read()
        async with asyncio.TaskGroup() as group:
            for load in loads:
                for call in (load.writes, load.unary, load.etcd, load.locks):
                    group.create_task(load.repeat(call, stop))
            for mode in ("off", "dry-run", "on"):
                await admin.access.set_mode(mode)
                await client.put("app/mode", mode, lease=old.lease_id)
                await some_rounds()
                assert not (await admin.access.refusals()).refusals
            stop.set()
        values = []
        while len(values) < 3:
            values += [event.entry.value for event in (await watch.read()).events]
        watch.cancel()
    assert values == [b"off", b"dry-run", b"on"]
    assert [get(node, "") for node in cluster.nodes] == ["UNAUTHENTICATED"] * 3


def test_every_node_accepts_a_new_token_and_refuses_a_revoked_one_at_once(cluster):
    admin_token, token = add_users(cluster)
    put, watch = kv_pb2.PutRequest(key=b"app/k"), watch_pb2.WatchRequest(key=b"app/k")
    watch.start_revision = 1
    calls = [
        lambda channel, it: KVServiceStub(channel).Put(put, **sent(it)),
        lambda channel, it: KVServiceStub(channel).Get(kv_pb2.GetRequest(key=b"app/k"), **sent(it)),
        lambda channel, it: next(WatchServiceStub(channel).Watch(watch, **sent(it))),
        lambda channel, it: KVStub(channel).Put(etcd_pb2.PutRequest(key=b"app/k"), **sent(it)),
    ]
    with cluster.client(token=admin_token) as admin:
        for node in cluster.nodes:  # a node can name only a user that it has learned of
            assert get(node, token, kv_pb2.GetRequest(key=b"app/k")) == "OK"
        admin.access.set_mode("dry-run")
        outside = kv_pb2.PutRequest(key=b"other/k")
        for node in cluster.nodes:  # the leader tells a follower which writes it would refuse
            assert code_of(node, lambda it: KVServiceStub(it).Put(outside, **sent(token))) == "OK"
        found = admin.access.refusals().refusals
        assert sorted((it.node, it.user, it.missing.start, it.count) for it in found) == [
            (node.name, "app", b"other/k", 1) for node in cluster.nodes
        ]
        admin.access.set_mode("on")
        for node in cluster.nodes:
            for call in calls:
                new = admin.access.create_token("app")

                def attempt(channel, call=call, secret=new.secret):
                    return call(channel, secret)

                assert code_of(node, attempt) == "OK"
                admin.access.revoke_token(new.id)
                assert code_of(node, attempt) == "UNAUTHENTICATED"


def test_the_cluster_stays_closed_after_a_restart_a_rejoin_and_a_loss_of_quorum(cluster, tmp_path):
    admin_token, token = add_users(cluster)
    first, second, third = cluster.nodes
    recovery = "0123456789abcdef" * 2
    (tmp_path / "recovery").write_text(f"{recovery}\n")
    with cluster.client(token=admin_token) as admin:
        admin.access.set_mode("on")
    for node in cluster.nodes:
        write_snapshot(node, admin_token)
    first.kill()
    first.start("--recovery-token-file", str(tmp_path / "recovery"))
    until(lambda: get(first, token, kv_pb2.GetRequest(key=b"app/k")) == "OK")
    third.kill()
    third.wipe()
    third.start()
    until(lambda: get(third, token, kv_pb2.GetRequest(key=b"app/k")) == "OK")
    assert [get(node, "") for node in cluster.nodes] == ["UNAUTHENTICATED"] * 3
    assert [get(node, recovery) for node in cluster.nodes] == ["OK", *["UNAUTHENTICATED"] * 2]
    until(lambda: "uses the recovery token" in first.log)

    cluster.kill([second, third])

    until(lambda: get(first, token, ask=code_now) == "UNAVAILABLE")
    status = cluster_pb2.StatusRequest()
    assert code_now(first, lambda it: ClusterServiceStub(it).Status(status, **sent(token))) == "OK"
    assert get(first, recovery, ask=code_now) == "OK"
    logs = "".join(node.log for node in cluster.nodes)
    assert not any(secret in logs for secret in (recovery, token, admin_token))


@pytest.mark.tier("release")
def test_an_open_peer_port_prevents_switching_on_and_is_reported_later(cluster):
    admin_token, _ = add_users(cluster)
    node = cluster.nodes[2]
    exposed = ["--insecure", "--peer-listen", node.peer.replace("127.0.0.1", "0.0.0.0")]

    def restart(*options):
        node.stop()
        node.start(*options)

    with cluster.client(token=admin_token) as admin:

        def all_see(*, is_open):
            def sees(client):
                found = client.access.status().obstacles
                return "the peer port of n3 accepts" in str(found) if is_open else not found

            for each in cluster.nodes:  # any of them may lead
                with each.client(token=admin_token) as client:
                    until(lambda: sees(client))

        restart(*exposed)
        all_see(is_open=True)
        with pytest.raises(NotApplied, match="the peer port of n3 accepts connections"):
            admin.access.set_mode("on")
        admin.access.set_mode("dry-run")
        restart()
        all_see(is_open=False)
        admin.access.set_mode("on")
        until(lambda: get(node, "") == "UNAUTHENTICATED")
        write_snapshot(node, admin_token)  # the commit index file may not cover the switch yet
        restart(*exposed)
        until(lambda: "can bypass it" in node.log)
        until(lambda: any("can bypass it" in str(it.problems) for it in admin.status()))
