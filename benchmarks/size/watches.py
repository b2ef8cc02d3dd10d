"""Measures the cost of many watches through clientv3, and the delay of events in Python."""

import time
from collections.abc import Iterator
from statistics import quantiles

from benchmarks import one_loop
from benchmarks.loads import at_scale
from benchmarks.loads.at_scale import NODES, Load
from benchmarks.loads.watchers import observe
from benchmarks.part import Figure, Part, Trial

CLIENTS = 100
CALLERS = 64
KEYS_PER_REVISION = 5
"""While the node is down, every watch misses one event. 100,000 watches miss 20,000 revisions."""
EVENTS_S = 120.0
"""An event that has not arrived after this time counts as missed."""
DELAYS = {
    f"{watchers:,} Python watchers, {rate:,} puts a second": (watchers, rate)
    for watchers, rate in ((1_000, 50), (20, 1_000))
}


def _measure(trial: Trial) -> Iterator[Figure]:
    for name in trial.cases:
        if name not in DELAYS:
            yield from at_scale.run(_through_restart, trial)
        elif not trial.store.etcd:
            yield from _delay(name, trial)


def _delay(name: str, trial: Trial) -> Iterator[Figure]:
    watchers, rate = DELAYS[name]
    watchers = min(watchers, trial.sizes["count"])
    with trial.store.cluster() as cluster:
        events = one_loop.run(observe(cluster.start(), watchers, rate, trial.sizes["seconds"]))
    percentiles = quantiles(events.lag_ms, n=100, method="inclusive")
    yield Figure(f"{name}: median delay, ms", percentiles[49])
    yield Figure(f"{name}: p99 delay, ms", percentiles[98])
    yield Figure(f"{name}: watchers with wrong events", events.wrong_watchers(), is_fault=True)


def _through_restart(load: Load, trial: Trial) -> list[Figure]:
    """Watch keys, prefixes and ranges on one follower, which is then killed and restarted.

    The two followers apply the same log entries. Comparing their processor time therefore shows
    what the watches add to a put, even on a busy machine.
    """
    count = trial.sizes["count"]
    leader = load.leader()
    watched, other = (node for node in NODES if node != leader)

    resident, before = load.resident_bytes(watched), load.processor_s()
    load.ask("open_watches", node=watched, count=count, clients=CLIENTS)
    opening = load.processor_s_since(before)[watched]
    resident = load.resident_bytes(watched) - resident

    before = load.processor_s()
    load.ask("put_unwatched", node=leader, count=count // 2, callers=CALLERS)
    putting = load.processor_s_since(before)
    without = sum(putting) - putting[watched] + putting[other]

    # This first event also sets the revision from which each watch will resume.
    load.ask("put_watched", node=leader, batch=100)
    load.ask("await_events", timeout=EVENTS_S)
    load.cluster[watched].kill()
    behind = load.ask("put_watched", node=leader, batch=KEYS_PER_REVISION)["revisions"]
    began = time.monotonic()
    load.cluster[watched].start()
    missed = load.ask("await_events", timeout=EVENTS_S)["missed"]
    catch_up_s, restarting = time.monotonic() - began, load.processor_s()[watched]
    return [
        Figure("watches", count),
        Figure("opening a watch, µs of its node", opening / count * 1e6),
        Figure("memory per watch, bytes", resident / count),
        Figure("unrelated put, µs of all nodes", sum(putting) / (count // 2) * 1e6),
        Figure("the same, as a multiple of no watches", sum(putting) / without),
        Figure("the same, on the watches' node alone", putting[watched] / putting[other]),
        Figure(f"restart and catch-up from {behind:,} revisions, s", catch_up_s),
        Figure("restart and catch-up, processor s of the node", restarting),
        Figure("missed events", missed, is_fault=True),
    ]


SIZES = {"count": (100_000, 200), "seconds": (20.0, 0.2)}
PART = Part(_measure, SIZES, ("clientv3", *DELAYS), rounds=1)
