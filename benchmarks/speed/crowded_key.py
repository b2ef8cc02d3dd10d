"""Measures `modify` when more callers of one client want a key than fit into their timeout."""

import json
import sys
from collections.abc import Iterator
from math import inf

from benchmarks.loads import shared_client
from benchmarks.loads.programs import started
from benchmarks.part import Figure, Part, Trial

CASES = {
    f"`{client}`, {factor} times too many callers": (client, factor)
    for client in ("Client", "AsyncClient")
    for factor in (3, 10)
}


def _measure(trial: Trial) -> Iterator[Figure]:
    work_s, timeout_s, seconds = (trial.sizes[it] for it in ("work_s", "timeout_s", "seconds"))
    command = [sys.executable, "-m", shared_client.__name__]
    with (
        trial.store.cluster() as cluster,
        started(cluster, [*command, cluster.start().leader().endpoint]) as program,
    ):
        for name in trial.cases:
            client, factor = CASES[name]
            callers, rates = round(factor * timeout_s / work_s), []
            for has_lock in False, True:
                load = shared_client.Load(client, has_lock, callers, work_s, timeout_s, seconds)
                program.send(json.dumps(load))
                rates.append(program.receive() / seconds)
            plain, locked = rates
            yield Figure(f"{name}: commits per second", plain)
            yield Figure(f"{name}: commits per second with `lock=`", locked)
            yield Figure(f"{name}: ratio to `lock=`", plain / locked if locked else inf)


SIZES = {"work_s": (0.1, 0.1), "timeout_s": (1.0, 0.5), "seconds": (5.0, 1.0)}
PART = Part(_measure, SIZES, CASES, rounds=1, runs_on_etcd=False)
