"""The audit log records all administration, and the revocation of other users' leases and locks."""

import asyncio

import pytest

from kvraft.api.access.audit import AUDITED, Audit, _details
from kvraft.core.format.commands import Configure, HashMarker, LeaseRevoke, Release, Upgrade
from kvraft.core.format.declarations import DECLARATIONS, Right
from kvraft.core.machine import StateMachine
from tests.support.core.states import install
from tests.support.nodes.closed_node import closed_node
from tests.support.nodes.samples import METHODS, RIGHTS, sample

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

CLUSTER = "/kvraft.v1.ClusterService/"
GRANT, REVOKE = "/kvraft.v1.LeaseService/Grant", "/kvraft.v1.LeaseService/Revoke"
ACQUIRE, RELEASE = "/kvraft.v1.LockService/Acquire", "/kvraft.v1.LockService/Release"
EXEMPT = {
    Configure: "its handlers record the request as ChangeMembers, and the leader promotes learners",
    HashMarker: "it changes nothing",
    Upgrade: "only the leader proposes it, and an operator's HoldUpgrade is recorded",
}
"""The commands that need OPERATE or ADMIN and are not audited, with the reason."""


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


async def test_every_administrative_command_is_audited_or_exempt():
    rights = (Right.OPERATE, Right.ADMIN)
    administrative = {kind for kind, each in DECLARATIONS.items() if each.right in rights}
    assert administrative - AUDITED == EXEMPT.keys()
    assert AUDITED - administrative == {LeaseRevoke, Release}


async def test_every_audited_command_is_recorded_with_details():
    audited = [each.command for each in RIGHTS if type(each.command) in AUDITED]
    assert [command for command in audited if not _details(command)] == []


async def test_every_method_that_proposes_an_administrative_command_is_recorded():
    unrecorded = set()
    async with closed_node() as closed:
        lines = Lines(closed)
        for path, row in METHODS.items():
            if row.commands and row.right in ("operate", "admin"):
                lines.clear()
                await closed.call("in-process", path, sample(path, 1), "admin")
                if len(lines) != 1:
                    unrecorded.add(path)
    malformed = {CLUSTER + "AddMembers", CLUSTER + "ReplaceMember"}  # their samples name no member
    assert unrecorded == {CLUSTER + "StateHash", *malformed}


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
            install(node, current)
            barrier(*given)

        install(node, StateMachine())
        node.read_barrier = catch_up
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


async def test_a_write_that_releases_another_users_lock_is_recorded():
    async with closed_node() as closed:
        lines = Lines(closed)
        for user in ("admin", "locker"):
            asked = {"names": [b"app/l"], "key": user.encode(), "ttl_ms": 60_000}
            (fence,) = (await closed.call("pipeline", ACQUIRE, asked, user)).response.granted.fences
            last = {"key": user.encode(), "fences": [fence], "release": {"lock": b"app/l"}}
            for expect in ({"version": 7}, {"absent": True}):
                path = "/kvraft.v1.KVService/CompareAndSet"
                reply = await closed.call("http", path, last | {"expect": expect}, "admin")
                assert reply.response.released == ("absent" in expect)
        assert lines == [line("Release", lock="app/l", fencing_token=fence.token, owner="locker")]


async def test_turns_and_their_writes_are_not_recorded():
    async with closed_node() as closed:
        lines = Lines(closed)
        for key in (b"a", b"b"):
            asked = {"key": key, "names": [b"app/k"], "mode": "LOCK_MODE_TURN", "wait_ms": 5_000}
            await closed.call("pipeline", ACQUIRE, asked, "editor")
            if key == b"a":
                path = "/kvraft.v1.KVService/CompareAndSet"
                last = {"key": b"app/k", "expect": {"absent": True}, "turn": key}
            else:
                path, last = RELEASE, {"key": key, "of_turn": True}
            assert (await closed.call("http", path, last, "editor")).response.released
        assert (lines, closed.refusals, len(closed.node.store.locks)) == ([], [], 0)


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
