"""Measures the delay from the start of a put until the watches of its key have the event."""

from collections.abc import Iterator

from benchmarks.loads import at_scale
from benchmarks.loads.at_scale import NODES, Load
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU

PUTS_PER_S = 20
EVENTS_S = 60.0
"""An event that has not arrived this long after the last put counts as missed."""
P99 = "p99 ms"
CASES = {
    f"{watches:,} watches of {clients} client{'s' * (clients > 1)} at {node}": (
        watches,
        clients,
        node == "the leader",
    )
    for node in ("the leader", "a follower")
    for watches, clients in ((10, 1), (100, 1), (1_000, 1), (10, 10), (100, 100), (1_000, 100))
}
"""Each client has one connection, and one stream for all of its watches."""


def _delays(load: Load, trial: Trial) -> Iterator[Figure]:
    missed, seconds = 0, trial.sizes["seconds"]
    for name in trial.cases:
        watches, clients, is_at_leader = CASES[name]
        leader, before = load.leader(), load.processor_s()
        watched = leader if is_at_leader else next(node for node in NODES if node != leader)
        watching = {"nodes": [watched], "count": watches, "clients": clients, "timeout": EVENTS_S}
        events = load.ask(
            "measure_delay", node=leader, rate=PUTS_PER_S, seconds=seconds, **watching
        )
        spent_us = sum(load.processor_s_since(before)) * 1e6 / max(events["count"], 1)
        yield Figure(f"{name}, median ms", events["p50_ms"], {P99: events["p99_ms"], CPU: spent_us})
        missed += events["missed"]
    yield Figure("missed events", missed, is_fault=True)


PART = Part(lambda trial: at_scale.run(_delays, trial), {"seconds": (3.0, 0.2)}, CASES, (P99, CPU))
