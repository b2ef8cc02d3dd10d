"""etcd's Cluster service. Membership changes pass the same safety checks as kvraft's own API."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, Status, StatusCode, status_error
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions
from kvraft.api.etcd.errors import etcd_status, unimplemented
from kvraft.api.etcd.headers import Headers, member_id
from kvraft.api.execution.calls import Calls
from kvraft.api.native.members import RETRY_FOR_S, RETRY_INTERVAL_S, peer_addresses, reconfigure
from kvraft.core.checks.members import with_learners, without
from kvraft.core.format.commands import Configure, Outcome, Peer, Reason
from kvraft.core.format.results import Refused
from kvraft.etcd import cluster_pb2
from kvraft.net.address import read_address
from kvraft.replica.interface import Node

OVER_HTTP: Final = ("kvraft-protocol", "http")
"""The JSON gateway adds this pair to the metadata of every request."""
URLS_MAX: Final = 100
"""Maximum number of peer URLs in a request. They must all name the same address."""
_FAILED: Final = StatusCode.FAILED_PRECONDITION
NOT_FOUND: Final = etcd_status(StatusCode.NOT_FOUND, "member not found")
BAD_URLS: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "given member URLs are invalid")
URL_EXISTS: Final = etcd_status(_FAILED, "Peer URLs already exists")
NOT_IN_SYNC: Final = etcd_status(
    _FAILED, "can only promote a learner member which is in sync with leader"
)


class Urls(NamedTuple):
    """The URLs of one member. Each is empty if it is unknown, or if the member has no such port."""

    peer: str = ""
    grpc: str = ""
    http: str = ""


async def _no_contact(_address: str) -> None:
    """The default for `MemberDirectory.waiting_at`. It returns None, because a node without a
    network cannot contact other nodes.
    """


@dataclass(frozen=True, slots=True)
class MemberDirectory:
    """Information about other nodes that is not in the replicated state."""

    urls: Callable[[], Mapping[str, Urls]] = dict
    """Returns the URLs of the members, by name."""
    waiting_at: Callable[[str], Awaitable[str | None]] = _no_contact
    """Returns the name of the node that waits with `--join` at a peer address, or None."""


def _address_of(urls: Sequence[str]) -> str:
    """Return the peer address that a request's URLs name."""
    if len(urls) > URLS_MAX:
        raise status_error(BAD_URLS)
    found = set()
    for url in dict.fromkeys(map(str.strip, urls)):
        scheme, _, address = url.partition("://")
        try:
            found.add(str(read_address(address)))
        except ValueError:
            raise status_error(BAD_URLS) from None
        if scheme not in ("http", "https") or "/" in address:
            raise status_error(BAD_URLS)
        if len(found) > 1:
            raise unimplemented("a member has only one peer address; give a single peer URL")
    if not found:
        raise status_error(BAD_URLS)
    return found.pop()


