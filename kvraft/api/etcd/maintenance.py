"""etcd's Maintenance service: status, alarms, hashes, snapshots and leadership transfer."""

import asyncio
import hashlib
import zlib
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from struct import Struct
from typing import Any, Final, NoReturn

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, Status, StatusCode, status_error
from kvraft.api.common.requests import ReadOptions
from kvraft.api.common.requirements import OPERATE
from kvraft.api.etcd.errors import etcd_status, unimplemented
from kvraft.api.etcd.headers import Headers
from kvraft.api.execution.calls import Calls, Send, granted
from kvraft.api.execution.executor import long_read
from kvraft.api.execution.long_responses import Building, LongResponse, Workspace
from kvraft.api.native.backups import Backups
from kvraft.backup_stream import ThreadedHash
from kvraft.core.checks.members import voters
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.tables.etcd_reads import RangeRead
from kvraft.etcd import maintenance_pb2
from kvraft.formats import etcd_snapshot
from kvraft.problems import Code
from kvraft.replica.interface import Node, NodeStatus
from kvraft.v1 import cluster_pb2

ETCD_VERSION: Final = "3.6.0"
"""The version of etcd that kvraft reports. Clients parse it as three numbers to choose features."""
HASH_STEP_BYTES: Final = 1 << 20
LOCAL: Final = ReadOptions(serializable=True)
_NUMBERS: Final = Struct(">IIqqqq")
_FAILED: Final = StatusCode.FAILED_PRECONDITION
NOT_LEADER: Final = etcd_status(_FAILED, "not leader")
BAD_TRANSFEREE: Final = etcd_status(_FAILED, "bad leader transferee")


def lacks_space(status: NodeStatus) -> bool:
    """Return whether the leader rejects writes that add data, as far as this node knows."""
    if 0 < status.state_limit_bytes <= status.state_bytes:
        return True
    latest = status.peer_reports.get(status.consensus.leader or "")
    problems = status.problems if latest is None else latest.report.problems
    codes = Code.MEMORY_LIMIT, Code.LEADER_DISK_LOW, Code.QUORUM_DISK_LOW
    return any(each.code in codes for each in problems)


