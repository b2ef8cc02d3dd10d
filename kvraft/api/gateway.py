"""The interface between requests and the node: submit, read, watch and acquire.

All four take the request context, and raise a CallError if the request cannot start. The node
answers by callback, exactly once, so a pipeline needs no task for each of its calls.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import ceil, inf
from typing import TypeVar

from kvraft.api.context import RequestContext
from kvraft.api.errors import CallError, denied_error
from kvraft.api.limits import ServiceLimits
from kvraft.api.requests import LINEARIZABLE, ReadOptions
from kvraft.core.commands import Acquire, Command, Outcome, Reason
from kvraft.core.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from kvraft.replica.interface import Node
from kvraft.replica.locks import Waiter
from kvraft.replica.outcomes import Denied, Done
from kvraft.replica.watches import WatchEnd, Watcher, WatchSpec
from kvraft.v1 import kv_pb2

T = TypeVar("T")
GetState = Callable[[], StateMachine]
"""Returns the state for a read, valid during this loop iteration; CallError if the read failed."""


class Gateway:
    """The only path from a request to the data of a node."""

    def __init__(self, node: Node, limits: ServiceLimits) -> None:
        self._node = node
        self._limits = limits
        self.now = node.now
        self.endpoints = node.endpoints
        self._confirmed_at = -inf
        """When the newest confirmed read barrier began: all that was committed then is applied."""

    def context(self, caller: str, cluster: str | None, timeout: float | None) -> RequestContext:
        """Return the context of a request that arrives now; CallError if it names another cluster.

        Every request can name its cluster, because each may travel on a different connection.
        """
        if cluster is not None and cluster != (name := self._node.cluster_name):
            own = f"the cluster {name}" if name else "a cluster without a name (see --cluster)"
            text = f"{self._node.name} is a node of {own}, but the call is meant for the cluster "
            raise CallError(Reason.OTHER_CLUSTER, Outcome.NOT_APPLIED, text + cluster)
        return RequestContext(caller, cluster, self.now(), timeout)

    def submit(self, context: RequestContext, command: Command, done: Done) -> None:
        """Order and apply a command; `done` gets its answer."""
        self._node.submit(command, context.deadline(self._limits), done)

    def read(
        self,
        context: RequestContext,
        options: ReadOptions,
        done: Callable[[GetState], None],
        reads: int = 1,
    ) -> None:
        """Call `done` once the state can be read as `options` ask, on behalf of `reads` reads.

        Serializable reads need no quorum, and neither do reads at a past revision.
        """
        deadline = context.deadline(self._limits)
        if self._is_local(options):
            self._require_member()
            done(partial(self._state, options, None))
            return
        asked_at = self.now()

        def confirmed(denied: Denied | None) -> None:
            if denied is None:
                self._confirmed_at = max(self._confirmed_at, asked_at)
            done(partial(self._state, options, denied))

        self._node.read_barrier(deadline, confirmed, reads)

    async def view(
        self,
        context: RequestContext,
        view: Callable[[StateMachine], T],
        options: ReadOptions = LINEARIZABLE,
    ) -> T:
        """Wait for a `read`, and return `view(state)` as of the loop iteration that allows it."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def ready(get_state: GetState) -> None:
            if future.done():  # the client has cancelled the call
                return
            try:
                future.set_result(view(get_state()))
            except Exception as error:  # noqa: BLE001 - it must end this call, not the node
                future.set_exception(error)

        self.read(context, options, ready)
        return await future

    async def watch(
        self,
        context: RequestContext,
        spec: WatchSpec,
        start: int | None,
        *,
        progress_ms: int,
        notify: Callable[[], None],
    ) -> Watcher:
        """Open a watch from revision `start` (None: from now), which the caller must close."""
        opened: list[Watcher] = []

        def open_watch(_state: object = None) -> None:
            outcome = self._node.watches.open(spec, start, progress_ms, notify)
            if isinstance(outcome, Denied):
                raise denied_error(outcome)
            if isinstance(outcome, WatchEnd):
                raise self.watch_error(outcome)
            opened.append(outcome)

        if start is not None:
            self._require_member()
            open_watch()
            return opened[0]
        try:
            await self.view(context, open_watch)
        except BaseException:  # a call can be cancelled after its watch was opened
            for watcher in opened:
                watcher.close()
            raise
        return opened[0]

    def acquire(
        self, context: RequestContext, command: Acquire, notify: Callable[[], None]
    ) -> Waiter:
        """Request locks; `notify` is called when the waiter has news. The caller must close it."""
        waiter = self._node.locks.acquire(command, context.deadline(self._limits), notify)
        if isinstance(waiter, Denied):
            raise denied_error(waiter)
        return waiter

    # -- What responses and errors say about the node

    @property
    def cluster_id(self) -> int:
        """The random ID of this node's cluster; 0 until the node has joined one."""
        return self._node.machine.cluster_id

    @property
    def revision(self) -> int:
        """The newest revision that this node has applied."""
        return self._node.machine.revision

    @property
    def apply_limits(self) -> ApplyLimits:
        """The limits that the cluster has agreed on."""
        return self._node.machine.limits

    @property
    def overload(self) -> Denied | None:
        """The refusal that all new work gets now; None unless the node is overloaded."""
        return self._node.overloaded

    def fill_header(self, header: kv_pb2.ResponseHeader, revision: int) -> None:
        """Fill the header with the answering node and the store's revision."""
        node = self._node
        header.cluster_id = node.machine.cluster_id
        header.node = node.name
        header.revision = revision
        header.raft_term = node.term

    def fill_read_header(
        self, header: kv_pb2.ResponseHeader, machine: StateMachine, options: ReadOptions
    ) -> None:
        """Fill the header; for a serializable read also with the age of the state."""
        self.fill_header(header, machine.revision)
        if options.serializable and options.revision is None and self._confirmed_at > -inf:
            header.age_ms = ceil(self._age_ms())

    def watch_error(self, end: WatchEnd) -> CallError:
        """Return the error that ends a watch, with the revision from which to resume."""
        more = {"resume_revision": str(end.resume_revision)}
        if end.oldest_revision is not None:
            more["oldest_revision"] = str(end.oldest_revision)
        leader = self._node.leader if end.reason is Reason.SHUTTING_DOWN else None
        return CallError(end.reason, Outcome.NOT_APPLIED, end.message, leader=leader, more=more)

    # -- Reads

    def _age_ms(self) -> float:
        """Return the greatest age that this node's state can have; infinite if it is unknown."""
        return (self.now() - self._confirmed_at) * 1000

    def _is_local(self, options: ReadOptions) -> bool:
        """Return whether this node's own state satisfies a read without a barrier."""
        if self._node.machine.revision < max(options.min_revision, options.revision or 0):
            return False  # this node may lag; the barrier shows whether the revision exists
        if options.revision is not None:
            return True
        is_fresh = options.max_age_ms is None or self._age_ms() <= options.max_age_ms
        return options.serializable and is_fresh

    def _state(self, options: ReadOptions, denied: Denied | None) -> StateMachine:
        """Return the state after a barrier; CallError if it does not satisfy the read."""
        if denied is not None:
            raise denied_error(denied)
        machine = self._node.machine
        at = machine.revision
        for field, wanted in (
            ("min_revision", options.min_revision),
            ("revision", options.revision or 0),
        ):
            if at < wanted:
                text = f"{field}: the store is at {at}, asked for {wanted}"
                raise CallError(Reason.FUTURE, Outcome.NOT_APPLIED, text, actual=at)
        if options.revision is not None and options.revision < machine.compacted_revision:
            oldest = machine.compacted_revision
            text = f"revision: the oldest that is kept is {oldest}, asked for {options.revision}"
            more = {"oldest_revision": str(oldest)}
            raise CallError(Reason.COMPACTED, Outcome.NOT_APPLIED, text, more=more)
        limit = options.max_age_ms
        if options.serializable and limit is not None and (age_ms := self._age_ms()) > limit:
            text = f"max_age_ms: the state may be {age_ms:.0f} ms old, asked for {limit}"
            raise CallError(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, limit=limit, actual=int(age_ms)
            )
        return machine

    def _require_member(self) -> None:
        """Refuse to read the empty state of a new disk, which is no state of the cluster."""
        if not self._node.machine.cluster_id:
            text = f"{self._node.name} has not joined its cluster yet"
            raise CallError(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text)
