"""Generates random fault plans from a seed.

By default, faults that disable a node do not overlap with each other, so a quorum stays available.
Faults that always break the quorum, such as `kill-all`, do not overlap with any other fault. With
the `--storm` option, all faults may overlap. The same seed gives the same plan, but not the same
timing of client operations.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple

from kvraft_chaos.nemesis.fault import LONGEST_MS, SHORTEST_MS, Cost, Fault
from kvraft_chaos.nemesis.plan import FAULTS, PARTITIONS, Plan, PlanError, Step, known_fault

QUIET_MS = 2_000
"""Fault-free time at each end of a run. It lets clients write data before the first fault, and lets
the cluster recover after the last.
"""
EVERY_MS = 1_300
"""Average interval between fault starts. Faults last 1 to 5 s, so two or three are usually active
at once if they are allowed to overlap.
"""
SHORTEST_RUN_MS = 2 * QUIET_MS + 1_000
LEADER_CUT_MS = 10_000
"""Duration of the first cut of the leader of each kind and direction, if the run is long enough.
It is far above the limit of the check `served`, which can thus tell a failover from an outage.
"""

PARTITION = "partition"
"""A name in `--faults` that stands for all of `PARTITIONS`."""
PARTITION_MS = 3_500
"""Minimum duration of these partitions, in which the majority elects a leader and commits."""
PARTITION_SENTENCE = f"{', '.join(PARTITIONS)}: each for at least {PARTITION_MS / 1_000:g} s"


class _Kind(NamedTuple):
    """A fault that a plan may use, and its minimum duration in that plan."""

    fault: type[Fault]
    shortest_ms: int


def make_plan(
    workload: str,
    faults: Sequence[str],
    duration_ms: int,
    seed: int,
    *,
    nodes: Sequence[str],
    storm: bool = False,
    catalogue: Mapping[str, type[Fault]] = FAULTS,
) -> Plan:
    """Return a random plan that uses each of the given faults at least once, if time allows.

    If `storm` is true, faults may overlap freely, so there is often no quorum. `catalogue` maps
    fault names to the implementations that the target cluster supports.
    """
    kinds = []
    for name in faults:
        if name == PARTITION:
            kinds += [_Kind(catalogue[each], PARTITION_MS) for each in PARTITIONS]
        else:
            fault = catalogue[known_fault(name, "--faults", also=[PARTITION])]
            kinds.append(_Kind(fault, fault.shortest_ms))
    if faults and duration_ms < SHORTEST_RUN_MS:
        raise PlanError(f"a run with faults takes at least {SHORTEST_RUN_MS / 1000:g} s")
    rng = Random(f"{seed} {workload}")
    names = tuple(nodes)
    draw = _storm if storm else _successive
    steps = draw(kinds, duration_ms - 2 * QUIET_MS, rng, names) if faults else []
    cuts = [step for step in steps if step.fault in PARTITIONS]
    if PARTITION in faults and cuts and all(step.fault != PARTITIONS[0] for step in cuts):
        # A run that is too short for all partitions gets the one that finds the most bugs.
        steps[steps.index(cuts[0])] = replace(cuts[0], fault=PARTITIONS[0], arguments={})
    steps.sort(key=lambda step: step.at_ms)
    omitted = sorted({kind.fault.name for kind in kinds} - {step.fault for step in steps})
    return Plan(workload, seed, duration_ms, names, tuple(steps), omitted=tuple(omitted))


# -- Overlapping faults. Keep the order of the random draws, so that each seed keeps its plan


def _storm(
    faults: Sequence[_Kind], window_ms: int, rng: Random, names: tuple[str, ...]
) -> list[Step]:
    bag: list[_Kind] = []
    steps = []
    for _ in range(max(1, round(window_ms / EVERY_MS))):
        bag = bag or rng.sample(list(faults), len(faults))
        fault, shortest_ms = bag.pop()
        for_ms = min(rng.randint(shortest_ms, LONGEST_MS), window_ms)
        at_ms = QUIET_MS + rng.randint(0, window_ms - for_ms)
        steps.append(Step(at_ms, for_ms, fault.name, fault.draw(rng, names)))
    return steps


# -- Plans that keep a quorum: faults that disable nodes do not overlap with each other


SETTLE_MS = 1_000
"""Pause between the end of a fault that disables a node and the start of the next fault. A node
needs about this long to restart.
"""
LEADER_DRAWS = 100
"""Number of draws of a fault's arguments among which a cut of the leader is preferred. This applies
to the first two uses of a fault, one for each direction.
"""


class _Pick(NamedTuple):
    """A fault with its arguments, before it is scheduled."""

    kind: _Kind
    arguments: Mapping[str, Any]

    def wanted_ms(self, steps: Sequence[Step]) -> int:
        """Return the time that the fault should get at least, if it follows these steps."""
        fault, shortest_ms = self.kind
        is_first_cut = fault.cuts_leader(self.arguments) and not any(
            (step.fault, step.arguments) == (fault.name, self.arguments) for step in steps
        )
        return LEADER_CUT_MS if is_first_cut else shortest_ms


def _round(
    faults: Sequence[_Kind],
    steps: Sequence[Step],
    room_ms: int,
    rng: Random,
    names: tuple[str, ...],
) -> list[_Pick]:
    """Draw each fault once. Prefer a new cut of the leader, if it shortens no other fault."""
    has_room = room_ms >= LEADER_CUT_MS + (len(faults) - 1) * (SETTLE_MS + LONGEST_MS)
    picks = []
    for kind in rng.sample(list(faults), len(faults)):
        draws = range(LEADER_DRAWS if has_room and len(steps) < 2 * len(faults) else 1)
        drawn = (_Pick(kind, _leaving_a_majority(kind.fault, rng, names)) for _ in draws)
        picks.append(max(drawn, key=lambda pick: pick.wanted_ms(steps)))
    return picks


def _successive(
    faults: Sequence[_Kind], window_ms: int, rng: Random, names: tuple[str, ...]
) -> list[Step]:
    bag: list[_Pick] = []
    steps: list[Step] = []
    free_ms, end_ms = QUIET_MS, QUIET_MS + window_ms
    while end_ms - free_ms >= SHORTEST_MS:
        bag = bag or _round(faults, steps, end_ms - free_ms, rng, names)
        (fault, shortest_ms), arguments = pick = bag.pop()
        cost, wanted_ms = fault.cost(arguments), pick.wanted_ms(steps)
        if cost is Cost.MAJORITY:  # a quorum-breaking fault starts after all earlier faults end
            free_ms = max([free_ms, *(step.at_ms + step.for_ms for step in steps)])
        room_ms = spare_ms = end_ms - free_ms
        if room_ms < shortest_ms and steps:
            break
        if len(steps) < len(faults):  # leave time for the faults that are not in the plan yet
            room_ms -= sum(SETTLE_MS + each.kind.shortest_ms for each in bag)
            spare_ms -= sum(SETTLE_MS + each.wanted_ms(steps) for each in bag)
        elif room_ms < wanted_ms:  # a first cut that is too short would prove nothing
            continue
        shortest_ms = min(max(shortest_ms, min(wanted_ms, room_ms)), window_ms)
        for_ms = rng.randint(shortest_ms, max(shortest_ms, min(spare_ms, LONGEST_MS)))
        steps.append(Step(free_ms, for_ms, fault.name, arguments))
        free_ms += rng.randint(0, EVERY_MS) if cost is Cost.NOTHING else for_ms + SETTLE_MS
    return steps


def _leaving_a_majority(
    fault: type[Fault], rng: Random, names: tuple[str, ...]
) -> Mapping[str, Any]:
    """Choose random arguments for a fault that keep a quorum available, if that is possible."""
    while True:
        arguments = fault.draw(rng, names)
        if fault.costs is Cost.MAJORITY or fault.cost(arguments) is not Cost.MAJORITY:
            return arguments
