"""Watches of keys, prefixes and ranges on one follower, which is then killed and restarted.

The two followers apply the same log entries. Comparing their processor time therefore shows what
the watches add to a put, even on a busy machine.
"""

import time

from benchmarks.at_scale.figures import Figure, faults
from benchmarks.at_scale.stores import Store
from benchmarks.clusters import NODES

WATCHES = 100_000
CLIENTS = 100
CALLERS = 64
KEYS_PER_REVISION = 5
"""While the node is down, every watch misses one event. 100,000 watches miss 20,000 revisions."""
PUT_COST = 1.2
CATCH_UP_S = 30.0
EVENTS_S = 120.0
"""An event that has not arrived after this time counts as missed."""


def run(store: Store, count: int = WATCHES) -> list[Figure]:
    """Measure `count` watches."""
    leader = store.leader()
    watched, other = (node for node in NODES if node != leader)

    resident, before = store.resident_bytes(watched), store.processor_s()
    store.ask("open_watches", node=watched, count=count, clients=CLIENTS)
    opening = store.processor_s_since(before)[watched]
    resident = store.resident_bytes(watched) - resident

    before = store.processor_s()
    store.ask("put_unwatched", node=leader, count=count // 2, callers=CALLERS)
    putting = store.processor_s_since(before)
    without = sum(putting) - putting[watched] + putting[other]

    # This first event also sets the revision from which each watch will resume.
    store.ask("put_watched", node=leader, batch=100)
    store.ask("await_events", timeout=EVENTS_S)
    store.cluster.kill(watched)
    behind = store.ask("put_watched", node=leader, batch=KEYS_PER_REVISION)["revisions"]
    began = time.monotonic()
    store.cluster.start(watched)
    missed = store.ask("await_events", timeout=EVENTS_S)["missed"]
    catch_up_s, restarting = time.monotonic() - began, store.processor_s()[watched]
    return [
        Figure("watches", count),
        Figure("opening a watch, µs of its node", opening / count * 1e6),
        Figure("memory per watch, bytes", resident / count),
        Figure("unrelated put, µs of all nodes", sum(putting) / (count // 2) * 1e6),
        Figure("the same, as a multiple of no watches", sum(putting) / without, most=PUT_COST),
        Figure("the same, on the watches' node alone", putting[watched] / putting[other]),
        Figure(f"restart and catch-up from {behind:,} revisions, s", catch_up_s, most=CATCH_UP_S),
        Figure("restart and catch-up, processor s of the node", restarting),
        faults("missed events", missed),
    ]
