"""Runs the same benchmark cases on several stores in interleaved rounds, and computes ratios."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from benchmarks import one_loop
from benchmarks.client_processes import client_processes
from benchmarks.contenders import OWN, PROCESSES, Contender, Store
from benchmarks.peers.servers import Servers
from benchmarks.process import Meter
from benchmarks.report import Row, Step, medians, spread
from benchmarks.sizes import Sizes
from kvraft.cli.testing.closed_loop import Measured, closed_loop

SHARES = {"p50_ms": 0.5, "p95_ms": 0.95, "p99_ms": 0.99}


@dataclass(frozen=True, slots=True)
class Heat:
    """A workload with a number of callers, and kvraft's throughput goals for it."""

    workload: str
    callers: int
    times: tuple[tuple[str, float], ...] = ()
    """Goals, as pairs of another store's kind and the minimum ratio of kvraft's rate to its
    rate.
    """

    @property
    def name(self) -> str:
        return f"{self.workload}, {self.callers} caller{'s' if self.callers > 1 else ''}"


Figures = dict[str, float]
"""One store's results for one case and round: rate, latencies, and CPU time per operation."""


@dataclass(slots=True)
class Contest:
    """The benchmark cases of a comparison, and their results."""

    heats: Sequence[Heat]
    names: dict[str, str] = field(default_factory=dict)
    """The name and version of each kind of store."""
    figures: dict[tuple[str, Heat], list[Figures]] = field(
        default_factory=lambda: defaultdict(list)
    )
    """The results of each round, by kind of store and benchmark case."""

    def run(self, contenders: Sequence[Contender], sizes: Sizes, step: Step) -> None:
        """Measure every store in every round."""
        for _ in range(sizes.rounds):
            for each in contenders:
                with each.servers() as servers:
                    one_loop.run(self._round(each, servers, sizes, step))

    async def _round(
        self, contender: Contender, servers: Servers, sizes: Sizes, step: Step
    ) -> None:
        async with contender.client(servers) as store:
            self.names[contender.kind] = store.name
            for heat in self.heats:
                if heat.workload in contender.does:
                    figures = await _heat(heat, contender.kind, store, servers, sizes)
                    self.figures[contender.kind, heat].append(figures)
                step()

    def rows(self, note: str = "") -> list[Row]:
        """Return each store's rate for each case, and the ratios for which kvraft has a goal."""
        rows: list[Row] = []
        for heat in self.heats:
            kinds = [kind for kind in self.names if (kind, heat) in self.figures]
            rows += [
                self._rate(kind, heat, "" if rows or n else note) for n, kind in enumerate(kinds)
            ]
            rows += [self._ratio(kind, heat, x) for kind, x in heat.times if kind in kinds]
        return rows

    def _rate(self, kind: str, heat: Heat, note: str) -> Row:
        figures = self.figures[kind, heat]
        own = kind == OWN
        return Row(
            heat.name if own else f"{self.names[kind]}: {heat.name}",
            "1/s",
            spread([each["rate"] for each in figures]),
            note=note,
            workload=heat.name,
            store=self.names[kind],
            details=medians(figures),
        )

    def _ratio(self, kind: str, heat: Heat, least: float) -> Row:
        ours, theirs = self.figures[OWN, heat], self.figures[kind, heat]
        pairs = zip(ours, theirs, strict=True)
        return Row(
            f"{heat.name} / {self.names[kind]}",
            "times",
            spread([own["rate"] / peer["rate"] for own, peer in pairs]),
            least={"median": least},
            workload=heat.name,
            servers_us=(medians(ours)["servers_us"], medians(theirs)["servers_us"]),
        )


async def _heat(heat: Heat, kind: str, store: Store, servers: Servers, sizes: Sizes) -> Figures:
    what = f"{store.name}, {heat.name}"
    if heat.workload == PROCESSES:
        with client_processes(kind, servers, heat.callers) as clients:
            meter = Meter(servers.pids, store.leader, clients.pids)
            return await _figures(what, clients.closed_loop, meter, sizes)
    await store.prepare(range(heat.callers))
    loop = partial(closed_loop, store.operations[heat.workload], heat.callers)
    return await _figures(what, loop, Meter(servers.pids, store.leader), sizes)


async def _figures(
    what: str, loop: Callable[..., Awaitable[Measured]], meter: Meter, sizes: Sizes
) -> Figures:
    # If no operation finished, the machine probably stalled, so measure again for longer.
    for seconds in (sizes.heat_s, 10 * sizes.heat_s):
        measured = await loop(seconds, warm_s=sizes.heat_warm_s, at_edge=meter.mark)
        if measured.took_ms:
            break
    else:
        raise RuntimeError(f"{what}: nothing was done; {measured.first_error}")
    times = {name: measured.quantile_ms(share) or 0.0 for name, share in SHARES.items()}
    return {
        "rate": measured.rate,
        **times,
        **meter.of_each(len(measured.took_ms)),
        "unknown": float(measured.unknown),
        "failed": float(measured.failed),
    }
