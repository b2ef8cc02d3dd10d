"""Starts the counting process, and compares its counts with the committed record."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.loads.programs import environment
from benchmarks.tables import markdown
from kvraft_chaos.machine import free_ports

RECORD = Path(__file__).with_name("record.json")
PYTHON = sys.implementation.cache_tag
"""The key of this interpreter's record. Each minor version of Python has its own bytecodes."""
TOLERANCE_PERCENT = 5
REWRITE = "run `python -m benchmarks work --write`"


def count(operations: Sequence[str], release: str | None, functions: int = 0) -> dict[str, int]:
    """Return the bytecodes per operation, and print the leader's costliest `functions`."""
    command = [sys.executable, "-m", "benchmarks.work", json.dumps(free_ports(6)), *operations]
    output = subprocess.check_output(command, env=environment(release) | {"PYTHONHASHSEED": "0"})
    counts = {}
    for name, line in zip(operations, output.splitlines(), strict=True):
        leader, *_ = nodes = [Counter(each) for each in json.loads(line)]
        assert all(nodes), "this interpreter did not trace bytecodes"
        counts[f"{name}, leader"] = round(leader.total())
        counts[f"{name}, all nodes"] = round(sum(node.total() for node in nodes))
        for function, bytecodes in leader.most_common(functions):
            print(f"{name:16}{bytecodes:7,.0f}  {function}")
    return counts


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
    if write:
        RECORD.write_text(json.dumps(records | {PYTHON: counts}, indent=2) + "\n")
        return []
    if any(100 * counts[it] < (100 - TOLERANCE_PERCENT) * recorded.get(it, 0) for it in counts):
        print(f"\nA count is well below its record; {REWRITE} to protect the gain.")
    return list(failures(counts, recorded))
