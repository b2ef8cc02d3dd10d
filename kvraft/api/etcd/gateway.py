"""The gateway through which the etcd API's handlers read and write.

etcd clients do not retry writes, so the node does: a call waits for a leader, and a write is
applied exactly once across a failover. The gateway also acts on the client's metadata.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from kvraft.api.access.controller import CATCH_UP_S, AccessController
from kvraft.api.common.context import FENCE_KEY, RequestContext
from kvraft.api.common.errors import CallError, invalid, require, status_error
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions, fences_in
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.etcd.errors import NO_LEADER
from kvraft.api.execution.gateway import Gateway, GetState, Handler, future_of
from kvraft.core.checks.field_checks import shown
from kvraft.core.checks.validation import fences_refusal
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Command, Fence, Mutation, Outcome, Reason, Request
from kvraft.core.format.limits import RequestLimits
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import Requirement, all_of
from kvraft.replica.outcomes import Done, RequestFailure
from kvraft.replica.writes.admission import Cause
from kvraft.replica.writes.retries import Cancellable

HAS_LEADER_KEY: Final = "hasleader"


def requires_leader(context: RequestContext) -> bool:
    """Return whether the client wants its call to fail while there is no leader."""
    return (HAS_LEADER_KEY, "true") in context.metadata


class EtcdGateway(Gateway):
    """The gateway of the etcd API.

    Each `submit` and `read` checks the metadata in its context. A handler that reads after its
    write was applied must therefore pass a context without metadata.
    """

    def __init__(
        self,
        access_controller: AccessController,
        limits: ServiceLimits,
        requests: RequestLimits,
        fenced_elsewhere: Sequence[str] = (),
    ) -> None:
        """If `fenced_elsewhere` is not empty, this gateway rejects fencing tokens. Its error lists
        `fenced_elsewhere` as the methods that accept them.
        """
        super().__init__(access_controller.node, limits, access_controller)
        self._attempts = self._retries = access_controller.node.retries
        self._requests, self._fenced_elsewhere = requests, fenced_elsewhere

    def submit(self, context: RequestContext, command: Command, done: Done) -> Cancellable | None:
        """Apply a command at most once. `Retries.submit` describes the possible outcomes."""
        if context.metadata and (fences := self._admit(context)):
            assert isinstance(command, Mutation), "only writes of keys take fences"
            command = Request(command, fences=fences)
        return Gateway.submit(self, context, command, done)

    def read(
        self,
        context: RequestContext,
        options: ReadOptions,
        done: Callable[[GetState], None],
        reads: int = 1,
        requirement: Requirement | None = None,
    ) -> None:
        """Start a read. A read with fences is linearizable, because a lagging node may not know yet
        that a lock has a new holder.
        """
        if context.metadata and (fences := self._admit(context)):
            locks = all_of(Grant.of_key(Verb.LOCK, fence.lock) for fence in fences)
            state = partial(
                self._fenced_state, context, requirement or context.requirement, options, fences
            )
            Gateway.read(
                self, context, LINEARIZABLE, lambda get: done(partial(state, get)), reads, locks
            )
            return
        if options.serializable and self._lacks_own_writes():
            options = options._replace(
                min_revision=max(options.min_revision, self._retries.revision)
            )
        Gateway.read(self, context, options, done, reads, requirement)

    def admitting(self, handler: Handler) -> Handler:
        """Wrap a handler so that the call's metadata is checked, whatever the handler does."""

        async def handle(request: Any, context: RequestContext, *send: Any) -> Any:
            self._admit(context)
            try:
                # A step of a lock or of a keepalive stream waits only briefly. Before the cluster
                # exists, wait until the call's own deadline, but still answer `Status`.
                if not self.cluster_id and context.requirement is not ANY_USER:
                    await self.until_serving(context)
                return await handler(request, context, *send)
            except CallError as error:
                is_certain = error.outcome is Outcome.NOT_APPLIED
                if is_certain and error.reason is Reason.NO_QUORUM and requires_leader(context):
                    raise _no_leader() from None
                raise

        return handle

    async def require(self, context: RequestContext, requirement: Requirement) -> None:
        """Authorize a new call, and wait for a leader if the node cannot decide without one."""
        wait = partial(self._wait_for_quorum, context)
        await self.access_controller.require(context, requirement, wait)

    async def _wait_for_quorum(self, context: RequestContext) -> RequestFailure | None:
        self._admit(context)
        deadline = context.deadline(self._limits)
        if self._serving.is_current:  # the credential is probably wrong, so hold the call briefly
            deadline = min(deadline, self.now() + CATCH_UP_S)
        return await future_of(lambda done: self._retries.read_barrier(deadline, done))

    def screen(
        self,
        arrival: tuple[float, int],
        now: float,
        deadline: float | None,
        connection: str,
        coming: int,
    ) -> Cause | None:
        """Also apply the rule of the retry queue, which would reject the write after decoding."""
        if self._is_late(arrival, now, deadline):
            return Cause.INPUT_WAIT
        if not self._retries.policy.may_reject:
            return None
        left_s = None if deadline is None else deadline - now
        if left_s is None or left_s > 0:  # the node's own deadline is earlier than the client's
            left_s = RequestContext("", None, 0.0, left_s).deadline(self._limits)
        return Cause.RETRY_WAIT if self._retries.is_overloaded(connection, left_s, coming) else None

    def stop(self, reason: CallError) -> None:
        """Fail the calls that still wait for a leader, because the node is about to exit."""
        self._retries.stop(RequestFailure(reason.reason, reason.outcome, reason.fact))

    def _admit(self, context: RequestContext) -> tuple[Fence, ...]:
        """Return a call's fencing tokens; raise CallError if its metadata forbids the call."""
        texts = [text for key, text in context.metadata if key == FENCE_KEY]
        fences = fences_in(",".join(texts), FENCE_KEY) if texts else ()
        if fences and self._fenced_elsewhere:
            methods = ", ".join(self._fenced_elsewhere)
            raise invalid(f"{FENCE_KEY}: this method cannot check fences; only {methods} can")
        if fences:
            require(fences_refusal(fences, self._requests))
        if requires_leader(context) and self._node.is_leaderless():
            raise _no_leader()
        return fences

    def _serves_locally(self) -> bool:
        return self._serving.is_current

    def _lacks_own_writes(self) -> bool:
        """Return whether this node has acknowledged a write that it has not applied yet, and can
        reach a quorum to catch up.

        etcd applies a write before it answers, so its clients expect even a serializable read from
        the same node to show the write.
        """
        node = self._node
        return node.store.revision < self._retries.revision and node.quorum_reachable()

    def _fenced_state(  # noqa: PLR0917 - `read` binds all but the last
        self,
        context: RequestContext,
        requirement: Requirement,
        options: ReadOptions,
        fences: tuple[Fence, ...],
        confirmed: GetState,
        own_requirement: Requirement | None = None,
    ) -> StoreView:
        store = confirmed()
        for fence in fences:
            if not store.locks.holds(fence.lock, fence.token):
                text = f"token {fence.token} of lock {shown(fence.lock)} is not valid"
                raise CallError(Reason.STALE_FENCE, Outcome.NOT_APPLIED, text)
        return self._state(context, requirement, options, None, own_requirement)


def _no_leader() -> CallError:
    return status_error(NO_LEADER, Reason.NO_QUORUM)