class ClusterService:
    def __init__(
        self, calls: Calls, headers: Headers, node: Node, others: MemberDirectory, once: Calls
    ) -> None:
        """`once` submits commands without retries, because each attempt at a membership change must
        be derived from the current configuration.
        """
        self._calls, self._headers, self._node = calls, headers, node
        self._others, self._once = others, once

    async def _configuration(self, context: RequestContext) -> Configure:
        return await self._calls.view(context, lambda state: state.configuration)

    def _find(self, configuration: Configure, wanted: int) -> Peer:
        for peer in configuration.peers:
            if member_id(self._calls.gateway.cluster_id, peer) == wanted:
                return peer
        raise status_error(NOT_FOUND)

    def _peer_address(self, name: str) -> str:
        return self._others.urls().get(name, Urls()).peer.partition("://")[2]

    def _listing(self, response: Any, configuration: Configure, context: RequestContext) -> Any:
        """Add the members to a response, with the client URLs for the caller's protocol."""
        known, cluster_id = self._others.urls(), self._calls.gateway.cluster_id
        for peer in sorted(configuration.peers, key=lambda each: member_id(cluster_id, each)):
            urls = known.get(peer.name, Urls())
            response.members.add(
                ID=member_id(cluster_id, peer),
                name=peer.name,
                peerURLs=filter(None, [urls.peer]),
                clientURLs=filter(
                    None, [urls.http if OVER_HTTP in context.metadata else urls.grpc]
                ),
                isLearner=peer.is_learner,
            )
        self._headers.fill(response.header, 0)  # etcd reports no revision here
        return response

    async def _change(
        self, context: RequestContext, change: Callable[[Configure], Configure | Refused]
    ) -> None:
        await self._configuration(context)  # waits for a leader
        try:
            await reconfigure(self._once, change, context)
        except CallError as error:
            has_advice = error.reason is Reason.MEMBER_SILENT and error.advice
            is_refused = error.reason is Reason.INVALID or has_advice
            if is_refused and error.status is None:
                text = f"kvraft: {error.message} (see `kvraft member --help`)"
                raise status_error(Status(_FAILED, text)) from None
            raise

    async def MemberList(
        self, request: cluster_pb2.MemberListRequest, context: RequestContext
    ) -> Any:
        """List the members. Like the `Status` call, a serializable listing works without a quorum,
        even after a restart. Only a node that has never caught up waits for a leader.
        """
        calls, options = self._calls, LINEARIZABLE
        if not request.linearizable and self._node.serving.has_caught_up:
            calls, options = self._once, ReadOptions(serializable=True)
        configuration = await calls.view(context, lambda state: state.configuration, options)
        return self._listing(cluster_pb2.MemberListResponse(), configuration, context)

    async def MemberAdd(
        self, request: cluster_pb2.MemberAddRequest, context: RequestContext
    ) -> Any:
        """Add a learner. etcd's request has no member name, so the new node must already be running
        to supply its name.
        """
        address = _address_of(request.peerURLs)
        present = await self._configuration(context)
        if any(self._peer_address(peer.name) == address for peer in present.peers):
            raise status_error(URL_EXISTS)
        name = await self._others.waiting_at(address)
        if name is None:
            raise unimplemented(
                f"cannot add a member without its name, and no node is waiting to join at {address}"
                "; start the node with --join first, or use `kvraft member add NAME=ADDRESS`"
            )
        addresses = peer_addresses({name: address}, self._node.endpoints())
        await self._change(context, lambda now: with_learners(now, addresses))
        try:  # the leader has chosen the log index from which the member's ID is derived
            changed = await self._configuration(context._replace(metadata=()))
        except CallError as error:  # the read's error would claim that nothing has changed
            raise CallError(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, error.fact) from None
        response = self._listing(cluster_pb2.MemberAddResponse(), changed, context)
        for member in response.members:
            if member.name == name:
                response.member.CopyFrom(member)
        return response

    async def MemberRemove(
        self, request: cluster_pb2.MemberRemoveRequest, context: RequestContext
    ) -> Any:
        """Remove a member. The response is built without a further read, because this node may be
        the removed member.
        """
        derived: list[Configure] = []

        def change(present: Configure) -> Configure | Refused:
            wanted = without(present, self._find(present, request.ID).name, allow_single=False)
            if isinstance(wanted, Configure):
                derived.append(wanted)
            return wanted

        await self._change(context, change)
        return self._listing(cluster_pb2.MemberRemoveResponse(), derived[-1], context)

    async def MemberUpdate(
        self, request: cluster_pb2.MemberUpdateRequest, context: RequestContext
    ) -> Any:
        """Succeed only if the requested peer address is the member's current one. An address
        changes only when the member itself announces a new one.
        """
        present = await self._configuration(context)
        name = self._find(present, request.ID).name
        if (address := _address_of(request.peerURLs)) != self._peer_address(name):
            raise unimplemented(
                f"cannot change the peer address of {name}, because each member announces its own "
                f"address; restart {name} with --peer-advertise {address}"
            )
        return self._listing(cluster_pb2.MemberUpdateResponse(), present, context)

    async def MemberPromote(
        self, request: cluster_pb2.MemberPromoteRequest, context: RequestContext
    ) -> Any:
        """Wait briefly until the member is a voter. The leader promotes learners by itself."""
        now = self._calls.gateway.now
        last_at = min(now() + RETRY_FOR_S, context.deadline(self._calls.limits))
        while True:
            present = await self._configuration(context)
            if not self._find(present, request.ID).is_learner:
                return self._listing(cluster_pb2.MemberPromoteResponse(), present, context)
            if now() + 2 * RETRY_INTERVAL_S >= last_at:
                raise status_error(NOT_IN_SYNC)
            await asyncio.sleep(RETRY_INTERVAL_S)
