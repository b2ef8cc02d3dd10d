"""All parts of the benchmarks, by the names that the command line uses."""

from typing import Any

from benchmarks.size import (
    archive,
    churn,
    fleet,
    large_store,
    leases,
    overload,
    pairs,
    patient,
    watches,
)
from benchmarks.speed import (
    access,
    checker,
    crowded_key,
    distance,
    events,
    failover,
    growth,
    history,
    large_values,
    memory,
    mixed,
    outage,
    startup,
    synchronous,
    throughput,
)

_SPEED = {
    "throughput": throughput.PART,
    "contention": throughput.CONTENTION,
    "crowded-key": crowded_key.PART,
    "sync": synchronous.PART,
    "large-values": large_values.PART,
    "distance": distance.PART,
    "events": events.PART,
    "access": access.PART,
    "growth": growth.PART,
    "history": history.PART,
    "failover": failover.PART,
    "startup": startup.PART,
    "outage": outage.PART,
    "memory": memory.PART,
    "mixed": mixed.PART,
    "checker": checker.PART,
}
_SIZE = {
    "watches": watches.PART,
    "fleet": fleet.PART,
    "leases": leases.PART,
    "busy": leases.BUSY,
    "overload": overload.PART,
    "patient": patient.PART,
    "pairs": pairs.PART,
    "large-store": large_store.PART,
    "churn": churn.PART,
    "archive": archive.PART,
    "archive-restore": archive.RESTORE,
}
PARTS = _SPEED | _SIZE
"""The parts that run in rounds."""
TESTS = {
    "large-delete": "tests/compat/test_large_delete.py",
    "undo": "tests/client/_async/test_undo_at_scale.py",
    "kubernetes": "tests/compat/test_kubernetes_scale.py",
}
"""The parts that are long tests, which print their own figures."""
WORK = "work"
GROUPS = {"speed": [*_SPEED], "size": [*_SIZE, *TESTS]}
PUBLISHED: dict[str, dict[str, Any]] = {
    "sync": {},
    "throughput": {
        "case": [
            "256 callers",
            "clientv3, 1 caller",
            "put by clientv3, 64 con",
            "read by clientv3, 64 con",
        ],
        "size": {"seconds": 0.7},
    },
    "large-values": {},
    "failover": {},
    "distance": {
        "case": ["50 ms: put, 16", "50 ms: linearizable read,"],
        "size": {"seconds": 0.8},
        "rounds": 3,
    },
    "archive": {"size": {"seconds": 20.0, "pairs": 6, "pair_seconds": 1.5}},
    "archive-restore": {"case": ["100,000 keys"]},
}
"""The parts that have a table in README.md, with the options that `--published` gives them."""
NAMES = (*GROUPS, *PARTS, *TESTS, WORK)
