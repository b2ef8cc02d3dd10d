"""Runs a named workload in the simulator, and verifies it with the workload's own checkers.

The clients use the real client library, and the same workload code as tests on a real cluster.
"""

import contextlib
import inspect
from dataclasses import replace
from random import Random

from kvraft.core.format.limits import ApplyLimits
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.run.clients import Process
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Script
from kvraft_sim.checks.leases import SAMPLE, Availability, LeaseChecks
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.lifecycle import level
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

PAUSE = (0.0, 0.08)
"""Minimum and maximum pause between two calls of a client, in seconds."""
SETUP_SECONDS = 20.0
"""Timeout for the workload's setup, in seconds."""
FINALS_SECONDS = 120.0
"""Timeout for the workload's final reads, in seconds."""
HEALED_SECONDS = 1.0
"""Seconds for which clients keep running after all faults are removed."""


WATCHED_REVISIONS = 64
"""Number of revisions that a watch reads per batch. This matters at the end of a run, when a watch
reads the whole key history.
"""
CHUNK_TIMES = 20
"""Factor by which runs with a named workload enlarge snapshot chunks. Their snapshots contain the
whole key history, and would take half a minute to transfer in the usual tiny chunks.
"""


def with_history(small: Settings) -> Settings:
    """Restore the default limits that a named workload depends on. Its final reads need the whole
    key history, and its lock checks assume the default timeout for confirming a lock grant.
    """
    plain = ApplyLimits()
    apply = replace(
        small.bounds.apply,
        history_revisions=plain.history_revisions,
        history_ms=plain.history_ms,
        attach_ms=plain.attach_ms,
    )
    replica = replace(
        small.bounds.replica, watch_message_bytes=4_000, watch_slice_revisions=WATCHED_REVISIONS
    )
    chunk_bytes = small.flow.snapshot_chunk_bytes * CHUNK_TIMES
    flow = replace(small.flow, snapshot_chunk_bytes=chunk_bytes)
    return replace(small, bounds=Bounds(apply, replica), flow=flow)


class WorkloadClient:
    """A simulated client that runs a workload script. After a crash, the client continues the
    script, but has lost its locks and watches.
    """

    def __init__(
        self, name: str, world: Grpc, seed: int, script: Script, recorder: Recorder
    ) -> None:
        self.name = name
        self.over = False
        """Whether the client has finished its script."""
        self._world, self._seed = world, seed
        self._script, self._recorder = script, recorder
        self._starts = 0
        self._stopped = False
        self._process: RealClientProcess | None = None
        world.network.add_client(name)

    def start(self) -> None:
        """Start the client's workload script, or continue the script after a crash."""
        self._starts += 1
        rng = RandomStream(self._seed, f"player {self.name} {self._starts}")
        self._process = RealClientProcess(self.name, self._world, rng)
        self._process.begin(self._run)

    def stop(self) -> None:
        """Stop starting new calls, and let the current call finish."""
        self._stopped = True

    def crash(self, seconds: float) -> bool:
        """Kill the client, and restart it after `seconds`. Return False if it was not running."""
        process, self._process = self._process, None
        if self.over or process is None:
            return False
        process.kill()
        self._world.scheduler.after(seconds, self.start)
        return True

    def pause(self) -> None:
        """Suspend the client process, as SIGSTOP does."""
        if self._process is not None:
            self._process.loop.pause()

    def resume(self) -> None:
        """Resume the client process."""
        if self._process is not None:
            self._process.loop.resume()

    async def _run(self) -> None:
        process = self._process
        assert process is not None, "it runs"
        has_begun = inspect.getgeneratorstate(self._script) is not inspect.GEN_CREATED
        script = _resumed(self._script) if has_begun else self._script
        async with process.client() as client:
            performer = Performer(client)
            await Process(performer, self._recorder).follow(
                script, lambda: self._stopped, lambda: process.rng.between(*PAUSE)
            )
            self.over = True
            await performer.drop()


def _resumed(script: Script) -> Script:
    """Resume a workload script after a crash, reporting the outcome of its last call as unknown."""
    answer = Answer("info", error="the client died")
    with contextlib.suppress(StopIteration):
        while True:
            answer = yield script.send(answer)


class WorkloadClients:
    """The simulated clients of a run with a named workload. This class has the same interface as
    the default random clients (`Clients`).
    """

    def __init__(self, world: World, seed: int, horizon: float, workload: str) -> None:
        self._world = world
        self._seed = seed
        self._horizon = horizon
        self._workload = WORKLOADS[workload]()
        self._availability = Availability(world.nodes)
        applied_log = world.shared.applied_log
        model = ModelChecks(applied_log)
        self.watch = LeaseChecks(applied_log, self._availability, model.model)
        applied_log.listeners += [model.on_applied, self.watch.on_applied]
        self.recorder = Recorder(now_ns=lambda: round(world.now * 1e9))
        self._grpc = Grpc(world.scheduler, world.front, world.nodes)
        self.undecided = 0
        """Number of workload checks that were inconclusive."""
        self.findings: list[Finding] = []
        self._clients: dict[str, WorkloadClient] = {}
        self.crashes = 0

    @property
    def done(self) -> int:
        """Number of operations that succeeded."""
        return sum(event.type == "ok" for event in self.recorder.events)

    def prepare(self) -> None:
        """Run the workload's setup before the first fault."""
        self._sample_availability()
        self._alone("setup", self._workload.setup(), SETUP_SECONDS)

    def start(self) -> None:
        """Start all clients. They stop shortly after the fault injection phase."""
        for number in range(self._workload.clients):
            rng = Random(f"{self._seed}/script {number}")
            name = f"c{number + 1}"  # Fault plans refer to the first few clients by these names.
            self._clients[name] = self._client(name, self._workload.script(number, rng))
        for client in self._clients.values():
            client.start()
        self._world.front.crash_client = self.crash
        self._world.scheduler.after(self._horizon + HEALED_SECONDS, self._stop)

    @property
    def clients(self) -> list[WorkloadClient]:
        """The clients, exposed so that the fault injector can pause them."""
        return list(self._clients.values())

    def crash(self, name: str, seconds: float) -> None:
        """Kill a client, and resume its script after `seconds`."""
        client = self._clients.get(name)
        if client is not None:
            self.crashes += client.crash(seconds)

    def judge(self) -> None:
        """Run the final reads on the recovered cluster, and then run the workload's checkers."""
        world = self._world
        world.until(lambda: all(each.over for each in self._clients.values()))
        self._alone("finals", self._workload.finals(), FINALS_SECONDS)
        for name, machine in level(world).items():
            world.shared.applied_log.compare_state(name, machine)
        self.findings = self._workload.check(self.recorder.events)
        for finding in self.findings:
            if finding.verdict is Verdict.INVALID:
                world.invariants.report(finding.checker.replace(" ", "-"), finding.sentence)
        self.undecided = sum(each.verdict is Verdict.UNKNOWN for each in self.findings)

    def _alone(self, what: str, script: Script, seconds: float) -> None:
        client = self._client(what, script)
        client.start()
        self._world.until(lambda: client.over, seconds)

    def _client(self, name: str, script: Script) -> WorkloadClient:
        return WorkloadClient(name, self._grpc, self._seed, script, self.recorder)

    def _stop(self) -> None:
        for client in self._clients.values():
            client.stop()

    def _sample_availability(self) -> None:
        self._availability.sample(self._world.now)
        self._world.scheduler.after(SAMPLE, self._sample_availability)
