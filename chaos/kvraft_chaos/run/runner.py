"""Executes a fault plan on a cluster, in four phases.

1. `setup`: one client prepares the workload's data.
2. `faults`: the clients run the workload while faults are injected, and probes call every node.
3. `healed`: all faults are removed, and the recovery time is measured.
4. `finals`: one client reads the final data, and every node reports a hash of its state.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Container, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any

from kvraft_chaos.checkers.leaders import LeaderFact
from kvraft_chaos.cluster.cpu_wait import ProcessorShare, Waits
from kvraft_chaos.cluster.observer import (
    CHANNEL_OPTIONS,
    NodeClient,
    NodeError,
    NodeStatus,
    ObservedCluster,
    Observer,
)
from kvraft_chaos.cluster.responders import Responders
from kvraft_chaos.cluster.stalls import stalls_recorded
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import Mark, Marks, RunError
from kvraft_chaos.machine import POLL_SECONDS, wait_until
from kvraft_chaos.negatives.catalogue import NEGATIVES, ordinary
from kvraft_chaos.nemesis.plan import Plan, execute_plan
from kvraft_chaos.nemesis.processes import LoopClient, PauseClient
from kvraft_chaos.run import probes
from kvraft_chaos.run.sweeps import Recorded, Sweeps
from kvraft_chaos.verdict.judge import FINAL_READS, STATE_HASH
from kvraft_chaos.verdict.time_limits import DEFAULT_LIMITS, TimeLimits, limits_of
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.scope import Performs, Scope, Scoped
from kvraft_chaos.workloads.script import Answer, Call, Script
from kvraft_chaos.workloads.synchronous import SynchronousPerformer, both_clients
from kvraft_client import KvraftError

# -- Event loops in threads, where clients run


STOP_SECONDS = 5.0
"""Time limit for cancelling an event loop's remaining tasks at shutdown."""


class Loops:
    """Provides the event loops on which workload clients run.

    All clients normally share one loop, because gRPC wakes every loop of a process for each
    message. If the plan pauses individual clients, each client gets its own loop.
    """

    def __init__(self, *, own: bool) -> None:
        self._own = own
        self._running: list[tuple[asyncio.AbstractEventLoop, threading.Thread]] = []

    def get(self) -> asyncio.AbstractEventLoop:
        """Return the event loop on which the next workload client should run."""
        if self._own or not self._running:
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(_log_error)
            thread = threading.Thread(target=loop.run_forever, name="clients", daemon=True)
            thread.start()
            self._running.append((loop, thread))
        return self._running[-1][0]

    def close(self) -> None:
        """Stop and close the event loops.

        All loops are stopped before any is closed, because they share gRPC's completion queue.
        """
        for loop, _ in self._running:
            asyncio.run_coroutine_threadsafe(_end(loop), loop)
        for _, thread in self._running:
            thread.join(STOP_SECONDS)
        for loop, thread in self._running:
            if not thread.is_alive():
                loop.close()
        self._running = []


@contextmanager
def loops(*, own: bool) -> Iterator[Loops]:
    made = Loops(own=own)
    try:
        yield made
    finally:
        made.close()


async def _end(loop: asyncio.AbstractEventLoop) -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    loop.stop()


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an event loop's unhandled errors, except BlockingIOError.

    That error is harmless: it occurs when several loops race to read gRPC's shared wakeup socket.
    """
    if not isinstance(context.get("exception"), BlockingIOError):
        loop.default_exception_handler(context)


# -- One client of a run: performs its script, and records requests and answers


PAUSE_SECONDS = 0.005
"""Pause between a client's calls, which leaves CPU time for the nodes and proxies."""
END_SECONDS = 6.0
"""Time that a client gets at the end of a run to finish its current call and learn its outcome."""
DROP_SECONDS = 5.0
"""Time that a client gets to release its locks and close its watches."""


