"""Run the long tests and campaigns with new seeds, in rotation, for a given number of minutes.

python -m scripts.soak 60                     continue the rotation of the previous run
python -m scripts.soak 20 seeds-slow 'chaos/*'    run these parts, in this order

No part starts after the time has ended, but a running part finishes.
"""

import argparse
import random
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import cycle
from pathlib import Path

from scripts.parts import (
    CONTAINERS,
    ROOT,
    Part,
    Result,
    campaigns,
    collect,
    files_of,
    pytest_part,
    run,
    select,
    total,
)

POSITION = Path("build/soak/last-part")
"""Names the last finished part of the rotation, so that short runs also reach every part."""


def long_tests_of(file: str) -> Part:
    """Return a file's part. Few machines have Docker and Kubernetes, so their tests may skip."""
    if file.startswith(CONTAINERS):
        return replace(pytest_part("soak", "-v", file, CI=""), is_optional=True)
    return pytest_part("soak", "-v", file)


def parts_of(files: Sequence[str], seed: int) -> dict[str, Part]:
    """Return the campaigns, two tests of CI at a larger size, and each file's long tests."""
    return {
        **campaigns(seed),
        "calls": pytest_part("slow", "chaos/test_idempotency.py", KVRAFT_CALLS="100000"),
        "fuzz": pytest_part(
            "slow",
            "tests/frontends/grpc/nghttp2/test_fuzz.py",
            KVRAFT_FUZZ_SECONDS="300",
            KVRAFT_FUZZ_SEED=str(seed),
        ),
        **{file: long_tests_of(file) for file in files},
    }


def soak(
    root: Path, parts: Callable[[int], Mapping[str, Part]], patterns: Sequence[str], minutes: float
) -> int:
    """Run the parts that `parts` returns for a seed, and return the exit status."""
    names, position = select(parts(0), patterns), root / POSITION
    position.parent.mkdir(parents=True, exist_ok=True)
    if not patterns and position.exists() and (last := position.read_text()) in names:
        start = names.index(last) + 1
        names = names[start:] + names[:start]
    deadline = time.monotonic() + 60 * minutes
    results: list[Result] = []
    is_interrupted = True
    with suppress(KeyboardInterrupt):
        for name in cycle(names):
            results.append(run(name, parts(random.randrange(1, 1 << 32))[name], root))
            if not patterns:
                position.write_text(name)
            if time.monotonic() >= deadline:
                break
        is_interrupted = False
    ending = "interrupted" if is_interrupted else "finished"
    print(f"==== {ending}", *results, total(results), sep="\n")
    states = {result.state for result in results}
    return int(is_interrupted or "FAILED" in states or "passed" not in states)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m scripts.soak")
    parser.add_argument("minutes", type=float, help="start parts for this long")
    parser.add_argument("patterns", nargs="*", metavar="part", help="names or glob patterns")
    options, files = parser.parse_args(), files_of(collect("soak", "tests", "chaos"))
    return soak(ROOT, lambda seed: parts_of(files, seed), options.patterns, options.minutes)


if __name__ == "__main__":
    sys.exit(main())
