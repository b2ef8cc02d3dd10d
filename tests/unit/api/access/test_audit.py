"""The audit log records all administration, and the revocation of other users' leases and locks."""

import asyncio

import pytest

from kvraft.api.access.audit import Audit
from kvraft.core.machine import StateMachine
from tests.support.nodes.closed_node import closed_node

pytestmark = pytest.mark.asyncio

CLUSTER = "/kvraft.v1.ClusterService/"
GRANT, REVOKE = "/kvraft.v1.LeaseService/Grant", "/kvraft.v1.LeaseService/Revoke"
ACQUIRE, RELEASE = "/kvraft.v1.LockService/Acquire", "/kvraft.v1.LockService/Release"


class Lines(list):
    """The changes in the audit log of a node, without the fields that every line has."""

    dropped = 0

    def __init__(self, closed):
        closed.services.access_controller.audit = Audit(self)

    def put(self, fields, *, is_frequent):
        common = ("event", "address", "method")
        if fields["event"] == "change":
            self.append({name: each for name, each in fields.items() if name not in common})


def line(change, outcome="OK", user="admin", **details):
    return {"change": change, "outcome": outcome, "user": user, **details}


@pytest.mark.parametrize(
    ("path", "request_fields", "expected"),
    [
        (
            CLUSTER + "SetLimits",
            {"limits": {"leases": 30_000}},
            line("SetLimits", limits=["leases=30000"]),
        ),
        (
            CLUSTER + "GuardPrefix",
            {"guard": {"prefix": b"app/", "lock": b"l"}},
            line("GuardPrefix", key="app/", lock="l"),
        ),
        (
            CLUSTER + "GuardPrefix",
            {"guard": {"prefix": b"app/"}},
            line("GuardPrefix", key="app/", removed=True),
        ),
        (
            CLUSTER + "SetInvariant",
            {"invariant": {"key": b"n", "min": 0}},
            line("SetInvariant", key="n", prefix=False, min=0),
        ),
        (
            "/kvraft.v1.AccessService/SetQuota",
            {"quota": {"prefix": b"app/", "max_keys": 5}},
            line("SetQuota", key="app/", max_keys=5),
        ),
        ("/etcdserverpb.KV/Compact", {"revision": 1}, line("Compact", revision=1)),
        (CLUSTER + "HoldUpgrade", {"hold": True}, line("HoldUpgrade", "INVALID", hold=True)),
        (CLUSTER + "Begin", {}, line("Bootstrap", "INVALID")),
        (CLUSTER + "ConfirmMove", {"name": "n9"}, line("ConfirmMove", "INVALID", name="n9")),
    ],
)
async def test_administration_is_recorded_with_its_details(path, request_fields, expected):
    async with closed_node() as closed:
        lines = Lines(closed)
        await closed.call("nghttp2", path, request_fields, "nobody")
        await closed.call("nghttp2", path, request_fields, "admin")
        assert lines == [expected]


@pytest.mark.parametrize("frontend", ["nghttp2", "pipeline", "http", "etcd"])
async def test_only_the_revocation_of_another_users_lease_is_recorded(frontend):
    async with closed_node() as closed:
        lines = Lines(closed)
        for user in ("editor", "admin"):
            granted = await closed.call("in-process", GRANT, {"ttl_ms": 60_000}, "editor")
            lease_id = granted.response.lease_id
            call = (frontend, REVOKE, {"lease_id": lease_id})
            if frontend == "etcd":
                call = ("nghttp2", "/etcdserverpb.Lease/LeaseRevoke", {"ID": lease_id})
            assert (await closed.call(*call, user)).code == "OK"
        assert lines == [line("LeaseRevoke", lease_id=lease_id, owner="editor")]


async def test_a_lagging_node_learns_the_owner_before_it_revokes_a_lease():
    async with closed_node() as closed:
        lines, node = Lines(closed), closed.node
        granted = await closed.call("in-process", GRANT, {"ttl_ms": 60_000}, "editor")
        lease_id, current, barrier = granted.response.lease_id, node.machine, node.read_barrier

        def catch_up(*given):
            node.machine = current
            barrier(*given)

        node.machine, node.read_barrier = StateMachine(), catch_up
        await closed.call("in-process", REVOKE, {"lease_id": lease_id}, "admin")
        assert lines == [line("LeaseRevoke", lease_id=lease_id, owner="editor")]


async def test_only_the_release_of_another_users_lock_is_recorded():
    async with closed_node() as closed:
        lines = Lines(closed)
        for user in ("locker", "admin"):
            asked = {"names": [b"app/l"], "key": user.encode() * 4, "ttl_ms": 60_000}
            reply = await closed.call("pipeline", ACQUIRE, asked, "locker")
            token = reply.response.granted.fences[0].token
            fence = {"fence": {"lock": b"app/l", "token": token}}
            assert (await closed.call("in-process", RELEASE, fence, user)).response.released
        assert lines == [line("Release", lock="app/l", fencing_token=token, owner="locker")]


async def test_a_change_whose_client_goes_away_is_recorded_as_unknown():
    async with closed_node() as closed:
        lines, started = Lines(closed), asyncio.Event()
        closed.node.transfer_leadership = lambda *_: started.set()
        method = closed.methods[CLUSTER + "TransferLeadership"]
        call = asyncio.create_task(method.handler(method.request(), closed.context("operator")))
        await started.wait()
        call.cancel()
        await asyncio.wait([call])
        assert lines == [line("TransferLeadership", "UNKNOWN", "operator")]