class Process:
    """Records the calls of one client in the history, under a Jepsen-style process number.

    After a call with an unknown outcome, the client gets a new number, because that call may still
    take effect concurrently with later ones.
    """

    def __init__(
        self, performer: Performs, recorder: Recorder, node: Callable[[], str | None] = lambda: None
    ) -> None:
        """`node` returns the node that has responded since `node` was last called, if known."""
        self._performer, self._recorder, self._node = performer, recorder, node
        self._number = recorder.process()

    async def call(self, call: Call) -> Answer:
        """Perform one operation, and record its invocation and completion."""
        self._recorder.record(self._number, "invoke", call.f, key=call.key, value=call.argument)
        answer = Answer("info", error="the call was cancelled before it returned")
        self._node()  # forget the responses that arrived between calls
        try:
            answer = await self._performer.perform(call)
        finally:  # a call that is cancelled at the end of the run is recorded as unknown
            self._recorder.record(
                self._number,
                answer.type,
                call.f,
                key=call.key,
                value=answer.result,
                error=answer.error,
                node=self._node(),
            )
            if answer.type == "info":
                self._number = self._recorder.process()
        return answer

    async def follow(
        self,
        script: Script,
        ended: Callable[[], bool],
        pause_s: Callable[[], float] = lambda: PAUSE_SECONDS,
    ) -> None:
        """Perform a workload's calls until there are no more, or the callback `ended` returns
        true.
        """
        answer: Answer | None = None
        while not ended():
            try:
                call = next(script) if answer is None else script.send(answer)
            except StopIteration:
                return
            answer = await self.call(call)
            await asyncio.sleep(pause_s())


class Client:
    """A workload's client or a probe, which runs on an event loop with its own connection."""

    def __init__(
        self,
        name: str,
        script: Script,
        recorder: Recorder,
        connect: Callable[[], AbstractAsyncContextManager[Any]],
        performer: Callable[[Any], Performs],
        *,
        node: Callable[[], str | None] = lambda: None,
        pause_s: Callable[[], float] = lambda: PAUSE_SECONDS,
    ) -> None:
        self.name, self._node, self._pause_s = name, node, pause_s
        self._script, self._recorder = script, recorder
        self._connect, self._performer = connect, performer
        self._ended = threading.Event()
        self._work: Future[None] | None = None

    def begin(self, loop: asyncio.AbstractEventLoop) -> None:
        self._work = asyncio.run_coroutine_threadsafe(self._live(), loop)

    @property
    def failed(self) -> bool:
        """Whether the client stopped with an error. `join` raises that error."""
        work = self._work
        return work is not None and work.done() and work.exception() is not None

    def end(self) -> None:
        """Ask the client to stop after its current call. This method does not wait for it to
        stop.
        """
        self._ended.set()

    def join(self, within_s: float) -> bool:
        """Wait for the client to stop. After `within_s`, cancel its call and return False.

        Raises RunError if the client failed, because the history is then incomplete.
        """
        assert self._work is not None, "the client has not begun"
        done, _ = wait([self._work], within_s)
        if not done:
            self._work.cancel()
            return False
        if self.failed:
            error = self._work.exception()
            raise RunError(f"client {self.name} failed: {error!r}") from error
        return True

    async def _live(self) -> None:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(self._connect())
            performer = self._performer(client)
            stack.push_async_callback(self._drop, performer)
            process = Process(performer, self._recorder, self._node)
            await process.follow(self._script, self._ended.is_set, self._pause_s)

    @staticmethod
    async def _drop(performer: Performs) -> None:
        # Locks that cannot be released here expire with their leases.
        with contextlib.suppress(KvraftError, TimeoutError):
            async with asyncio.timeout(DROP_SECONDS):
                await performer.drop()


# -- Recovery after the last heal: when there is a leader, and when every operation succeeds


START_SECONDS = 20.0
"""Time that nodes get to restart and respond after the last fault is removed. This time does not
count as recovery time, because process startup depends on the speed of the machine.
"""
PATIENCE_SECONDS = 15.0
"""Maximum time to wait for the cluster to recover. It is longer than the allowed recovery time, so
that a late recovery can still be measured, and grows with that time.
"""
STATUS_SECONDS = 0.5
PROBE_SECONDS = 1.0
PROBE_KEY = "~recovery/{}"
"""The key that is written to test whether a node has recovered. No workload uses this key, and
these writes are not recorded in the history.
"""


