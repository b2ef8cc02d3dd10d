"""ClusterService over the wire: status, members, transfer, hashes, backups."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import count

import grpc
import pytest

from kvraft.api.common.context import RequestContext
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution.gateway import future_of
from kvraft.api.native.cluster import SILENT_MS, STATUS_SHARED_S, ClusterService, HostStatus
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.limits import RequestLimits, default_limits
from kvraft.core.format.versions import FIRST_VERSION, NEWEST_VERSION
from kvraft.core.machine import StateMachine
from kvraft.replica.backup_views import BackupView
from kvraft.replica.cluster.reports import PeerReport
from kvraft.replica.interface import StateHash
from kvraft.replica.outcomes import RequestFailure
from kvraft.replica.peer_messages import Report
from kvraft.v1 import cluster_pb2, cluster_pb2_grpc, kv_pb2
from tests.harness.waiting import eventually
from tests.support.core.states import install
from tests.support.nodes.grpc_wire import Frontend, Wire, failing, failure_of
from tests.support.nodes.scripted_node import DISK_LOW, BytesBackup, ScriptedNode

OWN_STATE = cluster_pb2.SnapshotRequest(consistency=kv_pb2.CONSISTENCY_SERIALIZABLE)

LIMITS = cluster_pb2.LimitsRequest()

pytestmark = pytest.mark.asyncio


async def test_status_shows_everything_and_needs_no_quorum(wire: Wire) -> None:
    await wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"v"))
    wire.node.reachable = False
    seen = await wire.cluster.Status(cluster_pb2.StatusRequest())
    machine = wire.node.machine
    assert seen == cluster_pb2.StatusResponse(
        header=kv_pb2.ResponseHeader(cluster_id=0x1234, node="n1", revision=2, raft_term=7),
        role=cluster_pb2.ROLE_LEADER,
        leader="n1",
        leader_endpoint="127.0.0.1:4379",
        commit_index=machine.store.index,
        applied_index=machine.store.index,
        last_index=machine.store.index + 2,
        durable_index=machine.store.index + 1,
        snapshot_index=3,
        keys=1,
        state_bytes=machine.store.keys.size_bytes,
        version="9.9",
        disk_id="0000000000abcdef",
        peers=[
            cluster_pb2.PeerStatus(name="n2", connected=True, match_index=5, contact_age_ms=40),
            cluster_pb2.PeerStatus(
                name="n3",
                contact_age_ms=1500,
                problems=[str(DISK_LOW)],
                warnings=[
                    cluster_pb2.NodeWarning(
                        code="DISK_LOW",
                        fact=DISK_LOW.fact,
                        advice=DISK_LOW.advice,
                        fields={"free_mib": "1", "needed_mib": "2"},
                    )
                ],
            ),
        ],
        counters={"elections": 1, "fsyncs": 11, "commands": 12},
        quorum_reachable=False,
        state_limit_bytes=RequestLimits().state_bytes,
        command_version=NEWEST_VERSION,
        access_mode="ACCESS_MODE_OFF",
        upgrade_waits_for=["n3 runs kvraft 0.1.0"],
    )
    assert wire.node.barriers == []


@pytest.mark.parametrize(("age_ms", "shown"), [(SILENT_MS, 1), (SILENT_MS + 1, 0)])
async def test_status_omits_the_warnings_of_a_silent_peer(wire: Wire, age_ms, shown) -> None:
    heard = {"n2": PeerReport(age_ms, Report(problems=(DISK_LOW,)))}
    status = replace(wire.node.status(), peer_reports=heard)
    wire.node.status = lambda: status
    peer = (await wire.cluster.Status(cluster_pb2.StatusRequest())).peers[0]
    assert (peer.connected, len(peer.problems), len(peer.warnings)) == (True, shown, shown)


async def test_status_without_a_leader_leaves_it_unset(wire: Wire) -> None:
    wire.node.leader = None
    seen = await wire.cluster.Status(cluster_pb2.StatusRequest())
    assert not seen.HasField("leader")
    assert not seen.HasField("leader_endpoint")
    assert seen.role == cluster_pb2.ROLE_FOLLOWER


async def test_status_shows_what_the_node_needs_beside_its_state(
    frontend: Frontend, node: ScriptedNode
) -> None:
    end = datetime(2031, 2, 3, tzinfo=UTC)
    server = frontend(
        Services(node, host_status=HostStatus(lambda: 5 << 30, lambda: {"peer": end})),
        "127.0.0.1:0",
    )
    await server.start()
    async with grpc.aio.insecure_channel(server.address) as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        seen = await stub.Status(cluster_pb2.StatusRequest())
    await server.stop(0)

    assert (seen.disk_free_bytes, seen.certificate_end_s) == (5 << 30, end.timestamp())


async def test_requests_share_only_a_recent_status_that_was_built_after_their_arrival(
    node: ScriptedNode,
) -> None:
    now, builds = 10.0, count(1)
    node.clock, services = lambda: now, Services(node)
    service = ClusterService(services.calls, node, HostStatus(lambda: next(builds)))

    async def build_for(context: RequestContext) -> int:
        return (await service.Status(cluster_pb2.StatusRequest(), context)).disk_free_bytes

    waiting = services.gateway.context("", None, None)
    now += STATUS_SHARED_S
    assert [await build_for(waiting), await build_for(waiting)] == [1, 1]
    assert await build_for(services.gateway.context("", None, None)) == 2
    now += 2 * STATUS_SHARED_S
    assert await build_for(waiting) == 3


async def test_members_with_the_endpoints_that_are_known(wire: Wire) -> None:
    answer = await wire.cluster.Members(cluster_pb2.MembersRequest())
    assert [(member.name, member.disk_id, member.endpoint) for member in answer.members] == [
        ("n1", "0000000000000001", "127.0.0.1:4379"),
        ("n2", "0000000000000002", "127.0.0.1:4389"),
        ("n3", "0000000000000003", ""),
    ]
    assert answer.members[0].command_version == FIRST_VERSION


async def test_leadership_goes_where_it_is_sent(wire: Wire) -> None:
    request = cluster_pb2.TransferLeadershipRequest(to="n3")
    assert (await wire.cluster.TransferLeadership(request)).leader == "n3"
    unset = cluster_pb2.TransferLeadershipRequest()
    assert (await wire.cluster.TransferLeadership(unset)).leader == "n2"


@pytest.mark.parametrize("to", ["n4", "", "\u00e4" * 200])
async def test_leadership_goes_to_members_only(wire: Wire, to) -> None:
    request = cluster_pb2.TransferLeadershipRequest(to=to)
    failed = await failing(wire.cluster.TransferLeadership(request))
    assert (failed.code, failed.info.reason) == (grpc.StatusCode.NOT_FOUND, "MEMBER_UNKNOWN")
    assert "to: expected a member (n1, n2, n3), got" in failed.message
    assert wire.node.leader == "n1"


async def test_a_node_that_has_not_joined_refuses_no_member_name(wire: Wire) -> None:
    """Another node is asked then."""
    install(wire.node, StateMachine())
    request = cluster_pb2.TransferLeadershipRequest(to="n2")
    failed = await failing(wire.cluster.TransferLeadership(request))
    assert (failed.code, failed.info.reason) == (grpc.StatusCode.UNAVAILABLE, "NO_QUORUM")
    assert "has not joined the cluster yet" in failed.message


async def test_a_transfer_that_fails_says_why(wire: Wire) -> None:
    wire.node.transfer = RequestFailure(
        Reason.NOT_LEADER, Outcome.NOT_APPLIED, "n1 does not lead", "n2"
    )
    failed = await failing(wire.cluster.TransferLeadership(cluster_pb2.TransferLeadershipRequest()))
    assert (failed.code, failed.metadata["leader"]) == (grpc.StatusCode.UNAVAILABLE, "n2")


async def test_hashes_and_the_missing_members(wire: Wire) -> None:
    wire.node.hashes = [StateHash("n1", 9, 4, "ab"), StateHash("n3", 9, 4, "ab")]
    answer = await wire.cluster.StateHash(cluster_pb2.StateHashRequest())
    assert [(found.node, found.index, found.revision, found.digest) for found in answer.hashes] == [
        ("n1", 9, 4, "ab"),
        ("n3", 9, 4, "ab"),
    ]
    assert list(answer.missing) == ["n2"]
    wire.node.hashes = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")
    failed = await failing(wire.cluster.StateHash(cluster_pb2.StateHashRequest()))
    assert failed.info.reason == "NO_QUORUM"


async def test_a_backup_is_the_file_in_parts(wire: Wire) -> None:
    data = bytes(range(256)) * 2_500  # two full parts and a rest
    wire.node.backup = BytesBackup(data, 42, 17)
    data = wire.node.backup.file()
    parts = [part async for part in wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())]
    assert (parts[0].index, parts[0].revision, parts[0].total_bytes) == (42, 17, len(data))
    assert [part.index for part in parts[1:]] == [0, 0]
    assert b"".join(part.chunk for part in parts) == data
    assert wire.node.backup.closed


async def test_a_backup_holds_what_was_acknowledged_before_it(wire: Wire) -> None:
    wire.node.backup = BytesBackup(b"x", 1, 1)
    wire.node.hold = True
    call = wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())
    first = asyncio.ensure_future(call.read())
    async with asyncio.timeout(10):
        await wire.node.until_held(1)  # a read barrier: this node may be behind
    wire.node.backup = BytesBackup(b"newer", 2, 2)
    wire.node.release()
    assert (await first).index == 2


async def test_a_node_without_a_quorum_gives_a_backup_only_on_request(
    wire: Wire,
) -> None:
    wire.node.backup = BytesBackup(b"x", 1, 1)
    wire.node.reachable, wire.node.hold = False, True
    (part,) = [part async for part in wire.cluster.Snapshot(OWN_STATE)]
    assert (part.index, part.cut_off_ms) == (1, 9_000)
    assert wire.server.services.backups.last_sent_s == 0, "it is no backup of the cluster"

    call = wire.cluster.Snapshot(cluster_pb2.SnapshotRequest(), timeout=10)
    first = asyncio.ensure_future(call.read())
    await wire.node.until_held(1)
    first.cancel()


async def test_a_node_answers_a_call_that_was_cancelled_meanwhile(wire: Wire) -> None:
    """An exception there would end the node."""
    wire.node.hold = True
    asking = future_of(lambda done: wire.node.read_barrier(wire.node.now() + 10, done))
    await wire.node.until_held(1)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    wire.node.release()


async def backup_failure(wire: Wire):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        async for _ in wire.cluster.Snapshot(OWN_STATE):
            pass
    return failure_of(caught.value)


async def test_a_backup_waits_for_a_large_command_and_reports_a_refusal(wire: Wire) -> None:
    refusal = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "not bootstrapped")
    answers = [refusal, None, None]
    wire.node.open_backup = lambda **_: answers.pop()
    assert (await backup_failure(wire)).info.reason == "NO_QUORUM"


async def test_an_aborted_backup_fails_and_does_not_count(wire: Wire) -> None:
    wire.node.backup = BackupView(wire.node.machine.freeze_for_backup())
    wire.node.backup.abort("too slow")
    assert (await backup_failure(wire)).info.reason == "OVERLOAD"
    assert wire.server.services.backups.last_sent_s == 0


async def test_a_cancelled_backup_releases_its_view(wire: Wire) -> None:
    wire.node.backup = BytesBackup(bytes(16 << 20), 1, 1)
    call = wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())
    await call.read()
    call.cancel()
    await eventually(lambda: wire.node.backup.closed)


class TestBounds:
    @pytest.fixture
    def limits(self) -> ServiceLimits:
        return ServiceLimits(backups=1, backup_stall_ms=2_000)

    async def test_backups_at_one_time_are_bounded(self, wire: Wire) -> None:
        wire.node.backup = BytesBackup(b"x", 1, 1)
        wire.node.hold = True
        first = wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())
        await wire.node.until_held(1)
        failed = await backup_failure(wire)
        assert (failed.code, failed.info.reason) == (
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            "OVERLOAD",
        )
        assert failed.metadata["limit"] == "1"
        wire.node.hold = False
        wire.node.release()
        assert [part.index async for part in first] == [1]
        assert [part async for part in wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())]

    async def test_a_client_that_reads_nothing_does_not_block_other_backups(self, wire) -> None:
        wire.node.backup = BytesBackup(bytes(16 << 20), 1, 1)
        stalled = wire.cluster.Snapshot(cluster_pb2.SnapshotRequest())
        await stalled.read()
        wire.node.backup = BytesBackup(b"x", 1, 1)
        taken: list[bytes] = []
        async with asyncio.timeout(20):
            while not taken:
                with suppress(grpc.aio.AioRpcError):
                    taken = [part.chunk async for part in wire.cluster.Snapshot(OWN_STATE)]
                await asyncio.sleep(0.05)
        stalled.cancel()


async def test_limits_are_shown_with_what_they_can_be(wire: Wire) -> None:
    shown = {each.name: each for each in (await wire.cluster.Limits(LIMITS)).limits}
    leases = shown["leases"]
    assert leases.value == leases.usual == default_limits(NEWEST_VERSION).leases
    assert leases.least < leases.value == leases.most
    assert len(wire.node.barriers) == 1, "a linearizable read"


async def test_limits_change_and_wrong_ones_are_refused(wire: Wire) -> None:
    request = cluster_pb2.SetLimitsRequest(limits={"leases": 30_000})
    answer = await wire.cluster.SetLimits(request)
    assert {each.name: each.value for each in answer.limits}["leases"] == 30_000
    for limits in ({"leases": 0}, {"leas": 1}, {}):
        wrong = cluster_pb2.SetLimitsRequest(limits=limits)
        failed = await failing(wire.cluster.SetLimits(wrong))
        assert (failed.code, failed.info.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "INVALID")
    assert {each.name: each.value for each in (await wire.cluster.Limits(LIMITS)).limits} == {
        each.name: each.value for each in answer.limits
    }


async def test_an_upgrade_is_held_and_let_go(wire: Wire) -> None:
    for hold in (True, False):
        await wire.cluster.HoldUpgrade(cluster_pb2.HoldUpgradeRequest(hold=hold))
        assert wire.node.holds is hold
    wire.node.script = [
        RequestFailure(Reason.NOT_LEADER, Outcome.NOT_APPLIED, "n1 does not lead", "n2")
    ]
    failed = await failing(wire.cluster.HoldUpgrade(cluster_pb2.HoldUpgradeRequest()))
    assert (failed.code, failed.metadata["leader"]) == (grpc.StatusCode.UNAVAILABLE, "n2")