class MaintenanceService:
    def __init__(self, calls: Calls, headers: Headers, node: Node, backups: Backups) -> None:
        self._calls, self._gateway, self._headers = calls, calls.gateway, headers
        self._node, self._backups = node, backups

    def _with_header(self, response: Any) -> Any:
        self._headers.fill(response.header, self._gateway.revision)
        return response

    def _alarms(self, status: NodeStatus) -> list[maintenance_pb2.AlarmMember]:
        """Return the active alarms. An alarm names the leader, which rejects the writes."""
        member = self._headers.member_id(self._node.leader or self._node.name)
        alarm = maintenance_pb2.AlarmMember(memberID=member, alarm=maintenance_pb2.NOSPACE)
        return [alarm] if lacks_space(status) else []

    async def Status(self, _request: object, context: RequestContext) -> Any:
        """Return this node's status. Works without a quorum."""
        await self._gateway.catch_up(context)
        status, leader = self._node.status(), self._headers.member_id(self._node.leader)
        seen, size = status.consensus, max(status.state_bytes, 1)  # etcdctl divides by the size
        errors = [f"memberID:{each.memberID} alarm:NOSPACE" for each in self._alarms(status)]
        response = maintenance_pb2.StatusResponse(
            version=ETCD_VERSION,
            dbSize=size,
            leader=leader,
            raftIndex=seen.commit_index,
            raftTerm=seen.term,
            raftAppliedIndex=seen.applied_index,
            errors=errors if leader else ["etcdserver: no leader", *errors],
            dbSizeInUse=size,
            isLearner=seen.name in seen.learners,
            storageVersion=ETCD_VERSION,
            dbSizeQuota=status.state_limit_bytes,
            downgradeInfo=maintenance_pb2.DowngradeInfo(),
        )
        return self._with_header(response)

    async def Alarm(self, request: maintenance_pb2.AlarmRequest, context: RequestContext) -> Any:
        """List the alarms. An alarm is a condition of the store, so no request can change it."""
        requirement = None if request.action == request.GET else OPERATE
        await self._calls.view(context, lambda _: None, requirement=requirement)
        response, active = maintenance_pb2.AlarmResponse(), self._alarms(self._node.status())
        named = [each for each in active if each.alarm == request.alarm]
        if request.action == request.GET:
            response.alarms.extend(named if request.alarm else active)
        elif request.action == request.ACTIVATE and request.alarm:
            raise unimplemented("an alarm cannot be raised by request; NOSPACE is automatic")
        elif request.action == request.DEACTIVATE and named:
            text = (
                "kvraft: cannot disarm the alarm, because the store still lacks space; the alarm "
                "ends by itself once there is room, and `kvraft status` shows what to do"
            )
            raise status_error(Status(_FAILED, text))
        return self._with_header(response)

    async def Defragment(self, _request: object, context: RequestContext) -> Any:
        """Write a snapshot, after which the node deletes its older snapshot and log files.

        A large snapshot outlasts etcdctl's default timeout. The call then succeeds shortly before
        its deadline, and the snapshot continues.
        """
        node, limits = self._node, self._calls.limits
        deadline = context.deadline(replace(limits, deadline_max_ms=limits.whole_state_ms))
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline - node.now()):
                await granted(
                    partial(node.take_snapshot, node.now() + limits.whole_state_ms / 1000)
                )
        return maintenance_pb2.DefragmentResponse()

    async def Hash(self, _request: object, context: RequestContext) -> Any:
        hashed = await self.HashKV(maintenance_pb2.HashKVRequest(), context)
        return maintenance_pb2.HashResponse(header=hashed.header, hash=hashed.hash)

    async def HashKV(self, request: maintenance_pb2.HashKVRequest, context: RequestContext) -> Any:
        """Hash the keys as of a revision. Unlike etcd's hash, this one covers no older versions."""
        await self._gateway.catch_up(context)
        revision = request.revision if request.revision > 0 else self._gateway.revision
        response = LongResponse(partial(self._build_hash, revision), self._calls.limits)
        return await self._calls.run(
            context, long_read(response, LOCAL, context.requirement), object
        )

    def _build_hash(self, revision: int, space: Workspace) -> Building:
        """Compute the CRC-32 of all keys at a revision."""
        point = self._gateway.point_of(revision)
        floor, read = space.store.history.floor, RangeRead(b"\0", b"\0", point)
        checksum = size = 0
        while not read.is_done:
            if (rows := space.store.read_range(read, space.limits.range_batch_keys)) is None:
                text = "the revision left the history while it was being hashed"
                raise CallError(Reason.COMPACTED, Outcome.NOT_APPLIED, text)
            for key, (value, *numbers) in rows:
                head = _NUMBERS.pack(len(key), len(value), *numbers) + key
                checksum, size = zlib.crc32(value, zlib.crc32(head, checksum)), size + len(value)
                if size >= HASH_STEP_BYTES:
                    size = 0
                    yield
            yield
        response = maintenance_pb2.HashKVResponse(
            hash=checksum, compact_revision=floor, hash_revision=revision
        )
        return self._with_header(response)

    async def Snapshot(self, _request: object, context: RequestContext, send: Send[Any]) -> None:
        """Stream a kvraft backup with etcd's trailer. Unlike in etcd, it is linearizable."""
        digest, padding, left = hashlib.sha256(), b"", 0
        hashing = ThreadedHash(digest.update)

        async def send_blob(blob: bytes) -> None:
            nonlocal left
            left = max(left - len(blob), 0)
            await hashing.add(blob)
            response = maintenance_pb2.SnapshotResponse
            await send(response(remaining_bytes=left, blob=blob, version=ETCD_VERSION))

        async def forward(part: cluster_pb2.SnapshotResponse) -> None:
            nonlocal padding, left
            if part.total_bytes:
                padding = etcd_snapshot.padding(part.total_bytes)
                left = part.total_bytes + len(padding)
            await send_blob(part.chunk)

        with closing(hashing):
            await self._backups.send(cluster_pb2.SnapshotRequest(), context, forward)
            await send_blob(padding)
            await hashing.finish()
            await send_blob(digest.digest())

    async def MoveLeader(
        self, request: maintenance_pb2.MoveLeaderRequest, context: RequestContext
    ) -> Any:
        node = self._node
        if not self._gateway.is_leader:
            raise status_error(NOT_LEADER)
        by_id = {self._headers.member_id(name): name for name in voters(node.store.configuration)}
        if (name := by_id.get(request.targetID)) is None:
            raise status_error(BAD_TRANSFEREE)
        if name != node.name:
            deadline = context.deadline(self._calls.limits)
            with self._gateway.access_controller.audited(context, "TransferLeadership", to=name):
                await granted(partial(node.transfer_leadership, name, deadline))
        return maintenance_pb2.MoveLeaderResponse()

    async def Downgrade(self, _request: object, _context: RequestContext) -> NoReturn:
        raise unimplemented(
            "a cluster cannot return to an older version; to keep the way back open, run "
            "`kvraft upgrade hold` after you have upgraded the first node"
        )
