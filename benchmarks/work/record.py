"""Starts the counting processes, and compares their counts with the committed record."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from benchmarks.loads.programs import environment
from benchmarks.part import READY_S
from benchmarks.tables import markdown
from benchmarks.work import client
from kvraft_chaos.machine import free_ports
from tests.harness.cluster import Cluster

RECORD = Path(__file__).with_name("record.json")
PYTHON = sys.implementation.cache_tag
"""The key of this interpreter's record. Each minor version of Python has its own bytecodes."""
TOLERANCE_PERCENT = 5
REWRITE = "run `python -m benchmarks work --write`"
WITH_LIBRARIES = "client with libraries"
"""This count has no record, because it depends on grpcio's version and on its polling timers."""


def count(operations: Sequence[str], release: str | None, functions: int = 0) -> dict[str, int]:
    """Return the bytecodes per operation, and print the leader's and client's top `functions`."""
    in_nodes = _counted("benchmarks.work", json.dumps(free_ports(6)), operations, release)
    in_client = _in_client([name for name in operations if name in client.OPERATIONS], release)
    counts = {}
    for name in operations:
        leader, *_ = nodes = [Counter(each) for each in in_nodes[name]]
        assert all(nodes), "this interpreter did not trace bytecodes"
        counts[f"{name}, leader"] = round(leader.total())
        counts[f"{name}, all nodes"] = round(sum(node.total() for node in nodes))
        caller = Counter(in_client.get(name))
        if name in in_client:
            own = [caller[each] for each in caller if each.startswith("kvraft_client.")]
            assert own, "the client was not traced"
            counts[f"{name}, client"] = sum(own)
            counts[f"{name}, {WITH_LIBRARIES}"] = caller.total()
        for role, found in ("leader", leader), ("client", caller):
            for function, bytecodes in found.most_common(functions):
                print(f"{name:16}{role}{bytecodes:7,.0f}  {function}")
    return counts


def _in_client(operations: Sequence[str], release: str | None) -> dict[str, Any]:
    if not operations:
        return {}
    with Cluster(size=1, release=release, fork=False, limit_s=READY_S) as cluster:
        return _counted(client.__name__, cluster.start().endpoints, operations, release)


def _counted(module: str, where: str, names: Sequence[str], release: str | None) -> dict[str, Any]:
    command = [sys.executable, "-m", module, where, *names]
    output = subprocess.check_output(command, env=environment(release) | {"PYTHONHASHSEED": "0"})
    return dict(zip(names, map(json.loads, output.splitlines()), strict=True))


def reproducible(counts: dict[str, int]) -> dict[str, int]:
    return {name: counts[name] for name in counts if not name.endswith(WITH_LIBRARIES)}


def failures(counts: dict[str, int], recorded: dict[str, int]) -> Iterator[str]:
    for name, found in counts.items():
        if name not in recorded:
            yield f"{name}: there is no record for {PYTHON}; {REWRITE} on unchanged code"
        elif 100 * found > (100 + TOLERANCE_PERCENT) * recorded[name]:
            yield (
                f"{name}: {found:,} bytecodes exceed the recorded {recorded[name]:,} by more than "
                f"{TOLERANCE_PERCENT} %; find the cause with `--functions 30`, or {REWRITE} and "
                "give the reason in the commit"
            )


def run(operations: list[str], releases: list[str], *, write: bool, functions: int) -> list[str]:
    """Print the counts beside the record and those of the releases, and return the failures."""
    records = json.loads(RECORD.read_text()) if RECORD.exists() else {}
    counts, recorded = count(operations, None, functions), records.get(PYTHON, {})
    released = [count(operations, release) for release in releases]
    rows = []
    for name, found in counts.items():
        before = recorded.get(name)
        change = [f"{before:,}", f"{100 * (found / before - 1):+.1f} %"] if before else ["-", "-"]
        rows.append([name, f"{found:,}", *change, *(f"{each[name]:,}" for each in released)])
    print(markdown(["operation", "bytecodes", "record", "change", *releases], rows), flush=True)
    counts = reproducible(counts)
    if write:
        RECORD.write_text(json.dumps(records | {PYTHON: counts}, indent=2) + "\n")
        return []
    if any(100 * counts[it] < (100 - TOLERANCE_PERCENT) * recorded.get(it, 0) for it in counts):
        print(f"\nA count is well below its record; {REWRITE} to protect the gain.")
    return list(failures(counts, recorded))
