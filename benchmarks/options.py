"""Parses the command line, and rejects options that would have no effect."""

import argparse
import math
import shlex
import textwrap
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

from benchmarks.catalog import GROUPS, NAMES, PARTS, PUBLISHED, TESTS, WORK
from benchmarks.work.operations import OPERATIONS
from tests.harness.releases import SUPPORTED

ETCD, NONE = "etcd", "none"
PUBLISHED_ROUNDS = 3
"""The fewest rounds that give a median and a range."""


def parse(arguments: list[str] | None) -> Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description="Runs benchmarks, and prints their results as Markdown tables.",
        epilog="\n".join(_listing()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, repeated = parser.add_argument, {"action": "append", "default": []}
    add("parts", nargs="*", metavar="PART", help="a part or a group (speed)")
    add("--beside", choices=[ETCD, *SUPPORTED, NONE], help="compare with this (etcd)", **repeated)
    add("--case", metavar="TEXT", help="run the cases whose names contain TEXT", **repeated)
    add("--size", type=size, metavar="NAME=N", help="change a size", **repeated)
    add("--rounds", type=count, metavar="N", help="number of rounds")
    add("--quick", action="store_true", help="run one round at tiny sizes, as a test")
    add("--published", action="store_true", help="run the parts and cases of the published tables")
    add("--write", action="store_true", help="update the published tables, or the record of `work`")
    add("--json", type=Path, default=Path("runs/bench.json"), help="raw results (%(default)s)")
    add("--functions", type=count, default=0, metavar="N", help="list `work` by function")
    options = parser.parse_intermixed_args(arguments)
    default = PUBLISHED if options.published else ["speed"]
    names = options.parts or default
    options.parts = list(dict.fromkeys(it for x in names for it in GROUPS.get(x, [x])))
    options.size = dict(options.size)
    for check in (_unknown_names, _conflicts):
        for problem in check(options):
            parser.error(problem)
    return options


def options_of(name: str, options: Namespace) -> Namespace:
    """Return the options of one part. `--quick` keeps its own sizes and its single round."""
    if not options.published:
        return options
    chosen = {"case": PUBLISHED[name].get("case", [])} if options.quick else PUBLISHED[name]
    return Namespace(**vars(options) | chosen)


def count(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def size(text: str) -> tuple[str, float]:
    name, number = text.split("=")
    if not 0 < float(number) < math.inf:
        raise ValueError(text)
    return name, int(number) if number.isdigit() else float(number)


def cases_of(name: str, texts: list[str]) -> list[str]:
    """Return a part's cases whose names contain one of the texts, or all if there is no text."""
    cases = OPERATIONS if name == WORK else PARTS[name].cases if name in PARTS else ()
    return [case for case in cases if any(text in case for text in texts or [""])]


def sizes_of(name: str, *, is_quick: bool = False) -> dict[str, float]:
    sizes = PARTS[name].sizes if name in PARTS else {}
    return {key: quick if is_quick else full for key, (full, quick) in sizes.items()}


def selection_of(options: Namespace) -> str:
    """Return the options that determine a table's rows and columns, as a shell reads them."""
    sizes = [f"{name}={value}" for name, value in options.size.items()]
    chosen = {"--beside": options.beside, "--case": options.case, "--size": sizes}
    return " ".join(f"{name} {shlex.quote(it)}" for name, values in chosen.items() for it in values)


def _listing() -> Iterator[str]:
    yield f"The part `{WORK}` counts bytecodes. --beside, --case and --size can be repeated."
    for group, names in GROUPS.items():
        yield f"\nparts of the group `{group}`, with their sizes:"
        for name in names:
            sizes = " ".join(f"{key}={value}" for key, value in sizes_of(name).items())
            yield textwrap.fill(f"  {name:14}{sizes}", 100, subsequent_indent=" " * 16)


def _unknown_names(options: Namespace) -> Iterator[str]:
    for name in options.parts:
        if name not in NAMES:
            yield f"unknown part {name!r}; choose from {', '.join(NAMES)}"
        for text in options.case:
            if not cases_of(name, [text]):
                known = "; ".join(cases_of(name, [])) or "none"
                yield f"no case of {name} contains {text!r}; its cases: {known}"
        for key, value in options.size.items():
            if key not in (sizes := sizes_of(name)):
                yield f"{name} has no size {key!r}; its sizes: {', '.join(sizes) or 'none'}"
            elif isinstance(sizes[key], int) and not isinstance(value, int):
                yield f"the size {key} of {name} must be a whole number"


def _conflicts(options: Namespace) -> Iterator[str]:
    if options.write and options.quick:
        yield "--write needs a real measurement: remove --quick"
    if options.write and WORK in options.parts and options.case:
        yield f"the record of {WORK} needs all operations: remove --case"
    if options.write and (options.rounds or PUBLISHED_ROUNDS) < PUBLISHED_ROUNDS:
        yield f"--write needs at least {PUBLISHED_ROUNDS} rounds"
    if options.functions and WORK not in options.parts:
        yield f"--functions needs the part {WORK}"
    if options.published and (selection_of(options) or options.rounds):
        yield "--published chooses the options itself: remove --beside, --case, --size and --rounds"
    for name in options.parts:
        if options.published and name not in PUBLISHED:
            yield f"{name} has no published table; choose from {', '.join(PUBLISHED)}"
        if name in TESTS and (options.quick or options.beside):
            yield f"{name} is a test, which has neither --quick nor --beside; name the other parts"