class Recovery:
    """Measures how long the cluster takes to recover after the last fault.

    It polls the nodes directly to find the leader, and sends test requests through the proxies.
    """

    def __init__(
        self, cluster: ObservedCluster, prefix: str = "", limits: TimeLimits = DEFAULT_LIMITS
    ) -> None:
        """`prefix` is prepended to the keys that the test requests write."""
        self._patience_s = PATIENCE_SECONDS * limits.operations_ms / DEFAULT_LIMITS.operations_ms
        self._cluster, self._prefix = cluster, prefix
        self._share = ProcessorShare(cluster.pids())

    def silent(self) -> list[str]:
        """Wait until every node responds, and return the nodes that did not respond in time."""
        with ThreadPoolExecutor(len(self._cluster.names)) as pool:
            answers = pool.map(self._answers, self._cluster.names)
            return [
                name
                for name, answered in zip(self._cluster.names, answers, strict=True)
                if not answered
            ]

    def measure(self) -> dict[str, int | None]:
        """Measure the recovery times and the nodes' share of CPU time.

        `leader_ms` is the time until a majority follows one leader. `operations_ms` is the time
        until every node serves a write and a read. A time is None if the measurement timed out.
        """
        begun = time.monotonic()
        with ThreadPoolExecutor(len(self._cluster.names) + 1) as pool:
            leads = pool.submit(_took, self._leads, begun)
            serve = [
                pool.submit(_took, partial(self._serves, name), begun)
                for name in self._cluster.names
            ]
        served = [each.result() for each in serve]
        in_time = [ms for ms in served if ms is not None]
        slowest = max(in_time) if len(in_time) == len(served) else None
        return {
            "leader_ms": leads.result(),
            "operations_ms": slowest,
            "processor_percent": self._share.percent(),
            "waited_percent": self._share.waited_percent(),
        }

    def _answers(self, name: str) -> bool:
        with self._cluster.direct(name) as client:
            try:
                wait_until(lambda: _status(client) is not None, START_SECONDS, f"{name} answers")
            except TimeoutError:
                return False
            return True

    def _leads(self) -> None:
        names = self._cluster.names
        with ExitStack() as stack:
            clients = [stack.enter_context(self._cluster.direct(name)) for name in names]

            def agreed() -> bool:
                seen = [each for each in map(_status, clients) if each is not None]
                leading = {each.node: each.term for each in seen if each.leads}
                return any(
                    sum(each.leader == node and each.term == term for each in seen) * 2 > len(names)
                    for node, term in leading.items()
                )

            wait_until(agreed, self._patience_s, "a majority follows one leader")

    def _serves(self, name: str) -> None:
        key = self._prefix + PROBE_KEY.format(name)
        with self._cluster.client(name) as client:

            def served() -> bool:
                try:
                    client.put(key, "", PROBE_SECONDS)
                    client.get(key, PROBE_SECONDS)
                except NodeError:
                    return False
                return True

            wait_until(served, self._patience_s, f"{name} serves")


def _status(client: NodeClient) -> NodeStatus | None:
    try:
        return client.status(STATUS_SECONDS)
    except NodeError:
        return None


def _took(wait: Callable[[], None], begun: float) -> int | None:
    """Call the blocking function `wait`, and return the milliseconds elapsed since `begun`.

    Returns None if the function raises TimeoutError.
    """
    try:
        wait()
    except TimeoutError:
        return None
    return round((time.monotonic() - begun) * 1_000)


# -- The state hashes of all nodes at the end, as events of the history


REPORT_SECONDS = 10.0
"""Timeout for collecting the state hashes. A restarted node may first have to load a snapshot."""
CALL_SECONDS = 2.0


def record_states(cluster: ObservedCluster, recorder: Recorder) -> None:
    """Record each node's state hash in the history, retrying until all respond or time is up."""
    deadline = time.monotonic() + REPORT_SECONDS
    digests: dict[str, str] = {}
    missing = list(cluster.names)
    with cluster.client(cluster.names[0]) as client:
        while missing and time.monotonic() < deadline:
            try:
                digests, missing = client.state_hashes(CALL_SECONDS)
            except NodeError:
                time.sleep(POLL_SECONDS)
    process = recorder.process()
    for node, digest in sorted(digests.items()):
        recorder.record(process, "invoke", STATE_HASH, node=node)
        recorder.record(process, "ok", STATE_HASH, value={"digest": digest}, node=node)


# -- The whole run


LOOK_SECONDS = 0.05
"""Interval for checking whether the plan has finished, a client has failed or a stop is
requested.
"""
SETUP_SECONDS = 20.0
"""Timeout of the workload's setup phase."""
FINALS_SECONDS = 60.0
"""Timeout of the verification reads at the end of a run. Reading the store's change log takes most
of this time.
"""
FINAL_ATTEMPTS = 5
"""Number of attempts at a final read. Together they outlast the time allowed for a recovery."""
SYNCHRONOUS_CLIENTS = (2, 5)
"""The numbers of the workload's clients that use the synchronous client."""
HEALED_SECONDS = 1.0
"""Minimum time for which clients keep running after the cluster has recovered, to detect failures
that appear late.
"""
NEMESIS_SECONDS = 300.0
"""Timeout for healing all faults. It is generous, because an operator's commands can be slow and an
external cluster must not be left broken.
"""


