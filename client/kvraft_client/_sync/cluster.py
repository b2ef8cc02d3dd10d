# Generated from _async/cluster.py by scripts/generate_sync_client.py: do not edit.
"""The client's methods for cluster administration."""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import BinaryIO

from kvraft.v1 import cluster_pb2, kv_pb2
from kvraft_client._arguments.conversions import as_switch
from kvraft_client._sync.caller import Caller
from kvraft_client._backends import threads as backend
from kvraft_client._config.connection import (
    SNAPSHOT_TIMEOUT_S,
    STATUS_TIMEOUT_S,
)
from kvraft_client._policy.failures import Failure
from kvraft_client._process import telemetry
from kvraft_client._wire.requests import (
    Consistency,
    as_int64,
    consistency_of,
)
from kvraft_client._wire.responses import limit_from, member_from, status_from
from kvraft_client._wire.rpc import (
    ADD_MEMBERS,
    BEGIN,
    CONFIRM_MOVE,
    HOLD_UPGRADE,
    LIMITS,
    MEMBERS,
    RAISE_REVISION,
    REMOVE_MEMBER,
    REPLACE_MEMBER,
    SET_LIMITS,
    STATE_HASH,
    STATUS,
    TRANSFER_LEADERSHIP,
)
from kvraft_client.errors import InvalidRequest, cause_of
lazy from kvraft_client._sync.backups import download_backup
lazy from kvraft_client._results.cluster import (
    ClientWarningCode,
    Limit,
    Member,
    NodeHash,
    NodeStatus,
    NodeWarning,
    SnapshotInfo,
    StateHash,
    foreign_endpoints,
)


