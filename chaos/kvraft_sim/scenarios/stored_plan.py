"""Replays in the simulator the fault plan (`plan.json`) of a test that ran on real processes.

Each seed tries a different order of events, and any failure can be repeated exactly. The simulator
cannot inject wall clock jumps or half-open links between nodes. It also cannot limit bandwidth or
fragment data on client links. The result lists the faults that were skipped or failed.
"""

from dataclasses import dataclass, field, replace

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.run_directory import Mark, MarkType
from kvraft_chaos.nemesis.plan import SKIPPED, Plan, execute_plan
from kvraft_chaos.verdict.availability import longest_silence, served
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.nemesis import Nemesis
from kvraft_sim.cluster.target import SimulatedCluster
from kvraft_sim.cluster.world import World
from kvraft_sim.scenarios.campaign import Campaign, Run

POLL_S = 0.05
"""Interval between polls of the nodes' availability, in seconds."""


@dataclass(slots=True)
class SimulatedTime:
    """A stand-in for the stop event on which the fault injector sleeps between faults. Waiting on
    this object advances simulated time instead of blocking.
    """

    world: World

    def wait(self, timeout: float) -> bool:
        """Advance simulated time, and return False because a simulation is never interrupted."""
        self.world.run(timeout)
        return False


@dataclass(slots=True)
class Marks:
    """The timeline of a run's phases and faults, in the format that tests on real processes use."""

    world: World
    made: list[Mark] = field(default_factory=list)

    def now_ns(self) -> int:
        """Return the simulated time in nanoseconds."""
        return round(self.world.now * 1e9)

    def add(self, mark_type: MarkType, name: str) -> None:
        """Add a timeline event with the current time."""
        self.made.append(Mark(self.now_ns(), mark_type, name))


class PlannedCampaign(Campaign):
    """A simulation run that executes a fault plan with the same fault injection code that tests on
    real processes use.
    """

    def __init__(self, plan: Plan, seed: int) -> None:
        horizon = plan.duration_ms / 1_000
        super().__init__(seed, len(plan.nodes), [], plan.workload, horizon=horizon)
        self._planned = plan
        self.marks = Marks(self._world)

    def run(self) -> Run:
        """Run the simulation, and return its result with a list of the faults that the simulator
        could not inject.
        """
        run = super().run()
        skipped = {
            f"{mark.name}: {mark.detail.removeprefix(SKIPPED)}"
            for mark in self.marks.made
            if mark.is_missed
        }
        return replace(run, skipped=tuple(sorted(skipped)))

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        del nemesis
        assert isinstance(clients, WorkloadClients), "a plan has a workload"
        world, marks = self._world, self.marks
        end = world.now + self._horizon
        cluster = SimulatedCluster(world, self._planned.nodes, clients.clients)
        self._watch(cluster, dict.fromkeys(cluster.names, False))
        marks.add("phase", "faults")
        execute_plan(
            self._planned, cluster, self._on_mark, SimulatedTime(world), now_ns=marks.now_ns
        )
        world.run(max(end - world.now, 0.0))
        marks.add("phase", "healed")
        silence = longest_silence(self._planned, clients.recorder.events, marks.made)
        for finding in served(silence, marks.made):
            if finding.verdict is Verdict.INVALID:
                world.invariants.report(finding.checker, finding.sentence)

    def _on_mark(self, mark: Mark) -> None:
        self.marks.made.append(mark)
        self._world.log.append(f"{self._world.now:9.4f} {mark.type} {mark.name} {mark.detail}")

    def _watch(self, cluster: SimulatedCluster, present: dict[str, bool]) -> None:
        """Poll the nodes, and record when each member becomes available or unavailable."""
        for name, before in present.items():
            node = cluster.node(name)
            answers = node.process is not None and not node.paused and not node.disk_lost
            if answers != before:
                present[name] = answers
                self.marks.add("back" if answers else "lost", name)
        self._world.scheduler.after(POLL_S, lambda: self._watch(cluster, present))
