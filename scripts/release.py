"""Run the checks that CI leaves out, and record which of them have passed on this commit.

    python -m scripts.release                  run every part that has not passed yet
    python -m scripts.release fuzz 'seeds-*'   run these parts
    python -m scripts.release status           run nothing, and fail unless all parts have passed

A result is recorded only if the working tree equals the commit before and after the part.
"""

import fnmatch
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kvraft_chaos.simulation.__main__ import WORKLOAD_NAMES

ROOT = Path(__file__).resolve().parents[1]
RESULTS = Path("build/release")
SEEDS = 200
"""Number of seeds in each campaign of the simulator."""

LONG_TESTS = {
    "chaos": "chaos",
    "compat": "tests/compat",
    "kubernetes-scale": "tests/compat/test_kubernetes_scale.py",
    "frameworks": "tests/frameworks",
    "schedulers": "tests/frameworks/test_schedulers_beside_the_originals.py",
    "exhaustive": "tests/exhaustive",
    "full-size": "tests/integration/disks/test_full_size_recovery.py",
    "other": "tests",
}
"""The parts into which the `long` tests are divided. A test belongs to its most specific path."""
CONTAINERS = "tests/containers"


@dataclass(frozen=True)
class Part:
    arguments: Sequence[str]
    """Arguments for the Python interpreter."""
    variables: Mapping[str, str] = field(default_factory=dict)


def _pytest(*arguments: str, **variables: str) -> Part:
    return Part(["-m", "pytest", "-v", *arguments], variables)


def _long_tests(path: str) -> Part:
    nested = [each for each in (*LONG_TESTS.values(), CONTAINERS) if each.startswith(f"{path}/")]
    return _pytest("-m", "long", path, *(f"--ignore={each}" for each in nested))


def _simulator(*options: str) -> Part:
    return Part(["-m", "kvraft_chaos.simulation", f"--jobs={os.cpu_count() or 1}", *options])


def _campaign(commit: str, *options: str) -> Part:
    """Return a campaign whose seeds follow from the commit, so that each commit gets new ones."""
    first = int(commit[:6], 16) * SEEDS + 1
    return _simulator(f"--seeds={first}-{first + SEEDS - 1}", "--keep=runs/failures", *options)


def parts_of(commit: str) -> dict[str, Part]:
    return {
        **{f"long-{name}": _long_tests(path) for name, path in LONG_TESTS.items()},
        **{
            f"containers-{path.stem.removeprefix('test_')}": _pytest(f"{CONTAINERS}/{path.name}")
            for path in sorted((ROOT / CONTAINERS).glob("test_*.py"))
        },
        "calls": _pytest("chaos/test_idempotency.py", KVRAFT_CALLS="100000"),
        "fuzz": _pytest("tests/exhaustive/frontends/test_fuzz.py", KVRAFT_FUZZ_SECONDS="1800"),
        "mutants": _simulator("--mutants", "--seeds=1"),  # more seeds could only make it pass
        "seeds-default": _campaign(commit),
        "seeds-liveness": _campaign(commit, "--liveness"),
        **{f"seeds-{name}": _campaign(commit, f"--workload={name}") for name in WORKLOAD_NAMES},
    }


class Checkout:
    """A git working tree, with the results for the commit that it had at the start."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.commit = self._git("rev-parse", "HEAD")
        self._results = root / RESULTS / self.commit

    def _git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self._root, text=True).strip()

    def is_unchanged(self) -> bool:
        modified = self._git("status", "--porcelain")
        return not modified and self._git("rev-parse", "HEAD") == self.commit

    def has_passed(self, name: str) -> bool:
        return (self._results / f"{name}.passed").exists()

    def describe(self, name: str) -> str:
        for path in self._results.glob(f"{name}.*"):
            return f"{path.suffix[1:]} in {path.read_text()} s"
        return "not run"

    def run(self, name: str, part: Part) -> bool:
        """Run a part, record its result, and return whether it passed."""
        print(f"==== {name}: python {' '.join(part.arguments)}", flush=True)
        was_unchanged, start = self.is_unchanged(), time.monotonic()
        environment = {**os.environ, **part.variables, "CI": "true"}  # a skipped test fails
        command = [sys.executable, *part.arguments]
        passed = subprocess.call(command, cwd=self._root, env=environment) == 0
        if was_unchanged and self.is_unchanged():
            self._results.mkdir(parents=True, exist_ok=True)
            for earlier in self._results.glob(f"{name}.*"):
                earlier.unlink()
            result = self._results / f"{name}.{'passed' if passed else 'failed'}"
            result.write_text(f"{time.monotonic() - start:.0f}")
        else:
            print(f"The result of {name} is not recorded, because the working tree has changes.")
        return passed


def release(checkout: Checkout, parts: Mapping[str, Part], patterns: Sequence[str]) -> int:
    """Run the selected parts, print the state of all parts, and return the exit status."""
    pending = [name for name in parts if not checkout.has_passed(name)]
    if list(patterns) == ["status"]:
        failed = pending
    elif unknown := [each for each in patterns if not fnmatch.filter(parts, each)]:
        print(f"unknown part {unknown[0]}; the parts are: {' '.join(parts)}", file=sys.stderr)
        return 2
    else:
        named = [name for name in parts if any(fnmatch.fnmatch(name, each) for each in patterns)]
        failed = [name for name in named or pending if not checkout.run(name, parts[name])]
    print(f"==== commit {checkout.commit[:8]}")
    for name in parts:
        print(f"{name:<24} {checkout.describe(name)}")
    if not checkout.is_unchanged():
        print("The working tree has changes that these results do not cover.")
    return 1 if failed else 0


def main() -> int:
    if not (ROOT / ".git").exists():
        sys.exit("The release checks need a git clone, because their results belong to a commit.")
    checkout = Checkout(ROOT)
    return release(checkout, parts_of(checkout.commit), sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
