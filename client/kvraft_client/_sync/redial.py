# Generated from _async/redial.py by scripts/generate_sync_client.py: do not edit.
"""Looks for a node with a quorum behind an endpoint, by opening new connections to that endpoint.

This module does the I/O; `_policy.redial` decides when a new connection is due.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from kvraft.v1 import cluster_pb2
from kvraft_client._backends import threads as backend
from kvraft_client._policy.redial import PAUSE_FIRST_S, Redials
from kvraft_client._wire.rpc import STATUS
from kvraft_client.errors import KvraftError

DRAIN_POLL_S = 0.05
"""Interval at which the client checks whether a replaced connection still has calls in flight."""


class Connections(Protocol):
    """The client internals that `NodeSearch` needs. Implemented by `Caller`."""

    lock: Any
    nesting: backend.Nesting
    now: Callable[[], float]

    @property
    def cluster_id(self) -> int:
        """The ID of the client's cluster; 0 while it is unknown."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the endpoints that the client currently uses."""

    def channel(self, address: str) -> backend.Channel:
        """Return the channel that calls to an endpoint use."""

    def extra_channel(self, address: str) -> backend.Channel:
        """Open an additional channel to an endpoint. Calls do not use the new channel until it is
        passed to `adopt`.
        """

    def adopt(self, channel: backend.Channel) -> None:
        """Make a channel from `extra_channel` the main channel of its endpoint, which new calls
        use. The previous main channel stays open as an extra channel.
        """

    def is_extra(self, channel: backend.Channel) -> bool:
        """Return whether a channel is open, but not used for new calls."""

    def close_extra(self, channel: backend.Channel) -> None:
        """Close a channel, unless it is the main channel that new calls to its endpoint use."""

    def end_call(self, before: bool) -> None:  # noqa: FBT001 - the result of `nesting.enter`
        """Record that this thread's call has finished."""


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
    resume on the new connection afterwards.
    """

    def __init__(self, caller: Connections, address: str, redials: Redials) -> None:
        self._caller, self._address, self._redials = caller, address, redials
        self._present = _Candidate(caller.channel(address))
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
            self._search(self._caller.now() + limit_s)
            best = self._best()
            if best.status is None:
                assert best.error is not None, "a search ends when every request has a result"
                raise best.error
            if best is not self._present:
                self._caller.adopt(best.channel)
            return best.status
        finally:
            self._decided.set()

    def _search(self, deadline: float) -> None:
        """Wait until a node with a quorum has responded, or until no request is pending."""
        caller = self._caller
        head_start_until = caller.now() + PAUSE_FIRST_S
        while True:
            self._news.clear()
            is_pending = any(each.is_pending for each in self._candidates)
            if self._best_serves():
                return
            now, due_at = caller.now(), self._redials.due_at
            if self._present.is_pending:
                due_at = max(due_at, head_start_until)
            if due_at <= now < deadline and (is_pending or len(self._candidates) == 1):
                self._dial(now, deadline)
            elif is_pending:
                backend.wait(self._news, due_at - now if now < due_at < deadline else 1.0)
            else:
                return

    def _dial(self, now: float, deadline: float) -> None:
        caller = self._caller
        with caller.lock:
            self._redials.dialed(now, len(caller.addresses))
        # If the client was closed or can start no thread, the present connection reports that.
        with suppress(KvraftError):
            self._ask(_Candidate(caller.extra_channel(self._address)), deadline - now)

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
        is_own = self._caller.cluster_id in (0, status.header.cluster_id)
        if not is_own and candidate is not self._present:
            return 0
        return 2 if status.quorum_reachable else 1

    def _ask(self, candidate: _Candidate, limit_s: float) -> None:
        backend.Task(partial(self._attend, candidate, limit_s), "kvraft redial")
        self._candidates.append(candidate)

    def _attend(self, candidate: _Candidate, limit_s: float) -> None:
        """Send a status request on one connection. If the search chooses a different connection,
        close this connection once its calls have finished.
        """
        caller, channel = self._caller, candidate.channel
        before = caller.nesting.enter()
        try:
            try:
                candidate.status = _status(channel, limit_s)
            except Exception as error:  # noqa: BLE001 - `run` raises the error
                candidate.error = error
            self._news.set()
            self._decided.wait()
            while caller.is_extra(channel) and channel.has_calls:
                backend.sleep(DRAIN_POLL_S)
            caller.close_extra(channel)
        finally:
            caller.end_call(before)


def _status(channel: backend.Channel, limit_s: float) -> cluster_pb2.StatusResponse:
    return channel.unary(STATUS, cluster_pb2.StatusRequest(), limit_s)
