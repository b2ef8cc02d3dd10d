"""Runs production-size loads on three nodes of kvraft and of etcd, and prints both stores' figures.

The exit status is 1 if kvraft has an unprovoked election, loses a lease or misses an event.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from typing import NamedTuple

from benchmarks.at_scale import leases, overload, watches
from benchmarks.at_scale.figures import Figure, faults, faults_in, show
from benchmarks.at_scale.stores import LOAD_SOURCES, OWN, Starter, installed, running
from benchmarks.go_load import build, has_go
from benchmarks.releases import ROOT
from benchmarks.sizes import positive
from kvraft.cli.admin.local_cluster import ClusterError


class Load(NamedTuple):
    """A part that measures each store with the same function."""

    measure: Callable[..., list[Figure]]
    options: tuple[str, ...]
    """The command-line options that `measure` takes as keyword arguments."""


LOADS = {
    "watches": Load(watches.run, ("count",)),
    "leases": Load(leases.through_kills, ("count", "seconds")),
    "busy": Load(leases.on_busy_machine, ("count", "seconds")),
    "overload": Load(overload.run, ("seconds",)),
}
_PYTEST = ("pytest", "-s", "-m", "long")
PROGRAMS = {
    "large-delete": (*_PYTEST, "tests/compat/test_large_delete.py"),
    "large-store": ("benchmarks.large_store",),
    "kubernetes": (*_PYTEST, "tests/compat/test_kubernetes_scale.py"),
    "churn": ("benchmarks.churn",),
}
"""The parts that are programs of their own, as arguments of `python -m`."""
PARTS = (*LOADS, *PROGRAMS)


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.at_scale", description=__doc__)
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; default: all"
    )
    parser.add_argument("--count", type=positive, metavar="N", help="number of watches or leases")
    parser.add_argument("--seconds", type=positive, metavar="N", help="duration of the load")
    parser.add_argument("--without-etcd", action="store_true", help="measure only kvraft")
    options = parser.parse_args(arguments)
    options.parts = options.parts or list(PARTS)
    given = {"count": options.count, "seconds": options.seconds}
    options.sizes = {name: size for name, size in given.items() if size}
    for part in options.parts:
        if part not in PARTS:
            parser.error(f"unknown part {part!r}; choose from {', '.join(PARTS)}")
        for name in options.sizes:
            if part not in LOADS or name not in LOADS[part].options:
                parser.error(f"the part {part} has no option --{name}")
        if part not in LOADS and options.without_etcd:
            parser.error(f"the part {part} has no option --without-etcd")
        if part in LOADS and not has_go():
            parser.error(f"the part {part} needs Go on the PATH")
    options.stores = installed()
    if options.without_etcd:
        options.stores = {OWN: options.stores[OWN]}
    elif len(options.stores) == 1 and not LOADS.keys().isdisjoint(options.parts):
        parser.error("etcd is not on the PATH; install it, or pass --without-etcd")
    return options


def _compare(name: str, stores: Mapping[str, Starter], sizes: Mapping[str, int]) -> list[str]:
    """Run a load on each store, print the figures, and return kvraft's faults."""
    load, failures = LOADS[name], []

    def measure(store_name: str) -> list[Figure]:
        try:
            with running(stores[store_name]) as store:
                figures = load.measure(store, **sizes)
                return [*figures, faults("unprovoked elections", store.unprovoked_elections())]
        except ClusterError as error:
            print(f"{name} has no figures for {store_name}: {error}", file=sys.stderr)
            if store_name == OWN:
                failures.append(str(error))
            return []

    build(LOAD_SOURCES)
    results = {store_name: figures for store_name in stores if (figures := measure(store_name))}
    show(name, results)
    return failures + faults_in(results)


def _run(name: str, options: argparse.Namespace) -> list[str]:
    """Run a part, and return the reasons for which it has failed."""
    if name in PROGRAMS:
        command = [sys.executable, "-m", *PROGRAMS[name]]
        status = subprocess.run(command, cwd=ROOT, check=False).returncode
        return [f"exit status {status}"] if status else []
    return _compare(name, options.stores, options.sizes)


def main(arguments: list[str] | None = None) -> int:
    """Run the parts named on the command line, or all parts if none is named."""
    options = _parse(arguments)
    # Allow bytecode caching, or every node start would include compiling the server.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    failures = [f"{name}: {why}" for name in options.parts for why in _run(name, options)]
    for failure in failures:
        print(f"FAILED {failure}", file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
