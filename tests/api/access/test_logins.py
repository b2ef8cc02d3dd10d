"""The life cycle of logins: lifetimes, logouts, and the streams that a login has opened."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.access_commands import ChangeUser, DeleteUser, SetRole, token_digest
from kvraft.core.format.commands import Put
from kvraft.etcd import lease_pb2 as etcd_lease_pb2
from kvraft.etcd import watch_pb2 as etcd_watch_pb2
from kvraft.replica.access.credentials import Permits
from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2, watch_pb2
from tests.support.nodes.closed_node import PIPELINE, closed_node, next_of, token

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(120)]

ACCESS, KV = "/kvraft.v1.AccessService/", "/kvraft.v1.KVService/"
WATCH, ACQUIRE = "/kvraft.v1.WatchService/Watch", "/kvraft.v1.LockService/Acquire"
KEY = {"key": b"app/k"}
TTL_S = 100
REFUSED = "UNAUTHENTICATED"


class Node:
    """A closed node whose wall clock stands still, and whose user `editor` has a password."""

    def __init__(self, closed):
        self.closed, self.unix_s = closed, 1_000_000.0
        closed.node.environment.unix_time = lambda: self.unix_s

    async def call(self, path, fields, secret, frontend="nghttp2"):
        return await self.closed.call(frontend, path, fields, metadata={"token": secret})

    async def do(self, path, fields, secret):
        reply = await self.call(path, fields, secret)
        assert reply.code == "OK", reply
        return reply.response

    async def set_password(self):
        await self.do(ACCESS + "SetPassword", {"user": "editor", "password": "pw"}, token("admin"))

    async def login(self, **fields):
        return (
            await self.do(ACCESS + "Login", {"user": "editor", "password": "pw", **fields}, "")
        ).token

    async def answers(self, secret):
        """Return the distinct status codes of a read and a write, through both APIs."""
        calls = [(KV + name, each) for name in ("Get", "Put") for each in ("pipeline", "http")]
        calls += [(f"/etcdserverpb.KV/{name}", "nghttp2") for name in ("Range", "Put")]
        return {(await self.call(path, KEY, secret, frontend)).code for path, frontend in calls}

    async def duplex(self, path, secret):
        """Open a stream, and return a function that sends a request and awaits a response."""
        method = self.closed.methods[path]
        call = (await self.closed.channel("nghttp2")).stream_stream(
            path, method.request.SerializeToString, method.response.FromString
        )(metadata=(("token", secret),))

        async def exchange(request=None):
            if request is not None:
                await call.write(request)
            return await next_of(call)

        return exchange

    async def watch(self, secret):
        request = watch_pb2.WatchRequest(**KEY)
        stream = await self.closed.stream("nghttp2", WATCH, request, {"token": secret})
        assert (await next_of(stream)).code == "OK"
        return stream


@asynccontextmanager
async def node_with(ttl_s):
    async with closed_node(limits=ServiceLimits(login_ttl_s=ttl_s)) as closed:
        node = Node(closed)
        await node.set_password()
        yield node


def piped_put():
    return kv_pb2.PipelineRequest(calls=[{"id": 1, "put": KEY}])


def etcd_watch():
    return etcd_watch_pb2.WatchRequest(create_request=KEY)


# -- Without a lifetime


async def test_a_login_writes_nothing_and_lasts_as_long_as_the_password():
    async with node_with(None) as node:
        index = node.closed.node.store.index
        secret = await node.login()

        assert (await node.login(), node.closed.node.store.index) == (secret, index)
        node.unix_s += 1e9
        assert not (await node.do(ACCESS + "Logout", {}, secret)).ended
        assert await node.answers(secret) == {"OK"}
        await node.set_password()
        assert await node.answers(secret) == {REFUSED}


@pytest.mark.parametrize("ttl_s", [None, TTL_S])
async def test_a_logout_ends_one_login_with_its_streams_and_no_other(ttl_s):
    async with node_with(ttl_s) as node:
        ending, *others = [await node.login(revocable=each) for each in (True, True, False)]
        watches = [await node.watch(each) for each in (ending, *others)]
        pipeline = await node.duplex(PIPELINE, ending)
        assert not (await pipeline(piped_put())).response.replies[0].HasField("error")
        assert [(await next_of(each)).code for each in watches] == ["OK"] * 3

        assert (await node.do(ACCESS + "Logout", {}, ending)).ended

        assert (await next_of(watches[0])).code == REFUSED
        assert "log in again" in (await pipeline(piped_put())).response.replies[0].error.message
        assert await node.answers(ending) == {REFUSED}
        assert (await node.call(ACCESS + "Logout", {}, ending)).code == REFUSED
        assert [await node.answers(each) for each in others] == [{"OK"}] * 2
        assert [(await next_of(each)).code for each in watches[1:]] == ["OK"] * 2


async def test_a_logout_checks_only_the_streams_of_that_login(monkeypatch):
    async with node_with(None) as node:
        secrets = [await node.login(revocable=each) for each in (True, True, False)]
        watches, checked = [await node.watch(each) for each in secrets], []
        await node.closed.apply(Put(b"other", b""))
        check = Permits._check
        monkeypatch.setattr(Permits, "_check", lambda *given: checked.append(check(*given)))

        await node.do(ACCESS + "Logout", {}, secrets[0])

        assert ((await next_of(watches[0])).code, len(checked)) == (REFUSED, 1)


async def test_a_logout_does_not_revoke_a_token():
    async with node_with(None) as node:
        assert not (await node.do(ACCESS + "Logout", {}, token("editor"))).ended
        assert await node.answers(token("editor")) == {"OK"}


async def test_a_write_of_a_revocable_login_waits_for_a_logout_at_another_node():
    async with node_with(None) as node:
        secret, replica = await node.login(revocable=True), node.closed.node
        barrier = replica.read_barrier

        def catch_up(*arguments):  # only now does the node learn of the logout
            replica.store.access.logins.remove(token_digest(secret.encode()))
            barrier(*arguments)

        replica.read_barrier = catch_up
        assert (await node.call(KV + "Put", KEY, secret)).code == REFUSED
        assert replica.store.keys.entry(b"app/k") is None


# -- With a lifetime


@pytest.mark.parametrize("revocable", [False, True])
async def test_a_login_ends_with_its_lifetime(revocable):
    async with node_with(TTL_S) as node:
        secret = await node.login(revocable=revocable)
        node.unix_s += TTL_S - 1
        assert await node.answers(secret) == {"OK"}
        assert await node.login(password=secret) == secret  # which does not extend it

        node.unix_s += 1
        assert await node.answers(secret) == {REFUSED}
        again = await node.call(ACCESS + "Login", {"user": "editor", "password": secret}, "")
        assert again.code == REFUSED
        assert await node.answers(await node.login(revocable=revocable)) == {"OK"}


async def test_the_token_that_is_derived_from_the_password_does_not_bypass_the_lifetime():
    async with node_with(TTL_S) as node:
        passwords = node.closed.services.logins.passwords
        stored = node.closed.node.store.access.users["editor"].password
        derived = (await passwords.verify("", "editor", "pw", stored, 60)).decode()

        assert await node.answers(derived) == {REFUSED}
        login = await node.call(ACCESS + "Login", {"user": "editor", "password": derived}, "")
        assert login.code == REFUSED


async def outlive(node, secret):
    """Let a login expire and be forgotten, and make the node check its open streams again."""
    node.unix_s += TTL_S
    await node.login()
    assert node.closed.node.store.access.login(token_digest(secret.encode())) is None
    await node.closed.apply(SetRole("spare"))


@pytest.mark.parametrize(
    "end",
    [
        DeleteUser("editor"),
        ChangeUser("editor", enabled=False),
        ChangeUser("editor", remove_password=True),
    ],
    ids=["removed", "disabled", "no-password"],
)
async def test_open_streams_outlast_the_lifetime_but_not_the_password(end):
    async with node_with(TTL_S) as node:
        secret = await node.login()
        grant = await node.do("/kvraft.v1.LeaseService/Grant", {"ttl_ms": 600_000}, secret)
        renewal = lease_pb2.KeepAliveRequest(lease_id=grant.lease_id)
        piped_renewal = kv_pb2.PipelineRequest(calls=[{"id": 1, "keep_alive": renewal}])
        etcd_renewal = etcd_lease_pb2.LeaseKeepAliveRequest(ID=grant.lease_id)
        watch, pipeline = await node.watch(secret), await node.duplex(PIPELINE, secret)
        watches = await node.duplex("/etcdserverpb.Watch/Watch", secret)
        keepalive = await node.duplex("/kvraft.v1.LeaseService/KeepAlive", secret)
        etcd_keepalive = await node.duplex("/etcdserverpb.Lease/LeaseKeepAlive", secret)
        # The streams share a connection, so the node has seen the idle ones after this exchange.
        assert (await etcd_keepalive(etcd_renewal)).response.TTL == 600

        await outlive(node, secret)

        assert await node.answers(secret) == {REFUSED}
        assert not (await watches(etcd_watch())).response.canceled
        assert "log in again" in (await pipeline(piped_put())).response.replies[0].error.message
        assert not (await pipeline(piped_renewal)).response.replies[0].HasField("error")
        await node.closed.apply(Put(b"app/k", b"1"))
        assert len((await watches()).response.events) == 1
        assert (await next_of(watch)).code == (await keepalive(renewal)).code == "OK"
        assert (await etcd_keepalive(etcd_renewal)).response.TTL == 600

        await node.closed.apply(end)

        assert (await watches()).code == "UNAVAILABLE"  # clientv3 logs in again, and resumes
        assert (await pipeline(piped_renewal)).response.replies[0].HasField("error")
        ends = [await next_of(watch), await keepalive(renewal), await etcd_keepalive(etcd_renewal)]
        assert [each.code for each in ends] == [REFUSED] * 3


async def test_a_waiting_lock_request_outlasts_the_lifetime():
    async with node_with(TTL_S) as node:
        await node.closed.apply(ChangeUser("editor", grant_roles=("locker",)))
        secret, streams = await node.login(), []
        for key, bearer in ((b"1", token("locker")), (b"2", secret)):
            request = lock_pb2.AcquireRequest(key=key * 16, names=[b"app/l"], ttl_ms=600_000)
            streams.append(await node.closed.stream("nghttp2", ACQUIRE, request, {"token": bearer}))
            assert (await next_of(streams[-1])).code == "OK"

        await outlive(node, secret)
        await node.do("/kvraft.v1.LockService/Release", {"key": b"1" * 16}, token("locker"))

        assert (await next_of(streams[1])).response.HasField("granted")


async def test_the_watch_of_a_revocable_login_ends_with_the_lifetime():
    async with node_with(TTL_S) as node:
        watch = await node.watch(await node.login(revocable=True))
        node.unix_s += TTL_S
        assert (await asyncio.wait_for(next_of(watch), 60)).code == REFUSED


async def test_a_token_with_blank_space_around_it_is_accepted():
    async with node_with(None) as node:
        assert await node.answers(f"Bearer   {token('editor')}") == {"OK"}
        assert await node.login(password=f"\ufeff {token('editor')}\r\n") == token("editor")
        login = await node.call(ACCESS + "Login", {"user": "editor", "password": "pw "}, "")
        assert login.code == REFUSED
