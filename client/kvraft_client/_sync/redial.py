# Generated from _async/redial.py by scripts/generate_sync_client.py: do not edit.
"""Looks for a node with a quorum behind an endpoint, by opening new connections to that endpoint.

This module does the I/O; `_policy.redial` decides when a new connection is due.
"""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from kvraft.v1 import cluster_pb2
from kvraft_client._sync.channel_pool import ChannelPool
from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._policy.redial import PAUSE_FIRST_S, Redials
from kvraft_client._wire.rpc import STATUS
from kvraft_client.errors import KvraftError

DRAIN_POLL_S = 0.05
"""Interval at which the client checks whether a replaced connection still has calls in flight."""
STREAMS_POLL_S = 0.25
"""The same while it has only watches and lock waits, which can last for days."""


@dataclass(slots=True)
class _Candidate:
    """One connection, and the result of its status request."""

    channel: backend.Channel
    status: cluster_pb2.StatusResponse | None = None
    error: Exception | None = None

    @property
    def is_pending(self) -> bool:
        return self.status is None and self.error is None


class NodeSearch:
    """Looks for a node with a quorum behind one endpoint, after a call to that endpoint failed.

    The search first sends a status request on the current connection. Unless a node with a quorum
    responds, the search also opens new connections, which a load balancer may route to other nodes.
    The requests overlap, so an unresponsive node delays the search only until the next connection
    is opened, and a slow link still gets the full timeout.

    The current connection is replaced only if a new connection reaches a healthier node. Even then,
    the calls in flight on the old connection may finish. Its watches and waiting lock requests
    resume on the new connection afterwards, unless a proxy has routed them to a healthy node.
    """

    def __init__(
        self, state: ClientState, channels: ChannelPool, address: str, redials: Redials
    ) -> None:
        self._state, self._channels = state, channels
        self._address, self._redials = address, redials
        self._present = _Candidate(channels.get(address))
        self._candidates: list[_Candidate] = []
        self._news, self._decided = backend.Event(), backend.Event()

    def run(self, limit_s: float) -> cluster_pb2.StatusResponse:
        """Choose the best connection for the endpoint's future calls, and return the status of the
        node that this connection reaches.

        If no node responds within `limit_s` seconds, raise the error of the current connection.
        """
        try:
            try:
                self._ask(self._present, limit_s)
            except KvraftError:  # The process cannot start another thread.
                return _status(self._present.channel, limit_s)
            self._search(self._state.now() + limit_s)
            best = self._best()
            if best.status is None:
                assert best.error is not None, "a search ends when every request has a result"
                raise best.error
            if best is not self._present:
                self._channels.adopt(best.channel)
            return best.status
        finally:
            self._decided.set()

    def _search(self, deadline: float) -> None:
        """Wait until a node with a quorum has responded, or until no request is pending."""
        state = self._state
        head_start_until = state.now() + PAUSE_FIRST_S
        while True:
            self._news.clear()
            is_pending = any(each.is_pending for each in self._candidates)
            if self._best_serves():
                return
            now, due_at = state.now(), self._redials.due_at
            if self._present.is_pending:
                due_at = max(due_at, head_start_until)
            if due_at <= now < deadline and (is_pending or len(self._candidates) == 1):
                self._dial(now, deadline)
            elif is_pending:
                backend.wait(self._news, due_at - now if now < due_at < deadline else 1.0)
            else:
                return

    def _dial(self, now: float, deadline: float) -> None:
        state = self._state
        with state.lock:
            self._redials.dialed(now, len(state.addresses))
        # If the client was closed or can start no thread, the present connection reports that.
        with suppress(KvraftError):
            self._ask(_Candidate(self._channels.open_extra(self._address)), deadline - now)

    def _best(self) -> _Candidate:
        """Return the best connection. Of equally good connections, the oldest wins."""
        return max(self._candidates, key=self._rank)

    def _best_serves(self) -> bool:
        status = self._best().status
        return status is not None and status.quorum_reachable

    def _rank(self, candidate: _Candidate) -> int:
        """Rank a connection: 2 if its node has a quorum, 1 if its node has no quorum, and 0 if no
        node has responded or a new connection has reached a different cluster.
        """
        status = candidate.status
        if status is None:
            return 0
        is_own = self._state.cluster_id in (0, status.header.cluster_id)
        if not is_own and candidate is not self._present:
            return 0
        return 2 if status.quorum_reachable else 1

    def _ask(self, candidate: _Candidate, limit_s: float) -> None:
        with self._channels.strays.adding():
            backend.Task(partial(self._probe_and_drain, candidate, limit_s), "kvraft redial")
        self._candidates.append(candidate)

    def _probe_and_drain(self, candidate: _Candidate, limit_s: float) -> None:
        """Send a status request on one connection. If the search chooses a different connection,
        close this connection once its calls have finished.
        """
        pool, channel = self._channels, candidate.channel
        before = pool.nesting.enter()
        try:
            try:
                candidate.status = _status(channel, limit_s)
            except Exception as error:  # noqa: BLE001 - `run` raises the error
                candidate.error = error
            self._news.set()
            self._decided.wait()
            while pool.is_extra(channel) and _is_needed(channel):
                backend.sleep(DRAIN_POLL_S if channel.has_calls else STREAMS_POLL_S)
            pool.close_extra(channel)
        finally:
            pool.end_call(before)


def _is_needed(channel: backend.Channel) -> bool:
    return channel.has_calls or (channel.is_in_use and bool(channel.beating_nodes()))


def _status(channel: backend.Channel, limit_s: float) -> cluster_pb2.StatusResponse:
    return channel.unary(STATUS, cluster_pb2.StatusRequest(), limit_s)
