"""The health of a node: whether it can serve requests that need a quorum."""

import asyncio
from collections.abc import Awaitable, Callable

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.commands import Outcome, Reason
from kvraft.problems import Code
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import RequestFailure
from kvraft.scheduling.reserve import Reserve

READ_S = 1.0
"""Timeout of the read barrier that checks the node's health. While a client watches the node's
health, the barrier is also repeated at this interval.
"""


class Health:
    """Serves the readiness probes and health watches of all frontends."""

    def __init__(self, node: Node, limits: ServiceLimits) -> None:
        self._node, self._limits = node, limits
        self._watches = self.limited_watches = 0
        self._reserve = Reserve()
        self.is_serving = False
        self._reading: asyncio.Future[None] | None = None
        self._read_at = 0.0
        self._is_behind = True
        """Whether the last read barrier failed, or the node has lost its quorum since then."""
        self._changed = asyncio.Event()
        self.is_stopped = False
        self._timer: asyncio.TimerHandle | None = None

    async def watch(
        self,
        report: Callable[[], Awaitable[None]],
        connection: str,
        *,
        probe: bool,
        is_stranger: bool = False,
    ) -> None:
        """Call `report` now and whenever health changes. If `probe` is set, run a check first.

        The watch of a caller without a valid credential counts against the allowance for such
        callers, instead of the limit on health watches.
        """
        limit = self._limits.watches
        if (
            self.limited_watches >= limit + self._reserve.beyond(limit, connection)
            and not is_stranger
        ):
            text = f"too many health watches are open (limit {limit})"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
        self._watches += 1
        self._reserve.add(connection, 1)
        self.limited_watches += not is_stranger
        try:
            if probe:
                await self.check()
            if self._timer is None:
                self._poll()
            while True:
                # Take the asyncio event before reporting, or a change could go unnoticed.
                changed, is_last = self._changed, self.is_stopped
                await report()
                if is_last:
                    return
                await changed.wait()
        finally:
            self._watches -= 1
            self._reserve.add(connection, -1)
            self.limited_watches -= not is_stranger

    @property
    def serves_locally(self) -> bool:
        """Whether the etcd API answers serializable reads, which need no quorum."""
        return self._node.serving.is_current

    @property
    def is_learner(self) -> bool:
        return self._node.name in self._node.status().consensus.learners

    async def check(self) -> str | None:
        """Return why requests that need a quorum would fail now, or None if the node is ready.

        The check runs a read barrier, because a node that is catching up has a leader but cannot
        serve requests yet. A rolling restart must wait for such a node.
        """
        if self._known_problem() is None:
            await asyncio.wait((self._read(),))
        self.refresh()
        behind = "reads time out: the node is still catching up, or is overloaded"
        return self._known_problem() or (behind if self._is_behind else None)

    def _read(self) -> asyncio.Future[None]:
        if self._reading is None or self._reading.done():
            node, reading = self._node, asyncio.get_running_loop().create_future()
            self._reading, self._read_at = reading, node.now()

            def done(failure: RequestFailure | None) -> None:
                self._is_behind = failure is not None and failure.reason is not Reason.OVERLOAD
                reading.set_result(None)

            node.read_barrier(self._read_at + READ_S, done)
        return self._reading

    def refresh(self) -> None:
        """Recompute the node's health, and notify the health watches if it has changed."""
        if self._known_problem() is not None:
            self._is_behind = True
        serving = not self.is_stopped and not self._is_behind
        if serving != self.is_serving:
            self.is_serving = serving
            self._notify()

    def stop(self) -> None:
        """Report NOT_SERVING and close the health watches, because the node is shutting down."""
        self.is_stopped, self.is_serving = True, False
        self._notify()

    def _known_problem(self) -> str | None:
        """Return why the node is not ready, judging only by its local state; otherwise None."""
        node = self._node
        seen = node.status().consensus
        if hung := [it.fact for it in seen.problems if it.code is Code.DISK_HUNG]:
            return hung[0]
        if node.name in seen.learners:
            return f"{node.name} is a learner, not a voter; `kvraft member list` shows why"
        if seen.voters and node.name not in seen.voters:
            return f"{node.name} is not among the members ({', '.join(seen.voters)})"
        if not node.store.cluster_id:
            return (
                f"{node.name} belongs to no cluster yet: it is waiting for the other nodes"
                if seen.voters
                else f"{node.name} knows no members yet: it waits for `kvraft member add`"
            )
        if not node.quorum_reachable():
            return "no majority of the nodes is reachable"
        return "no leader is known" if node.leader is None else None

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _poll(self) -> None:
        """Check the node's health periodically, because losing the quorum triggers no event."""
        is_due = self._is_behind or self._node.now() >= self._read_at + READ_S
        if self._known_problem() is None and is_due:
            self._read()
        self.refresh()
        self._timer = None
        if self._watches and not self.is_stopped:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._limits.health_ms / 1000, self._poll)