class ClusterMethods:
    """Methods for cluster administration."""

    _caller: Caller

    def status(self, *, timeout: float = STATUS_TIMEOUT_S) -> list[NodeStatus]:
        """Query the status of every endpoint in parallel. This needs no quorum.

        Args:
            timeout: Time limit for each endpoint in seconds.

        Returns:
            One status per endpoint. If an endpoint did not respond, the `error` field of its status
            is set. If an endpoint belongs to a different cluster than most of the others, the
            `problems` field reports the mismatch.
        """
        with telemetry.of_call(STATUS.path, self._caller.config.cluster):
            found = self._statuses(self._caller.limit_s(timeout) if timeout else 0.0)
        foreign = foreign_endpoints(found)
        return [
            _with_warning(each, ClientWarningCode.OTHER_CLUSTER, foreign[each.endpoint])
            if each.endpoint in foreign
            else each
            for each in found
        ]

    def _statuses(self, limit_s: float) -> list[NodeStatus]:
        def asker(address: str) -> _StatusOf:
            return _StatusOf(self._caller, address, limit_s)

        found = backend.gather([asker(each).ask for each in self._caller.addresses])
        self._caller.channels.prepare_for_fork()
        return found

    def state_hash(self, *, timeout: float | None = None) -> StateHash:
        """Hash the state of every node at the same log index, to check that the replicas agree.

        Args:
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Returns:
            The state hash of each node. The result's `is_equal` attribute tells whether the hashes
            match. Its `missing` attribute lists the nodes that did not respond, and `problems`
            reports endpoints that belong to a different cluster.
        """
        limit_s = self._caller.limit_s(timeout or None)
        request = cluster_pb2.StateHashRequest()
        # Limit each attempt to half of the timeout, so that there is time to try another node if
        # the first node hangs.
        answer = self._caller.call(
            STATE_HASH, request, timeout=limit_s, attempt_s=limit_s / 2
        )
        hashes = tuple(
            NodeHash(each.node, each.index, each.revision, each.digest)
            for each in answer.result.hashes
        )
        foreign = foreign_endpoints(self._statuses(min(limit_s, STATUS_TIMEOUT_S)))
        return StateHash(hashes, tuple(answer.result.missing), tuple(foreign.values()))

    def members(
        self, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> list[Member]:
        """Return the members of the cluster, sorted by name.

        Args:
            consistency: `"linearizable"` includes every acknowledged membership change.
                `"serializable"` returns one node's view, which needs no quorum but may be stale.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.
        """
        linearizable = consistency_of(consistency) != kv_pb2.CONSISTENCY_SERIALIZABLE
        request = cluster_pb2.MembersRequest(linearizable=linearizable)
        answer = self._caller.call(MEMBERS, request, timeout=timeout)
        return [member_from(each) for each in answer.result.members]

    def add_members(
        self, peer_addresses: Mapping[str, str], /, *, timeout: float | None = None
    ) -> None:
        """Add nodes to the cluster as learners.

        The leader promotes each learner to voter once the node is running and has caught up. While
        a node is still a learner, `Member.waits_for` explains why it has not been promoted.

        Adding an existing member with the same address has no effect.

        Args:
            peer_addresses: The peer address of each new node, by node name: `{"n4": "db4:4380"}`.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            InvalidRequest: A name or address is invalid or in use, or the cluster would have too
                many members.
            Exhausted: Another membership change is still in progress.
            OutcomeUnknown: The members may have been added. You can safely repeat the call.
        """
        if not isinstance(peer_addresses, Mapping) or not all(
            isinstance(text, str) for pair in peer_addresses.items() for text in pair
        ):
            raise TypeError('members must be a mapping of strings: {"NAME": "HOST:PORT"}')
        if not peer_addresses:
            raise InvalidRequest('no member to add: pass {"NAME": "HOST:PORT"}')
        request = cluster_pb2.AddMembersRequest(peer_addresses=dict(peer_addresses))
        limit_s = self._caller.limit_s(timeout)
        # The node may delay its response while another membership change finishes. Limit each
        # attempt to half of the timeout, so that there is time to try another node.
        self._caller.call(ADD_MEMBERS, request, timeout=limit_s, attempt_s=limit_s / 2)

    def remove_member(
        self,
        name: str,
        *,
        allow_single: bool = False,
        force: bool = False,
        allow_removed: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Remove a voter or a learner from the cluster. The removed node then exits.

        Args:
            name: The name of the member to remove.
            allow_single: Allow a removal that leaves only one voter.
            force: Remove a healthy voter even while another voter is unreachable.
            allow_removed: Succeed if the cluster remembers that it has already removed the member.
                A cluster remembers its last 32 removals.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            InvalidRequest: There is no such member (reason MEMBER_UNKNOWN), or only one voter would
                remain.
            Unavailable: The remaining voters would have no reachable, up-to-date majority, or the
                member is healthy while another voter is unreachable (reason MEMBER_SILENT).
            Exhausted: Another membership change is still in progress.
            OutcomeUnknown: The member may have been removed. Check `members()`, or repeat the call.
        """
        if not isinstance(name, str):
            raise TypeError(f"the member's name must be a str, not {type(name).__name__}")
        request = cluster_pb2.RemoveMemberRequest(
            name=name,
            allow_single=as_switch("allow_single", allow_single),
            force=as_switch("force", force),
            allow_removed=as_switch("allow_removed", allow_removed),
        )
        self._caller.call(REMOVE_MEMBER, request, timeout=timeout)

    def replace_member(
        self,
        old: str,
        name: str,
        peer_address: str,
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Start replacing a member with a new node. The leader completes the replacement in the
        background.

        The new node catches up as a learner. An unreachable or lagging old member is removed before
        the new member is promoted, and a healthy one afterwards. The old member is removed at once
        if it is a learner, or if the new member has its name or address.

        The replacement is finished when `Member.replaces` of the new member is empty. To cancel it,
        remove the new member. Repeating the call has no effect.

        Args:
            old: The name of the member to remove.
            name: The name of the new member.
            peer_address: The peer address of the new member, as `"HOST:PORT"`.
            force: Replace a healthy voter even while another voter is unreachable.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            InvalidRequest: There is no member `old` (reason MEMBER_UNKNOWN), another node is
                replacing it, or the new name or address is invalid or in use.
            Unavailable: `old` is healthy while another voter is unreachable (reason MEMBER_SILENT).
            Exhausted: Another membership change is still in progress.
            OutcomeUnknown: The replacement may have been recorded. You can safely repeat the call.
        """
        if not all(isinstance(text, str) for text in (old, name, peer_address)):
            raise TypeError("the names and the peer address of the members must be strings")
        request = cluster_pb2.ReplaceMemberRequest(
            old_name=old, name=name, peer_address=peer_address, force=as_switch("force", force)
        )
        limit_s = self._caller.limit_s(timeout)
        self._caller.call(REPLACE_MEMBER, request, timeout=limit_s, attempt_s=limit_s / 2)

    def transfer_leadership(
        self, to: str | None = None, *, timeout: float | None = None
    ) -> str:
        """Transfer Raft leadership to another voter.

        Args:
            to: The name of the new leader. Defaults to the most up-to-date voter.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Returns:
            The name of the new leader.

        Raises:
            InvalidRequest: `to` is not a member.
            Unavailable: `to` is a learner or does not respond, or the cluster has no leader.
            OutcomeUnknown: Leadership may have moved. Check `status()`.
        """
        request = cluster_pb2.TransferLeadershipRequest(to=to)
        return (
            self._caller.call(TRANSFER_LEADERSHIP, request, timeout=timeout)
        ).result.leader

    def limits(self, *, timeout: float | None = None) -> list[Limit]:
        """Return the store's adjustable limits with their current values.

        Args:
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.
        """
        answer = self._caller.call(LIMITS, cluster_pb2.LimitsRequest(), timeout=timeout)
        return [limit_from(each) for each in answer.result.limits]

    def set_limits(
        self, limits: Mapping[str, int], /, *, timeout: float | None = None
    ) -> list[Limit]:
        """Change some of the store's limits on all nodes at once.

        Args:
            limits: The new values, by limit name. `limits()` lists the names and their allowed
                ranges.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Returns:
            All adjustable limits after the change.

        Raises:
            InvalidRequest: A name is unknown, or a value is out of range.
            OutcomeUnknown: The limits may have changed. Check `limits()`.
        """
        numbers = {name: as_int64(name, value) for name, value in limits.items()}
        request = cluster_pb2.SetLimitsRequest(limits=numbers)
        answer = self._caller.call(SET_LIMITS, request, timeout=timeout)
        return [limit_from(each) for each in answer.result.limits]

    def raise_revision(self, revision: int, *, timeout: float | None = None) -> int:
        """Increase the store's revision, so that it exceeds the revisions that clients remember
        from a previous store, such as etcd.

        No key is changed. The increase cannot be undone. `kvraft import --from-etcd` calls this.

        Args:
            revision: The lowest revision that the store has afterwards, at most 2^52.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Returns:
            The store's revision, which stays as it is if it was high enough.

        Raises:
            InvalidRequest: The revision is out of range.
        """
        request = cluster_pb2.RaiseRevisionRequest(revision=as_int64("revision", revision))
        answer = self._caller.call(RAISE_REVISION, request, timeout=timeout)
        return answer.result.header.revision

    def hold_upgrade(self, *, hold: bool = True, timeout: float | None = None) -> None:
        """Prevent the cluster from switching to a newer cluster version during an upgrade, so that
        nodes can still be downgraded.

        Args:
            hold: False releases the hold. The cluster then switches to the newer version once all
                members support it.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            NotApplied: The request was rejected, or no node could serve it in time. Nothing
                changed.
            OutcomeUnknown: The request may have been applied. You can safely repeat the call.
        """
        request = cluster_pb2.HoldUpgradeRequest(hold=as_switch("hold", hold, usual=True))
        self._caller.call(HOLD_UPGRADE, request, timeout=timeout)

    def begin_cluster(
        self, *, without: Sequence[str] = (), timeout: float | None = None
    ) -> None:
        """Bootstrap a new, empty cluster from nodes that are waiting on empty data directories.

        Nodes with `rejoin = false` need this call only if some of the initial members will never
        start. The request is rejected if any reachable member already has data.

        Args:
            without: The names of the missing members. They can join later with empty data
                directories.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            NotApplied: The request was rejected, or no node could serve it in time. Nothing
                changed.
            OutcomeUnknown: The cluster may have been bootstrapped. Check `status()`.
        """
        self._caller.call(BEGIN, cluster_pb2.BeginRequest(without=without), timeout=timeout)

    def confirm_move(self, name: str, *, timeout: float | None = None) -> None:
        """Allow a moved node to vote again. A moved node runs on a copy of its data directory.

        A moved node needs this call only if the other voters have no quorum without it. Delete the
        original directory first: if a node starts on the original again, acknowledged writes can be
        lost. The call has no effect on a node that is not waiting for this confirmation.

        Args:
            name: The name of the moved node, which must be the client's only endpoint.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            NotApplied: The endpoint is another node, a peer rejects the moved node, or the node has
                lost entries that it acknowledged.
            OutcomeUnknown: The move may have been confirmed. Repeat the call.
        """
        request = cluster_pb2.ConfirmMoveRequest(name=name)
        self._caller.call(CONFIRM_MOVE, request, timeout=timeout)

    def snapshot(
        self,
        file: str | os.PathLike[str] | BinaryIO,
        *,
        consistency: Consistency = "linearizable",
        timeout: float = SNAPSHOT_TIMEOUT_S,
        retry_timeout: float | None = None,
    ) -> SnapshotInfo:
        """Save a backup of the store, for use with `kvraft serve --restore`.

        Args:
            file: A path, or a binary stream such as a pipe. A file appears only once it is complete
                and fsynced. A stream receives the data as it arrives, so discard its contents after
                an error.
            consistency: With `"linearizable"`, the backup contains every write that was
                acknowledged before the call. `"serializable"` saves one node's local state, which
                needs no quorum but may be stale.
            timeout: Time limit for the whole download in seconds.
            retry_timeout: Seconds for which the client retries while the nodes are unreachable or
                refuse the backup. The time starts again after an interrupted download. Defaults to
                `timeout`.

        Returns:
            The path, size, log index and revision of the backup.

        Raises:
            InvalidRequest: The file cannot be created.
            Unavailable: No node delivered a complete snapshot in time.
            OSError: Writing failed, for example because the disk is full.
        """
        request = cluster_pb2.SnapshotRequest(consistency=consistency_of(consistency))
        whole_s = self._caller.limit_s(timeout)
        retry_s = whole_s if retry_timeout is None else self._caller.limit_s(retry_timeout)
        return download_backup(self._caller, request, file, whole_s, retry_s)


def _with_warning(status: NodeStatus, code: ClientWarningCode, fact: str) -> NodeStatus:
    """Add a problem that the client itself has detected to a node's status."""
    warning = NodeWarning(code.value, fact, fields={"endpoint": status.endpoint})
    return replace(status, problems=(*status.problems, fact), warnings=(*status.warnings, warning))


class _StatusOf:
    """Queries the status of one endpoint."""

    def __init__(self, caller: Caller, address: str, timeout_s: float) -> None:
        self._caller, self._address, self._timeout_s = caller, address, timeout_s

    def ask(self) -> NodeStatus:
        answer = self._caller.ask(
            self._address, STATUS, cluster_pb2.StatusRequest(), self._timeout_s
        )
        if isinstance(answer, Failure):
            cause = cause_of(answer.message)
            error = f"{answer.code}: {answer.message}"
            status = NodeStatus(self._address, error=error, access_denied=answer.is_denied)
            if cause is None:
                return status
            return _with_warning(
                status, ClientWarningCode.CONNECTION_FAILED, f"{self._address}: {cause}"
            )
        return status_from(self._address, answer)
