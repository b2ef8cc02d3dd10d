"""Validates the options of `kvraft chaos run`, and turns them into a fault plan."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random, SystemRandom

from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.fault import Fault
from kvraft_chaos.nemesis.plan import (
    DEFAULT_FAULTS,
    FAULTS,
    LONGEST_RUN_MS,
    PARTITIONS,
    SIZES,
    Plan,
    PlanError,
    read_plan,
    unsupported,
)
from kvraft_chaos.nemesis.random_plans import PARTITION, PARTITION_SENTENCE, make_plan
from kvraft_chaos.workloads.catalogue import WORKLOADS

DEFAULT_WORKLOAD = "register"
DEFAULT_SECONDS = 20.0
PARTITION_SECONDS = 23.0
"""Default duration with `--faults partition`, which fits a long cut and two short ones."""
DEFAULT_COUNT = 4
"""Number of fault kinds that a run picks if `--faults` is not given. It is small, so that each
fault can last a few seconds. With `--storm`, all default faults are used.
"""
DEFAULT_NODES = 3
SEED_MAX = 1 << 31
"""Upper bound of automatically chosen seeds, which keeps them short enough to type."""


@dataclass(frozen=True, slots=True)
class Request:
    """The options of `kvraft chaos run`. None means that an option was not given."""

    workload: str | None = None
    faults: Sequence[str] | None = None
    seconds: float | None = None
    seed: int | None = None
    plan: Path | None = None
    negative: str | None = None
    nodes: int = DEFAULT_NODES
    storm: bool = False
    http: bool = False
    names: tuple[str, ...] | None = None
    """The node names of an external cluster, or None for a local cluster."""
    possible: Mapping[str, type[Fault]] = field(default_factory=lambda: FAULTS)

    def build_plan(self) -> Plan:
        """Return the fault plan that the options ask for, either generated or read from a file.

        Raises RunError if an option is invalid.
        """
        plan = self._plan()
        if plan.http and self.names is not None:
            raise RunError("--http cannot be combined with --endpoints")
        return plan

    def _plan(self) -> Plan:
        names = self.names or tuple(f"n{number + 1}" for number in range(self.nodes))
        try:
            if self.nodes not in SIZES:
                raise RunError(f"--nodes: 3 or 5, got {self.nodes}")
            if self.plan is not None:
                given = (self.workload, self.faults, self.seconds, self.seed, self.negative)
                if self.storm or self.http or any(each is not None for each in given):
                    raise RunError(
                        "--plan excludes options for workload, faults, duration and seed"
                    )
                return self._checked(known(read_plan(self.plan, names)))
            if self.negative is not None:
                return self._checked(self._negative(self.negative, names))
            return self._drawn(names)
        except PlanError as error:
            raise RunError(str(error)) from error

    def _drawn(self, names: tuple[str, ...]) -> Plan:
        seed, faults = self._seed(), self.faults
        if faults is None:
            missing = unsupported(DEFAULT_FAULTS)
            mix = [each for each in DEFAULT_FAULTS if each in self.possible and each not in missing]
            faults = mix if self.storm else Random(seed).sample(mix, min(DEFAULT_COUNT, len(mix)))
        self._check_possible(faults)
        duration_ms = self._duration_ms()
        plan = make_plan(
            DEFAULT_WORKLOAD if self.workload is None else self.workload,
            faults,
            duration_ms,
            seed,
            nodes=names,
            storm=self.storm,
            catalogue=self.possible,
        )
        return known(replace(plan, http=self.http))

    def _checked(self, plan: Plan) -> Plan:
        """Return the plan, or raise RunError if the cluster does not support one of its faults."""
        self._check_possible([step.fault for step in plan.steps])
        for number, step in enumerate(plan.steps):
            for name, argument in self.possible[step.fault].takes.items():
                problem = argument.problem(step.arguments[name], plan.nodes)
                if problem is not None:
                    raise RunError(f"step {number}, {step.fault}: {name}: {problem} here")
        return plan

    def _check_possible(self, faults: Iterable[str]) -> None:
        for fault in faults:
            needed = PARTITIONS if fault == PARTITION else (fault,)
            if any(each in FAULTS and each not in self.possible for each in needed):
                there = ", ".join(self.possible)
                raise RunError(f"{fault} is not possible with these --on commands: use {there}")

    def _negative(self, name: str, names: tuple[str, ...]) -> Plan:
        """Return the fixed fault plan that exposes the deliberate bug with this name."""
        negative = NEGATIVES.get(name)
        if negative is None:
            raise RunError(f"unknown negative control {name!r}: one of {', '.join(NEGATIVES)}")
        if self.storm or self.faults is not None or self.seconds is not None:
            raise RunError("--negative has its own plan: omit --faults, --storm and --duration")
        if self.workload not in (None, negative.workload):
            raise RunError(f"--negative {name} is for --workload {negative.workload}")
        return Plan(
            negative.workload,
            self._seed(),
            negative.duration_ms,
            names,
            negative.steps,
            name,
            self.http,
        )

    def _duration_ms(self) -> int:
        is_partition = PARTITION in (self.faults or ()) and not self.storm
        default = PARTITION_SECONDS if is_partition else DEFAULT_SECONDS
        seconds = default if self.seconds is None else self.seconds
        if not math.isfinite(seconds) or round(seconds * 1_000) < 1:
            raise RunError(f"--duration: a positive number of seconds, got {seconds:g}")
        if seconds * 1_000 > LONGEST_RUN_MS:
            raise RunError(f"--duration: at most {LONGEST_RUN_MS // 1_000}, got {seconds:g}")
        return round(seconds * 1_000)

    def _seed(self) -> int:
        return SystemRandom().randrange(SEED_MAX) if self.seed is None else self.seed


def known(plan: Plan) -> Plan:
    """Return the plan, or raise RunError if its workload or negative control is unknown."""
    if plan.workload not in WORKLOADS:
        raise RunError(f"unknown workload {plan.workload!r}: one of {', '.join(WORKLOADS)}")
    if plan.negative is not None and plan.negative not in NEGATIVES:
        raise RunError(f"unknown negative control {plan.negative!r}: one of {', '.join(NEGATIVES)}")
    return plan


def catalogue() -> dict[str, list[dict[str, str | None]]]:
    """Return all workloads, faults and negative controls with their descriptions."""
    missing = unsupported(FAULTS)
    return {
        "workloads": [
            {"name": each.name, "sentence": each.sentence} for each in WORKLOADS.values()
        ],
        "faults": [
            *(
                {"name": each.name, "sentence": each.sentence, "lacks": missing.get(each.name)}
                for each in FAULTS.values()
            ),
            {"name": PARTITION, "sentence": PARTITION_SENTENCE, "lacks": None},
        ],
        "negatives": [
            {"name": each.name, "sentence": each.sentence, "workload": each.workload}
            for each in NEGATIVES.values()
        ],
    }
