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
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any

from kvraft_chaos.checkers.leaders import LeaderFact
from kvraft_chaos.cluster.cpu_wait import waits_recorded
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS, ObservedCluster, observing
from kvraft_chaos.cluster.responders import Responders
from kvraft_chaos.cluster.stalls import stalls_recorded
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import Mark, Marks, RunError
from kvraft_chaos.negatives.catalogue import NEGATIVES, Negative, ordinary
from kvraft_chaos.nemesis.plan import FAULTS, Plan, execute_plan
from kvraft_chaos.nemesis.processes import LoopClient
from kvraft_chaos.run import probes
from kvraft_chaos.run.clients import END_SECONDS, Client, Process
from kvraft_chaos.run.event_loops import Loops
from kvraft_chaos.run.recovery import Recovery
from kvraft_chaos.run.state_hashes import record_states
from kvraft_chaos.run.sweeps import Recorded, Sweeps
from kvraft_chaos.verdict.judge import FINAL_READS
from kvraft_chaos.verdict.time_limits import TimeLimits, limits_of
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.scope import Performs, Scope, Scoped
from kvraft_chaos.workloads.script import Call, Script
from kvraft_chaos.workloads.synchronous import SynchronousPerformer, both_clients

POLL_SECONDS = 0.05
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
        variants = self._negative.variants if self._negative else {}
        workload = {**WORKLOADS, **variants}[self.plan.workload]()
        self.marks.add("phase", "setup", value=self.cluster.operated_at)
        self.marks.add("voters", "", nodes=self.cluster.voters())
        timing = self.marks.add("timing", "election", value=self.cluster.election_timeout_ms())
        is_local = self.cluster.operated_at is None
        with (
            self._observed(),
            stalls_recorded(self.marks, of_disk=is_local),
            waits_recorded(self.marks, self.cluster.pids),
        ):
            if not self._run_script("setup", workload.setup(), SETUP_SECONDS):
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

    @property
    def _negative(self) -> Negative | None:
        return NEGATIVES[self.plan.negative] if self.plan.negative else None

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
        if (
            not self._run_script("finals", _retrying_reads(finals, unread), FINALS_SECONDS)
            or unread
        ):
            self.marks.add("unread", "finals")

    def _phase(self, name: str) -> None:
        self.marks.add("phase", name)

    def _observed(self) -> AbstractContextManager[None]:
        """Record leader changes and unresponsive nodes, by polling over direct connections."""

        def on_leader(fact: LeaderFact) -> None:
            self.marks.add("leader", fact.node, nodes=(fact.node,), value=fact.term)

        def on_presence(name: str, present: bool) -> None:  # noqa: FBT001 - a callback
            self.marks.add("back" if present else "lost", name)

        cluster = self.cluster
        return observing(cluster.names, cluster.direct, on_leader, on_presence, cluster.on_poll)

    def _client(self, name: str, number: int, script: Script) -> Client:
        endpoints = [self.cluster.endpoint(each) for each in self.cluster.names]
        responders = Responders(dict(zip(endpoints, self.cluster.names, strict=True)))
        access = replace(self.cluster.access, http=self.plan.http, responders=responders)
        connect: Callable[..., AbstractAsyncContextManager[Any]] = ordinary
        performer: Callable[[Any], Performs] = Performer
        if negative := self._negative:
            connect, performer = negative.connect, negative.performer
        elif number in SYNCHRONOUS_CLIENTS and not self.plan.http:
            connect, performer = both_clients, SynchronousPerformer
        connect, performer = partial(connect, access, endpoints, number), self._scoped(performer)
        return Client(name, script, self.recorder, connect, performer, node=responders.take)

    def _probes(
        self, node: str, scripts: probes.ProbeScripts, skipped: Container[str]
    ) -> Iterator[Client]:
        access = replace(self.cluster.access, http=self.plan.http)
        rng = Random(f"{self.plan.seed}-probe-{node}")
        for script in scripts.for_node(node, rng, skipped):
            yield Client(
                f"probe of {node}",
                script,
                self.recorder,
                partial(access.async_channel, self.cluster.probe_address(node), CHANNEL_OPTIONS),
                self._scoped(partial(probes.Probe, metadata=access.metadata)),
                node=lambda: node,
                pause_s=partial(rng.uniform, *probes.PAUSE_SECONDS),
            )

    def _scoped(self, performer: Callable[[Any], Performs]) -> Callable[[Any], Performs]:
        scope = self.scope
        return performer if scope is None else lambda client: Scoped(performer(client), scope)

    def _run_script(self, what: str, script: Script, within_s: float) -> bool:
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
            sweeps.on_mark(mark)
            self.marks.write(mark)

        heal = threading.Event()
        errors: list[BaseException] = []
        faults = partial(execute_plan, self.plan, self.cluster, on_mark, heal)
        nemesis = threading.Thread(
            target=_collect_error, args=(faults, errors), name="nemesis", daemon=True
        )
        nemesis.start()
        while nemesis.is_alive() and not self._must_end(clients):
            pass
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
        while time.monotonic() < over and not self._must_end(clients):
            pass

    def _must_end(self, clients: list[Client]) -> bool:
        """Wait briefly, then return whether the run has to end early.

        A run ends early if it was stopped, its history is full, or one of its clients failed.
        """
        stopped = self.stop.wait(POLL_SECONDS) or self.recorder.is_nearly_full
        return stopped or any(client.failed for client in clients)


def _retrying_reads(script: Script, unread: list[Call]) -> Script:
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
    return any(FAULTS[step.fault].pauses_client for step in plan.steps)


def _collect_error(run: Callable[[], object], errors: list[BaseException]) -> None:
    """Run a function, and append its exception to `errors` for another thread to raise."""
    try:
        run()
    except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
        errors.append(error)
