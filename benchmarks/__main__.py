"""The benchmark runner. Its exit status is 1 if this code has a fault or fails a measurement."""

import json
import os
import subprocess
import sys
import tomllib
from argparse import Namespace
from contextlib import closing
from dataclasses import asdict
from typing import Any
from unittest import SkipTest

from benchmarks import machine, one_loop, rounds, summary, tables
from benchmarks.catalog import PARTS, TESTS, WORK
from benchmarks.options import (
    ETCD,
    PUBLISHED_ROUNDS,
    cases_of,
    options_of,
    parse,
    selection_of,
    sizes_of,
)
from benchmarks.part import OWN, Part, Store
from benchmarks.work import record
from tests.harness import tools
from tests.harness.paths import ROOT
from tests.harness.releases import RELEASES, commit_of

VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
"""The measured release. The metadata of an editable installation can name an older one."""


def _stores(part: Part, beside: list[str]) -> list[Store]:
    """Return this code, and those of the chosen stores on which the part can run."""
    stores = [OWN]
    for name in dict.fromkeys(beside or [ETCD]):
        if name == ETCD and part.runs_on_etcd:
            version = subprocess.check_output([tools.etcd(), "--version"], text=True).split()[2]
            stores.append(Store(f"etcd {version}", etcd=tools.etcd()))
        elif name in RELEASES and part.runs_on_releases and commit_of(name):
            stores.append(Store(f"kvraft {name}", release=name))
    return stores


def _measure(name: str, options: Namespace, saved: dict[str, Any]) -> list[str]:
    """Run a part in rounds, and print, save and publish its results. Return its failures."""
    part = PARTS[name]
    marker = tables.marker_of(name, machine.data_file_system()) if options.write else None
    count = options.rounds or (1 if options.quick else part.rounds)
    count = max(count, PUBLISHED_ROUNDS) if marker else count
    sizes = sizes_of(name, is_quick=options.quick) | options.size
    stores, where = _stores(part, options.beside), machine.describe()
    results = rounds.run(
        part, stores, rounds=count, cases=cases_of(name, options.case), sizes=sizes
    )

    caption = tables.caption(VERSION, count, selection_of(options), where)
    text = f"{tables.table(results, part.columns)}\n\n{caption}"
    print(text, flush=True)
    if options.quick:
        print("A --quick run only shows that the part works. Ignore its numbers.")
    for store, error in results.errors.items():
        print(f"The figures of {store} are incomplete: {error}")
    saved[name] = {"machine": where, "sizes": sizes, **asdict(results)}
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(saved, indent=1) + "\n")
    if marker and results.errors:
        return [*results.failures(), "the page was not updated, because a round is incomplete"]
    if marker:
        tables.publish(marker, text)
        summary.main()
    return results.failures()


def _run(name: str, options: Namespace, saved: dict[str, Any]) -> list[str]:
    """Run a part of any kind, and return its failures."""
    print(f"\n## {name}\n", flush=True)
    if name in TESTS:
        command = [sys.executable, "-m", "pytest", "-s", "-m", "long", TESTS[name]]
        status = subprocess.run(command, cwd=ROOT, check=False).returncode
        return [f"exit status {status}"] if status else []
    if name == WORK:
        releases = [each for each in options.beside if each in RELEASES]
        operations = cases_of(name, options.case)
        return record.run(operations, releases, write=options.write, functions=options.functions)
    return _measure(name, options_of(name, options), saved)


def _wrong_file_system(options: Namespace) -> str | None:
    """Return why the results cannot be published, before any time is spent on measuring them."""
    found = machine.data_file_system()
    for name in tables.published():
        has_table = tables.marker_of(name, found) and not options.published
        if name in options.parts and found != machine.JOURNALED and not has_table:
            return (
                f"cannot publish {name}: the stores would run on {found}; "
                f"set TMPDIR to a directory on {machine.JOURNALED}"
            )
    return None


def main(arguments: list[str] | None = None) -> int:
    options, saved, failures = parse(arguments), {}, []
    if options.write and (problem := _wrong_file_system(options)):
        print(problem, file=sys.stderr)
        return 2
    with closing(one_loop):
        for name in options.parts:
            try:
                failures += [f"{name}: {reason}" for reason in _run(name, options, saved)]
            except SkipTest as missing:
                failures.append(f"{name}: {missing}; `--beside none` measures only this code")
            except subprocess.CalledProcessError as error:
                failures.append(f"{name}: {error}")
    for failure in failures:
        print(f"FAILED {failure}", file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    # Allow bytecode caching, or every node start would include compiling the server.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.exit(main())
