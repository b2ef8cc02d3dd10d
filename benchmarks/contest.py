"""Runs the same benchmark cases on several stores in interleaved rounds, and computes ratios."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from benchmarks import one_loop
from benchmarks.client_processes import ClientProcesses, client_processes
from benchmarks.contenders import BESIDE_RANGES, ETCD_RANGE, GO, OWN, PROCESSES, Contender, Store
from benchmarks.go_load import go_client
from benchmarks.peers.servers import Servers
from benchmarks.process import Meter
from benchmarks.report import Row, Step, medians, spread
from benchmarks.sizes import Sizes
from kvraft.cli.testing.closed_loop import Measured, closed_loop

SHARES = {"p50_ms": 0.5, "p95_ms": 0.95, "p99_ms": 0.99, "longest_ms": 1.0}


@dataclass(frozen=True, slots=True)
class BenchmarkCase:
    """A workload with a number of callers, and kvraft's throughput goals for it."""

    workload: str
    callers: int
    times: tuple[tuple[str, float], ...] = ()
    """Goals, as pairs of another store's kind and the minimum ratio of kvraft's rate to its
    rate.
    """
    aims: tuple[tuple[str, float], ...] = ()
    """Ratios that tuning aims for, in the same form. They are shown, but not required."""
    longest_ms: float | None = None
    """Goal for the latency of kvraft's slowest operation in a round."""
    stretch: int = 1
    """Factor for the warm-up and measuring times, for operations that take about a second."""

    @property
    def name(self) -> str:
        return f"{self.workload}, {self.callers} caller{'s' if self.callers > 1 else ''}"


Figures = dict[str, float]
"""One store's results for one case and round: rate, latencies, and CPU time per operation."""


@dataclass(slots=True)
class Contest:
    """The benchmark cases of a comparison, and their results."""

    cases: Sequence[BenchmarkCase]
    names: dict[str, str] = field(default_factory=dict)
    """The name and version of each kind of store."""
    figures: dict[tuple[str, BenchmarkCase], list[Figures]] = field(
        default_factory=lambda: defaultdict(list)
    )
    """The results of each round, by kind of store and benchmark case."""

    def run(self, contenders: Sequence[Contender], sizes: Sizes, step: Step) -> None:
        """Measure every store in every round, reversing their order after each round."""
        for number in range(sizes.rounds):
            for each in reversed(contenders) if number % 2 else contenders:
                with each.servers() as servers:
                    one_loop.run(self._round(each, servers, sizes, step))

    async def _round(
        self, contender: Contender, servers: Servers, sizes: Sizes, step: Step
    ) -> None:
        async with contender.client(servers) as store:
            self.names[contender.kind] = store.name
            for case in self.cases:
                if case.workload in contender.does:
                    figures = await _run_case(case, contender.kind, store, servers, sizes)
                    self.figures[contender.kind, case].append(figures)
                step()

    def rows(self, note: str = "") -> list[Row]:
        """Return each store's rate for each case, and the ratios for which kvraft has a goal."""
        rows: list[Row] = []
        for case in self.cases:
            kinds = [kind for kind in self.names if (kind, case) in self.figures]
            rows += [
                self._rate(kind, case, "" if rows or n else note) for n, kind in enumerate(kinds)
            ]
            rows += [self._ratio(kind, case, x) for kind, x in case.times if kind in kinds]
            if case.longest_ms is not None:
                rows += [self._longest(kind, case, case.longest_ms) for kind in kinds]
        return rows

    def _longest(self, kind: str, case: BenchmarkCase, goal_ms: float) -> Row:
        name = f"longest of {case.name}"
        found = spread([each["longest_ms"] for each in self.figures[kind, case]])
        if kind == OWN:
            return Row(name, "ms", found, {"high": goal_ms})
        return Row(f"{self.names[kind]}: {name}", "ms", found)

    def _rate(self, kind: str, case: BenchmarkCase, note: str) -> Row:
        figures = self.figures[kind, case]
        own = kind == OWN
        return Row(
            case.name if own else f"{self.names[kind]}: {case.name}",
            "1/s",
            spread([each["rate"] for each in figures]),
            note=note,
            workload=case.name,
            store=self.names[kind],
            details=medians(figures),
        )

    def _ratio(self, kind: str, case: BenchmarkCase, least: float) -> Row:
        ours, theirs = self.figures[OWN, case], self.figures[kind, case]
        pairs = zip(ours, theirs, strict=True)
        return Row(
            f"{case.name} / {self.names[kind]}",
            "times",
            spread([own["rate"] / peer["rate"] for own, peer in pairs]),
            least={"median": least},
            aim=dict(case.aims).get(kind),
            workload=case.name,
            servers_us=(medians(ours)["servers_us"], medians(theirs)["servers_us"]),
        )


async def _run_case(
    case: BenchmarkCase, kind: str, store: Store, servers: Servers, sizes: Sizes
) -> Figures:
    what = f"{store.name}, {case.name}"
    endpoint, stretch = servers.endpoints[store.leader], case.stretch
    sizes = replace(sizes, case_s=sizes.case_s * stretch, case_warm_s=sizes.case_warm_s * stretch)
    if case.workload == BESIDE_RANGES:
        with (
            go_client(kind, ETCD_RANGE, case.callers, endpoint) as ranges,
            go_client(kind, case.workload, 1, endpoint) as other,
        ):
            meter = Meter(servers.pids, store.leader, other.pids)
            return await figures_of(what, partial(_beside, ranges, other), meter, sizes)
    if case.workload in GO:
        processes = go_client(kind, case.workload, case.callers, endpoint)
    elif case.workload == PROCESSES:
        processes = client_processes(kind, servers, case.callers)
    else:
        await store.prepare(range(case.callers))
        loop = partial(closed_loop, store.operations[case.workload], case.callers)
        return await figures_of(what, loop, Meter(servers.pids, store.leader), sizes)
    with processes as clients:
        meter = Meter(servers.pids, store.leader, clients.pids)
        return await figures_of(what, clients.closed_loop, meter, sizes)


async def _beside(
    load: ClientProcesses,
    measured: ClientProcesses,
    seconds: float,
    *,
    warm_s: float,
    at_edge: Callable[[], object],
) -> Measured:
    """Run two client processes at the same time, and return the results of the second."""
    _, results = await asyncio.gather(
        load.closed_loop(seconds, warm_s=warm_s, at_edge=lambda: None),
        measured.closed_loop(seconds, warm_s=warm_s, at_edge=at_edge),
    )
    return results


async def figures_of(
    what: str, loop: Callable[..., Awaitable[Measured]], meter: Meter, sizes: Sizes
) -> Figures:
    """Run a load once, and return its rate, latencies and CPU time per operation."""
    # If no operation finished, the machine probably stalled, so measure again for longer.
    for seconds in (sizes.case_s, 10 * sizes.case_s):
        measured = await loop(seconds, warm_s=sizes.case_warm_s, at_edge=meter.mark)
        if measured.took_ms:
            break
    else:
        raise RuntimeError(f"{what}: no operation finished; first error: {measured.first_error}")
    times = {name: measured.quantile_ms(share) or 0.0 for name, share in SHARES.items()}
    return {
        "rate": measured.rate,
        **times,
        **meter.of_each(len(measured.took_ms)),
        "unknown": float(measured.unknown),
        "failed": float(measured.failed),
    }
