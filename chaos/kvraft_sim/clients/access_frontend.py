"""Serves clients with credentials through the real gateway, and passes each outcome to the checks.

The checks run on the node, so they also cover responses that are then lost.
"""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from kvraft.api.access.controller import Submission
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Acquire, Command
from kvraft.core.format.etcd_commands import EtcdCommand
from kvraft.core.format.results import AcquireResult, LockRequestState, Refused
from kvraft.replica.access.credentials import ABSENT, Credential
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.replica.streams.watcher import Watcher
from kvraft.v1 import kv_pb2
from kvraft_sim.checks.access import DENIALS, AccessChecks, ArrivedRequest, Secret
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.watches import PROGRESS_MS, Subscription
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.rpc import ServedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

COUNTED: Final = (
    "rights_changes",
    "commands_allowed",
    "commands_denied",
    "reads_allowed",
    "reads_denied",
    "watches_revoked",
    "watch_events",
    "locks_granted",
)
TIMEOUT: Final = 1.5
"""Timeout of each request at the node, in seconds."""
POLL: Final = (0.02, 0.4)
"""Range of intervals at which a client reads its watch, in seconds."""
Read = kv_pb2.GetRequest | kv_pb2.ListRequest


@dataclass(slots=True)
class _OpenWatch:
    node: SimulatedNode
    asking: ArrivedRequest
    watcher: Watcher
    until: float
    subscription: Subscription | None = None


def _rights_at(node: SimulatedNode) -> int:
    return application(node).store.access.revision


