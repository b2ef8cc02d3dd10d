"""The clients of the part `churn`: short visits, and witnesses that stay for the whole run.

A visit opens a connection, logs in, and uses a watch, a lease and a lock. A tidy visit ends all of
them. An untidy visit just disconnects, as a program that crashes does.
"""

import asyncio
import json
import ssl
from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path

import grpc.aio

from kvraft.etcd import auth_pb2, kv_pb2, lease_pb2, lock_pb2, watch_pb2
from kvraft.etcd.auth_pb2_grpc import AuthStub
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.etcd.lease_pb2_grpc import LeaseStub
from kvraft.etcd.lock_pb2_grpc import LockStub
from kvraft.etcd.watch_pb2_grpc import WatchStub
from kvraft.v1 import access_pb2
from kvraft.v1.access_pb2_grpc import AccessServiceStub
from kvraft_client import AsyncClient, LockTimeout

USER = "visitor"
GRANTS = ("read visits/", "write visits/", "lock locks/", "read locks/", "write locks/")
PREFIX, PREFIX_END = b"visits/", b"visits0"
"""The range of the keys that visits write and witnesses watch."""
BUSY_LOCK = b"locks/busy"
"""A witness of each API holds this lock, so that visits have to wait for it."""
TTL_S = 10
WAIT_S = 0.1
"""How long a visit waits for the busy lock."""
TIMEOUT_S = 30.0

Metadata = tuple[tuple[str, str], ...]
Witness = Callable[["Target", str, list[int], asyncio.Event], Awaitable[None]]


class BrokenPromiseError(Exception):
    """The cluster lost a lease or an event, or granted a lock twice."""


def require(holds: object, problem: str) -> None:
    if not holds:
        raise BrokenPromiseError(problem)


@dataclass(frozen=True, slots=True)
class Target:
    """A node, with the TLS files and the password that its clients need."""

    endpoint: str
    ca: Path
    identity: Path
    """A file with the client's certificate and its private key."""
    password: str

    def client(self, **credential: str) -> AsyncClient:
        files = {"ca": self.ca, "cert": self.identity, "key": self.identity}
        return AsyncClient(self.endpoint, timeout=TIMEOUT_S, **files, **credential)

    def channel(self) -> grpc.aio.Channel:
        """Return a channel that shares its connection with no other channel."""
        identity = self.identity.read_bytes()
        tls = grpc.ssl_channel_credentials(self.ca.read_bytes(), identity, identity)
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))
        return grpc.aio.secure_channel(self.endpoint, tls, options)


# -- Visits. Each returns the revision of its put, which every witness must see.


async def visit_natively(target: Target, number: int, *, is_tidy: bool) -> int:
    key = _key(number)
    async with target.client(user=USER, password=target.password) as client:
        lease = (await client.leases.grant(TTL_S)).lease_id
        revision = (await client.put(key, b"native", lease=lease)).mod_revision
        watch = client.watch(key, start_revision=revision)
        event = await watch.next()
        require(event.entry.mod_revision == revision, f"a watch missed revision {revision}")
        await client.leases.keep_alive(lease)
        async with client.lock(b"locks/%d" % number, lease=lease):
            with suppress(LockTimeout):
                async with client.lock(BUSY_LOCK, lease=lease, wait=WAIT_S):
                    raise BrokenPromiseError("a lock had two holders")
        if is_tidy:
            watch.close()
            await client.leases.revoke(lease)
    return revision


async def visit_by_etcd(target: Target, number: int, *, is_tidy: bool) -> int:
    key = _key(number)
    async with target.channel() as channel:
        login = auth_pb2.AuthenticateRequest(name=USER, password=target.password)
        caller = (("token", (await AuthStub(channel).Authenticate(login)).token),)
        leases, locks = LeaseStub(channel), LockStub(channel)
        lease = await _grant(channel, caller)
        watch = await _watch(channel, caller, key, key + b"~")
        put = kv_pb2.PutRequest(key=key, value=b"etcd", lease=lease)
        revision = (await KVStub(channel).Put(put, metadata=caller)).header.revision
        seen = [event.kv.mod_revision for event in (await watch.read()).events]
        require(seen == [revision], f"a watch missed revision {revision}")
        keepalives = leases.LeaseKeepAlive(metadata=caller)
        await _renew(keepalives, lease)
        own = lock_pb2.LockRequest(name=b"locks/%d" % number, lease=lease)
        held = await locks.Lock(own, metadata=caller)
        waiting = locks.Lock(lock_pb2.LockRequest(name=BUSY_LOCK, lease=lease), metadata=caller)
        await asyncio.sleep(WAIT_S)
        require(not waiting.done(), "a request for a held lock did not wait")
        if is_tidy:
            waiting.cancel()
            await watch.write(watch_pb2.WatchRequest(cancel_request={"watch_id": 0}))
            await watch.read()
            await keepalives.done_writing()
            await locks.Unlock(lock_pb2.UnlockRequest(key=held.key), metadata=caller)
            await leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease), metadata=caller)
    return revision


