"""Keeps clients informed of the cluster's members (ClusterService.WatchMembers)."""

import asyncio
from typing import Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.execution.calls import Send
from kvraft.api.execution.gateway import Gateway
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.interface import Node
from kvraft.scheduling.reserve import Reserve
from kvraft.v1 import cluster_pb2

POLL_S: Final = 0.05
"""Interval at which the node looks for changes while a client watches the members. Polling is
needed, because a member's client address arrives with a handshake, and not through the log.
"""


class MemberWatches:
    """Sends the members' client addresses to clients, so that the clients can fail over when this
    node goes away.
    """

    def __init__(self, node: Node, limits: ServiceLimits, gateway: Gateway) -> None:
        self._node, self._limits, self._gateway = node, limits, gateway
        self._access_revision = 0
        self.count, self._reserve = 0, Reserve()
        self._endpoints: dict[str, str] = {}
        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False

    async def serve(
        self,
        request: cluster_pb2.WatchMembersRequest,
        context: RequestContext,
        send: Send[cluster_pb2.WatchMembersResponse],
    ) -> None:
        """Send the members' client addresses now and after each change, until the node stops."""
        del request
        limit = self._limits.member_watches
        if self.count >= limit + self._reserve.beyond(limit, context.caller):
            text = f"too many watches of the members are open (limit {limit})"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
        self.count += 1
        self._reserve.add(context.caller, 1)
        try:
            if self._timer is None:
                self._poll()
            sent = None
            while True:
                # Take the asyncio event before sending, or a change could go unnoticed.
                changed, is_last = self._changed, self._is_stopped
                self._gateway.access_controller.check(context, ANY_USER)
                if is_last or self._endpoints != sent:
                    sent = self._endpoints
                    response = cluster_pb2.WatchMembersResponse(endpoints=sent)
                    self._gateway.fill_header(response.header, self._node.store.revision)
                    await send(response)
                # End without an error, after which gRPC could discard the unread messages.
                if is_last:
                    return
                await changed.wait()
        finally:
            self.count -= 1
            self._reserve.add(context.caller, -1)

    def stop(self) -> None:
        """Send the last member list and close the watches, because the node is shutting down."""
        self._is_stopped = True
        self._refresh()
        self._notify()

    def _refresh(self) -> bool:
        """Read the members' client addresses, and return whether they have changed."""
        known, before = self._node.endpoints(), self._endpoints
        peers = self._node.store.configuration.peers
        self._endpoints = {each.name: known.get(each.name, "") for each in peers}
        return self._endpoints != before

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _poll(self) -> None:
        checked, self._access_revision = self._access_revision, self._node.store.access.revision
        if self._refresh() or checked != self._access_revision:
            self._notify()
        self._timer = None
        if self.count and not self._is_stopped:
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll)