@dataclass(frozen=True, slots=True)
class Runner:
    """Runs one plan on a cluster that is ready."""

    plan: Plan
    cluster: ObservedCluster
    recorder: Recorder
    marks: Marks
    loops: Loops
    stop: threading.Event
    """Setting this event stops the run early. The faults are healed and the history is still
    checked.
    """
    scope: Scope | None = None
    """The key prefix to which the run is confined, or None for the whole store."""

    def run(self) -> None:
        """Execute the fault plan. Raise RunError if the test harness fails and no verdict is
        possible.
        """
        workload = WORKLOADS[self.plan.workload]()
        self.marks.add("phase", "setup", value=self.cluster.operated_at)
        self.marks.add("voters", "", nodes=self.cluster.voters())
        timing = self.marks.add("timing", "election", value=self.cluster.election_timeout_ms())
        is_local = self.cluster.operated_at is None
        with self._observed(), stalls_recorded(self.marks, of_disk=is_local):
            if not self._alone("setup", workload.setup(), SETUP_SECONDS):
                raise RunError(f"setup: not done within {SETUP_SECONDS:g} s")
            scripts = [
                workload.script(number, Random(f"{self.plan.seed}-client-{number}"))
                for number in range(workload.clients)
            ]
            self._work(scripts, limits_of([timing]))
            self._phase("finals")
            self._read_finally(workload.finals())
            record_states(self.cluster, self.recorder)
        self._phase("end")

    @property
    def _prefix(self) -> str:
        return self.scope.prefix if self.scope else ""

    def _work(self, scripts: list[Script], limits: TimeLimits) -> None:
        """Run the clients and probes through the faults and the recovery."""

        def recording(performer: Performs, node: str) -> Recorded:
            return Process(performer, self.recorder, lambda: node).call

        loop = self.loops.get()
        with Sweeps(self.cluster, self.marks, loop, recording, self._prefix) as sweeps:
            self._phase("faults")
            with self._clients(scripts, loop, sweeps.skipped) as clients:
                over = time.monotonic() + self.plan.duration_ms / 1_000
                is_whole = self._inject(clients, sweeps)
                self._recover(limits)
                self._work_until(max(over, time.monotonic() + HEALED_SECONDS), clients)
                if is_whole and time.monotonic() < over:
                    self.marks.add("stopped", "early")

    def _read_finally(self, finals: Script) -> None:
        """Make the final reads, and record if one of them hangs or keeps failing."""
        unread: list[Call] = []
        if not self._alone("finals", _insisting(finals, unread), FINALS_SECONDS) or unread:
            self.marks.add("unread", "finals")

    def _phase(self, name: str) -> None:
        self.marks.add("phase", name)

    @contextmanager
    def _observed(self) -> Iterator[None]:
        """Record leader changes and unresponsive nodes, by polling over direct connections."""

        def on_leader(fact: LeaderFact) -> None:
            self.marks.add("leader", fact.node, nodes=(fact.node,), value=fact.term)

        def on_presence(name: str, present: bool) -> None:  # noqa: FBT001 - a callback
            self.marks.add("back" if present else "lost", name)

        with Observer(self.cluster.names, self.cluster.direct, on_leader, on_presence):
            yield

    def _client(self, name: str, number: int, script: Script) -> Client:
        endpoints = [self.cluster.endpoint(each) for each in self.cluster.names]
        negative = NEGATIVES[self.plan.negative] if self.plan.negative else None
        responders = Responders(dict(zip(endpoints, self.cluster.names, strict=True)))
        access = replace(self.cluster.access, http=self.plan.http, responders=responders)
        connect: Callable[..., AbstractAsyncContextManager[Any]] = ordinary
        performer: Callable[[Any], Performs] = Performer
        if negative is not None:
            connect, performer = negative.connect, negative.performer
        elif number in SYNCHRONOUS_CLIENTS and not self.plan.http:
            connect, performer = both_clients, SynchronousPerformer
        connect, performer = partial(connect, access, endpoints, number), self._scoped(performer)
        return Client(name, script, self.recorder, connect, performer, node=responders.take)

    def _probes(
        self, node: str, scripts: probes.ProbeScripts, skipped: Container[str]
    ) -> Iterator[Client]:
        access = replace(self.cluster.access, http=self.plan.http)
        chance = Random(f"{self.plan.seed}-probe-{node}")
        for script in scripts.for_node(node, chance, skipped):
            yield Client(
                f"probe of {node}",
                script,
                self.recorder,
                partial(access.async_channel, self.cluster.probe_address(node), CHANNEL_OPTIONS),
                self._scoped(partial(probes.Probe, metadata=access.metadata)),
                node=lambda: node,
                pause_s=partial(chance.uniform, *probes.PAUSE_SECONDS),
            )

    def _scoped(self, performer: Callable[[Any], Performs]) -> Callable[[Any], Performs]:
        scope = self.scope
        return performer if scope is None else lambda client: Scoped(performer(client), scope)

    def _alone(self, what: str, script: Script, within_s: float) -> bool:
        """Run a script with one client, and return whether it finished in time."""
        client = self._client(what, 0, script)
        client.begin(self.loops.get())
        return client.join(within_s)

    @contextmanager
    def _clients(
        self, scripts: list[Script], probe_loop: asyncio.AbstractEventLoop, skipped: Container[str]
    ) -> Iterator[list[Client]]:
        """Run the workload's clients and the probes until the `with` block exits.

        If the plan pauses clients, register them with the cluster so that faults can find them.
        """
        clients = [
            self._client(str(number), number, script) for number, script in enumerate(scripts)
        ]
        try:
            for client in clients:
                loop = self.loops.get()
                client.begin(loop)
                if pauses_clients(self.plan):
                    self.cluster.clients.append(LoopClient(client.name, loop))
            probe_scripts = probes.ProbeScripts()
            for node in self.cluster.names:
                for probe in self._probes(node, probe_scripts, skipped):
                    probe.begin(probe_loop)
                    clients.append(probe)
            yield clients
        finally:
            self.cluster.clients.clear()
            for client in clients:
                client.end()
            deadline = time.monotonic() + END_SECONDS
            for client in clients:
                client.join(max(deadline - time.monotonic(), 0.0))

    def _inject(self, clients: list[Client], sweeps: Sweeps) -> bool:
        """Execute the fault plan and heal all faults. Return False if the run had to end first."""

        def on_mark(mark: Mark) -> None:
            sweeps.saw(mark)
            self.marks.write(mark)

        heal = threading.Event()
        errors: list[BaseException] = []
        faults = partial(execute_plan, self.plan, self.cluster, on_mark, heal)
        nemesis = threading.Thread(target=_kept, args=(faults, errors), name="nemesis", daemon=True)
        nemesis.start()
        waits = Waits(self.cluster, self.marks)
        while nemesis.is_alive() and not self._ends(clients):
            waits.look()
        is_whole = not nemesis.is_alive()
        if not is_whole:
            self.marks.add("stopped", "early")
        heal.set()
        nemesis.join(NEMESIS_SECONDS)
        if nemesis.is_alive():
            raise RunError(f"the faults are not healed after {NEMESIS_SECONDS:g} s")
        if errors:
            raise RunError(f"fault injection failed: {errors[0]}") from errors[0]
        return is_whole

    def _recover(self, limits: TimeLimits) -> None:
        """Wait until all nodes respond after the last fault, then measure the recovery time."""
        recovery = Recovery(self.cluster, self._prefix, limits)
        silent = recovery.silent()
        self._phase("healed")
        self.marks.add("recovered", "", nodes=tuple(silent), value=recovery.measure())

    def _work_until(self, over: float, clients: list[Client]) -> None:
        while time.monotonic() < over and not self._ends(clients):
            pass

    def _ends(self, clients: list[Client]) -> bool:
        """Wait briefly, then return whether the run has to end early.

        A run ends early if it was stopped, its history is full, or one of its clients failed.
        """
        stopped = self.stop.wait(LOOK_SECONDS) or self.recorder.is_nearly_full
        return stopped or any(client.failed for client in clients)


def _insisting(script: Script, unread: list[Call]) -> Script:
    """Repeat a script's failed reads, and collect those that keep failing in `unread`.

    After the first such read, the others get one attempt each, which limits the total time.
    """
    with contextlib.suppress(StopIteration):
        call = next(script)
        while True:
            for _ in range(1 if unread else FINAL_ATTEMPTS):
                answer = yield call
                if answer.ok or call.f not in FINAL_READS:
                    break
            else:
                unread.append(call)
            call = script.send(answer)


def pauses_clients(plan: Plan) -> bool:
    """Whether the plan pauses clients, in which case each client needs its own event loop."""
    return any(step.fault == PauseClient.name for step in plan.steps)


def _kept(run: Callable[[], object], errors: list[BaseException]) -> None:
    """Run a function, and append its exception to `errors` for another thread to raise."""
    try:
        run()
    except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
        errors.append(error)