async def visit_by_http(target: Target, number: int, *, is_tidy: bool) -> int:
    """Use etcd's JSON gateway, as Patroni does, with a login like the console's."""
    async with target.channel() as channel:
        access = AccessServiceStub(channel)
        login = access_pb2.LoginRequest(user=USER, password=target.password, revocable=True)
        token = (await access.Login(login)).token
        revision = await asyncio.to_thread(_put_and_watch, target, token, _key(number))
        if is_tidy:
            caller = (("authorization", f"Bearer {token}"),)
            await access.Logout(access_pb2.LogoutRequest(), metadata=caller)
    return revision


VISITS = (visit_natively, visit_by_etcd, visit_by_http)


def _put_and_watch(target: Target, token: str, key: bytes) -> int:
    tls = ssl.create_default_context(cafile=target.ca)
    tls.load_cert_chain(target.identity)
    with closing(HTTPSConnection(target.endpoint, context=tls, timeout=TIMEOUT_S)) as connection:

        def post(path: str, **body: object) -> HTTPResponse:
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token})
            response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                raise HTTPException(f"{path}: {response.status} {response.read()!r}")
            return response

        name = b64encode(key).decode()
        lease = json.load(post("lease/grant", TTL=TTL_S))["ID"]
        revision = json.load(post("kv/put", key=name, lease=lease))["header"]["revision"]
        with post("watch", create_request={"key": name, "start_revision": revision}) as lines:
            results = (json.loads(each)["result"] for each in lines)
            events = next(each["events"] for each in results if "events" in each)
        require(events[0]["kv"]["mod_revision"] == revision, f"a watch missed revision {revision}")
    return int(revision)


def _key(number: int) -> bytes:
    return PREFIX + b"%09d" % number


# -- Witnesses. Each watches all visits, and holds the busy lock, until it is cancelled.


async def witness_natively(
    target: Target, token: str, seen: list[int], ready: asyncio.Event
) -> None:
    async with target.client(token=token) as client:
        start = (await client.put(b"witness", b"")).mod_revision
        async with client.lock(BUSY_LOCK, ttl=TTL_S) as lock:
            ready.set()
            async for event in client.watch(prefix=PREFIX, start_revision=start, deletes=False):
                seen.append(event.entry.mod_revision)
                require(lock.held, "a lease of kvraft's API was lost")


async def witness_by_etcd(
    target: Target, token: str, seen: list[int], ready: asyncio.Event
) -> None:
    caller = (("token", token),)
    async with target.channel() as channel, asyncio.TaskGroup() as tasks:
        lease = await _grant(channel, caller)
        tasks.create_task(_keep_alive(LeaseStub(channel).LeaseKeepAlive(metadata=caller), lease))
        busy = lock_pb2.LockRequest(name=BUSY_LOCK, lease=lease)
        await LockStub(channel).Lock(busy, metadata=caller)
        watch = await _watch(channel, caller, PREFIX, PREFIX_END)
        ready.set()
        while not (response := await watch.read()).canceled:
            seen += [each.kv.mod_revision for each in response.events if each.type == each.PUT]
        raise BrokenPromiseError(f"a watch was cancelled: {response.cancel_reason}")


WITNESSES = (witness_natively, witness_by_etcd)


# -- Calls of etcd's API


async def _grant(channel: grpc.aio.Channel, caller: Metadata) -> int:
    request = lease_pb2.LeaseGrantRequest(TTL=TTL_S)
    return (await LeaseStub(channel).LeaseGrant(request, metadata=caller)).ID


async def _renew(stream: grpc.aio.StreamStreamCall, lease: int) -> None:
    await stream.write(lease_pb2.LeaseKeepAliveRequest(ID=lease))
    require((await stream.read()).TTL > 0, "a lease of etcd's API was lost")


async def _keep_alive(stream: grpc.aio.StreamStreamCall, lease: int) -> None:
    while True:
        await _renew(stream, lease)
        await asyncio.sleep(TTL_S / 3)


async def _watch(
    channel: grpc.aio.Channel, caller: Metadata, start: bytes, end: bytes
) -> grpc.aio.StreamStreamCall:
    """Return a stream with one watch, whose creation the node has confirmed."""
    stream = WatchStub(channel).Watch(metadata=caller)
    await stream.write(watch_pb2.WatchRequest(create_request={"key": start, "range_end": end}))
    response = await stream.read()
    require(not response.canceled, f"a watch was refused: {response.cancel_reason}")
    return stream