class AccessFrontend:
    """The client frontend of all nodes. Create it after the listener that updates `model`."""

    def __init__(self, world: World, model: ModelChecks) -> None:
        self._world, self._model, self._count = world, model, world.shared.count
        self._checks = AccessChecks(world.shared, model.model)
        self._rng = RandomStream(world.shared.seed, "access frontend")
        self._served: dict[str, ServedNode] = {}
        world.shared.process_ended.append(self._on_process_end)

    def close(self) -> None:
        """End the calls that are still in progress."""
        for name in list(self._served):
            self._on_process_end(name)

    def _on_process_end(self, name: str, *_: object) -> None:
        if served := self._served.pop(name, None):
            served.loop.end()

    def _call(self, node: SimulatedNode, secret: Secret) -> tuple[ServedNode, RequestContext]:
        assert node.process is not None
        if node.name not in self._served:
            self._served[node.name] = ServedNode(node, node.process)
        served, kind = self._served[node.name], "token" if type(secret) is bytes else "certificate"
        credential = Credential(kind, (secret,)) if secret else ABSENT
        return served, served.services.gateway.context("client", None, TIMEOUT, (), credential)

    def _later(self, node: SimulatedNode, seconds: float, step: Callable[[], object]) -> None:
        assert node.process is not None
        node.after(node.process, seconds, step)

    # -- Commands

    def write(self, node: SimulatedNode, secret: Secret, command: Command, done: Done) -> None:
        """Submit a command with the credential `secret`, and check that any denial is justified.
        The node retries a command of etcd's API itself, using one of its own sessions.
        """
        served, context = self._call(node, secret)
        asking = self._checks.begin(secret, command, (), _rights_at(node))
        self._checks.submitted(secret, command)

        def checked(outcome: Answer | RequestFailure) -> None:
            error = outcome if isinstance(outcome, RequestFailure) else outcome.result
            if isinstance(error, RequestFailure | Refused) and error.reason in DENIALS:
                self._checks.command_refused(asking, command, error.reason)
            elif isinstance(outcome, Answer):
                self._count("commands_allowed")
            done(outcome)

        services = served.services
        if isinstance(command, EtcdCommand):
            retries, deadline = application(node).retries, context.deadline(services.limits)
            Submission(services.access_controller, retries, context, command, deadline, checked)
        else:
            services.gateway.submit(context, command, checked)

    def acquire(
        self,
        node: SimulatedNode,
        secret: Secret,
        command: Acquire,
        granted: Callable[[AcquireResult], None],
    ) -> None:
        """Request a lock, and call `granted` if the client gets it before it gives up."""
        served, context = self._call(node, secret)
        needs = [Grant.of_key(Verb.LOCK, name) for name in command.names]
        asking = self._checks.begin(secret, command, needs, _rights_at(node))
        self._checks.submitted(secret, command)

        def poll() -> None:
            news, ended = waiter.take(), waiter.ended
            if waiter.is_closed:
                return
            if isinstance(ended, RequestFailure) and ended.reason in DENIALS:
                if waiter.acquisition is None:
                    self._checks.command_refused(asking, command, ended.reason)
                else:
                    self._checks.refused(asking, asking.local, ended.reason)
            elif news is not None and news.standing is LockRequestState.GRANTED:
                self._count("locks_granted")
                waiter.finish()
                granted(news)
            elif ended is None:
                return
            waiter.close()

        try:
            waiter = served.services.gateway.acquire(
                context, command, partial(self._later, node, 0.0, poll)
            )
        except CallError:
            return
        self._later(node, self._rng.between(0.1, 2 * TIMEOUT), waiter.close)

    # -- Reads

    def read(self, node: SimulatedNode, secret: Secret, request: Read) -> None:
        """Start a read of a key or a range."""
        served, context = self._call(node, secret)
        if isinstance(request, kv_pb2.GetRequest):
            method, requirement = "Get", Grant.of_key(Verb.READ, request.key)
        else:
            method, requirement = (
                "List",
                Grant(Verb.READ, request.range.start, request.range.end or None),
            )
        asking = self._checks.begin(
            secret, f"{method} of {requirement}", [requirement], _rights_at(node)
        )
        handler = served.services.methods[f"/kvraft.v1.KVService/{method}"].handler
        is_local = request.revision or request.consistency == kv_pb2.CONSISTENCY_SERIALIZABLE

        async def run() -> None:
            await handler(request, context)
            self._count("reads_allowed")
            first = asking.local if is_local else asking.current
            self._checks.served(asking, first, _rights_at(node))

        # A read of the past takes several steps, between which a lagging node applies old changes.
        self._begin(served, asking, asking.local if request.revision else asking.current, run)

    def _begin(
        self,
        served: ServedNode,
        asking: ArrivedRequest,
        first: int,
        run: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        """Start the read `run`. If the node denies it, check that the denial is justified at some
        revision of the access control state from `first` on.
        """

        async def checked() -> None:
            try:
                await run()
            except CallError as error:
                if error.reason in DENIALS:
                    self._count("reads_denied")
                    self._checks.refused(asking, first, error.reason)

        served.loop.run(lambda: served.loop.create_task(checked()))

    # -- Watches

    def watch(
        self, node: SimulatedNode, secret: Secret, spec: WatchSpec, start: int | None, until: float
    ) -> None:
        """Watch a key or a range from the revision `start`, until the simulated time `until`."""
        served, context = self._call(node, secret)
        end = spec.start + b"\0" if spec.kind is Kind.KEY else spec.end
        needs = [Grant(Verb.READ, spec.start, end)]
        asking = self._checks.begin(secret, spec, needs, _rights_at(node))
        first = asking.current if start is None else asking.local

        async def run() -> None:
            watcher = await served.services.gateway.watch(
                context, spec, start, progress_ms=PROGRESS_MS, notify=lambda: None
            )
            self._checks.served(asking, first, _rights_at(node))
            watch = _OpenWatch(node, asking, watcher, until)
            watch.subscription = None if start is None else self._subscription(spec, start - 1)
            self._poll(watch, spec)

        self._begin(served, asking, first, run)

    def _subscription(self, spec: WatchSpec, after: int) -> Subscription:
        size = self._world.settings.bounds.replica.watch_message_bytes
        return Subscription(self._model, "a watch", spec, after, size)

    def _poll(self, watch: _OpenWatch, spec: WatchSpec) -> None:
        """Read all messages. The node's rights must allow the watch for as long as it is open."""
        watcher, asking, now = watch.watcher, watch.asking, _rights_at(watch.node)
        while message := watcher.take():
            watch.subscription = watch.subscription or self._subscription(spec, message.revision)
            watch.subscription.received(message.changes, message.revision)
            for _ in message.changes:
                self._count("watch_events")
            if message.changes:
                self._checks.served(asking, now, now, "forbidden-event")
        if (ended := watcher.ended) is None:
            self._checks.served(asking, now, now, "revoked-watch-open")
            is_over = self._world.now > watch.until
            step = watcher.close if is_over else partial(self._poll, watch, spec)
            self._later(watch.node, self._rng.between(*POLL), step)
        elif ended.reason in DENIALS:
            self._count("watches_revoked")
            self._checks.refused(asking, asking.local, ended.reason)
            if watch.subscription is not None:  # a client that resumes the watch must miss no event
                watch.subscription.received([], ended.resume_revision - 1)
