"""Follows the access mode on one node, and reports whatever weakens access control."""

from typing import Final

from kvraft.core.format.access_commands import DRY_RUN_WOULD_OPEN, Mode
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.versions import SAFE_DRY_RUNS_SINCE
from kvraft.problems import Code, Problem
from kvraft.replica.access.confirmations import Confirmations
from kvraft.replica.access.mode_switch import (
    closing_refusal,
    obstacles,
    opening_refusal,
)
from kvraft.replica.access.serving import Serving
from kvraft.replica.access.token_warnings import Expiries
from kvraft.replica.cluster.reports import Reports
from kvraft.replica.cluster.upgrades import never_joined
from kvraft.replica.node_view import NodeView
from kvraft.replica.outcomes import (
    RequestFailure,
)

ALL_REPORTS_S: Final = 3.0
"""Time after startup within which a node receives a status report from every reachable member."""


class Enforcement:
    """The state of access control on one node, and what that node knows of the other members."""

    def __init__(
        self, node: NodeView, serving: Serving, reports: Reports, started_at: float
    ) -> None:
        self._node, self._serving, self._reports = node, serving, reports
        self._saw_switch = False
        """Whether this process was up to date when access control was last switched on."""
        self.confirmations = Confirmations(
            node.consensus, node.name, requires_access=serving.requires_access
        )
        self.mode_index, self._mode = 0, Mode.OFF
        """The log index at which this node last saw the access mode change, and the new mode."""
        self.is_peer_port_open = False
        """Whether other hosts can connect to the peer port without a node's certificate."""
        self._expiries = Expiries(node.store.access)
        self._started_at = started_at

    def follow_mode(self) -> bool:
        """Act on a change of the replicated mode. Return whether all streams must end, because a
        leader has opened the cluster although this node requires access control.
        """
        store = self._node.store
        if (mode := store.access.mode) is self._mode:
            return False
        self.mode_index, self._mode = store.index, mode
        if mode is not Mode.ON:
            return self._serving.requires_access
        self._serving.on_closed()
        self._saw_switch = self._serving.is_current
        self.confirmations.send(store)
        return False

    def switch_refusal(self, mode: Mode) -> RequestFailure | None:
        """Return why the access mode must not change to `mode`, or None if it may."""
        store = self._node.store
        is_on = store.access.mode is Mode.ON
        if mode is Mode.ON:
            return None if is_on else closing_refusal(self.obstacles())
        if refusal := opening_refusal(self.confirmations.requiring()):
            return refusal
        if mode is Mode.DRY_RUN and is_on and store.version < SAFE_DRY_RUNS_SINCE:
            return RequestFailure(Reason.INVALID, Outcome.NOT_APPLIED, DRY_RUN_WOULD_OPEN)
        return None

    def obstacles(self) -> list[RequestFailure]:
        """Return why the members' peer ports prevent switching access control on.

        An absent member that has never joined is treated like a member that is added later.
        """
        name, peers = self._node.name, self._node.consensus.status().peers
        reported = {**self._reports.open_peer_ports(), name: self.is_peer_port_open}
        unjoined = never_joined(self._node.store)
        awaited = (peer.name for peer in peers if peer.connected or peer.name not in unjoined)
        return obstacles({name, *awaited}, reported)

    def unconfirmed_members(self) -> list[str]:
        """Return the members that have not told this node that they enforce access control."""
        return self.confirmations.unconfirmed(self._node.store, self.mode_index)

    def expiries(self) -> Expiries:
        """Return the expiry times of tokens and administrator credentials in the local state."""
        self._expiries = self._expiries.of(self._node.store.access)
        return self._expiries

    def problems(self, *, leads: bool) -> list[Problem]:
        """Return all warnings about access control."""
        # A node that is replaying its log would warn about tokens that were replaced long ago.
        is_current = self._serving.is_current
        expiring = self.expiries().problems(self._node.unix_ms()) if is_current else ()
        found = (self.own_problem(), self._unconfirmed_problem(leads=leads))
        return [*filter(None, found), *expiring]

    def own_problem(self) -> Problem | None:
        """Return a warning if this node's peer port bypasses access control, or if this node waits
        for access control to be switched on.
        """
        node = self._node
        if self._serving.is_locked and self._serving.is_current:
            return Code.ACCESS_REQUIRED.of(node=node.name)
        is_bypassed = self.is_peer_port_open and node.store.access.mode is Mode.ON
        return Code.PEER_PORT_OPEN.of(node=node.name) if is_bypassed else None

    def _unconfirmed_problem(self, *, leads: bool) -> Problem | None:
        """Return the leader's warning about members that may not enforce access control yet."""
        node = self._node
        has_all_reports = self._saw_switch or node.now() - self._started_at >= ALL_REPORTS_S
        members = self.unconfirmed_members() if leads and has_all_reports else ()
        return Code.ACCESS_UNCONFIRMED.of(members=", ".join(members)) if members else None
