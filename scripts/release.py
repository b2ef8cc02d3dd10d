"""Run the checks that CI leaves out, and record the latest result of each part.

    python -m scripts.release                  run every part that has not passed on this hash
    python -m scripts.release fuzz 'seeds-*'   run these parts
    python -m scripts.release status           fail unless all parts have passed on this hash

Results and seeds belong to the source hash, which covers the working tree without the manual.
"""

import fcntl
import fnmatch
import hashlib
import json
import os
import stat
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from kvraft_chaos.simulation.__main__ import WORKLOAD_NAMES

ROOT = Path(__file__).resolve().parents[1]
RESULTS = "release-results.json"
NOT_HASHED = (
    RESULTS, "*.md", "docs/*.css", "docs/*.png", "docs/*.svg", "mkdocs.yml",
    ".ci/*", "benchmarks/work/record.json",
)  # fmt: skip
"""The results, the manual, and the files that only CI reads. Every other file is hashed."""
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
    seeds: str | None = None
    """The range of a campaign's seeds."""


def _pytest(*arguments: str, **variables: str) -> Part:
    return Part(["-m", "pytest", "-v", "-c", "pyproject.toml", *arguments], variables)


def _long_tests(path: str) -> Part:
    nested = [each for each in (*LONG_TESTS.values(), CONTAINERS) if each.startswith(f"{path}/")]
    return _pytest("-m", "long", path, *(f"--ignore={each}" for each in nested))


def _simulator(*options: str) -> Part:
    return Part(["-m", "kvraft_chaos.simulation", f"--jobs={os.cpu_count() or 1}", *options])


def _campaign(source: str, *options: str) -> Part:
    """Return a campaign whose seeds follow from the source hash, so that new code gets new ones."""
    first = int(source[:6], 16) * SEEDS + 1
    seeds = f"{first}-{first + SEEDS - 1}"
    return replace(_simulator(f"--seeds={seeds}", "--keep=runs/failures", *options), seeds=seeds)


def parts_of(source: str) -> dict[str, Part]:
    return {
        **{f"long-{name}": _long_tests(path) for name, path in LONG_TESTS.items()},
        **{
            f"containers-{path.stem.removeprefix('test_')}": _pytest(f"{CONTAINERS}/{path.name}")
            for path in sorted((ROOT / CONTAINERS).glob("test_*.py"))
        },
        "calls": _pytest("chaos/test_idempotency.py", KVRAFT_CALLS="100000"),
        "fuzz": _pytest("tests/exhaustive/frontends/test_fuzz.py", KVRAFT_FUZZ_SECONDS="1800"),
        "mutants": _simulator("--mutants", "--seeds=1"),  # more seeds could only make it pass
        "seeds-default": _campaign(source),
        "seeds-liveness": _campaign(source, "--liveness"),
        **{f"seeds-{name}": _campaign(source, f"--workload={name}") for name in WORKLOAD_NAMES},
    }


def source_hash(root: Path) -> str:
    """Return a hash of the names, contents and executable bits of the files that decide results.

    Committing does not change the hash. Untracked files count too, except in the top directory,
    where people keep logs and the examples of the tutorial.
    """

    def listed(*options: str) -> set[str]:
        output = subprocess.check_output(["git", "ls-files", "-z", *options], cwd=root)
        return set(os.fsdecode(output).split("\0")[:-1])

    untracked = {name for name in listed("--others", "--exclude-standard") if "/" in name}
    digest = hashlib.sha256()
    for name in sorted(listed() | untracked):
        path = root / name
        if path.is_file() and not any(fnmatch.fnmatchcase(name, each) for each in NOT_HASHED):
            content, is_executable = path.read_bytes(), bool(path.stat().st_mode & stat.S_IXUSR)
            digest.update(json.dumps([name, is_executable, len(content)]).encode() + content)
    return digest.hexdigest()[:12]


class ReleaseError(Exception):
    """No further result can be recorded."""


class Checkout:
    """A git working tree, with the source hash that it had at the start."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.hash = source_hash(root)

    def _results(self) -> dict[str, dict[str, str | int]]:
        try:
            return json.loads((self._root / RESULTS).read_text())
        except FileNotFoundError:
            return {}
        except ValueError as error:
            raise ReleaseError(f"cannot read {RESULTS}: {error}; restore it from git") from None

    def _record(self, name: str, result: dict[str, str | int]) -> None:
        """Replace the file atomically, under a lock that excludes concurrent runs."""
        scratch = self._root / "build/release"
        scratch.mkdir(parents=True, exist_ok=True)
        with (scratch / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            results = sorted((self._results() | {name: result}).items())
            lines = ",\n".join(f"  {json.dumps(key)}: {json.dumps(each)}" for key, each in results)
            (scratch / RESULTS).write_text(f"{{\n{lines}\n}}\n")
            (scratch / RESULTS).replace(self._root / RESULTS)

    def has_passed(self, name: str) -> bool:
        latest = self._results().get(name, {})
        return (latest.get("result"), latest.get("hash")) == ("passed", self.hash)

    def describe(self, name: str) -> str:
        if not (latest := self._results().get(name)):
            return "not run"
        source = (
            "this hash" if latest["hash"] == self.hash else f"an earlier hash ({latest['hash']})"
        )
        seeds = f", seeds {latest['seeds']}" if "seeds" in latest else ""
        return f"{latest['result']} on {source} in {latest['seconds']} s{seeds}"

    def _require_unchanged(self, name: str) -> None:
        if source_hash(self._root) != self.hash:
            raise ReleaseError(
                f"cannot record a result of {name}, because the source changed during the run; "
                "check `git status`, and run the part again"
            )

    def run(self, name: str, part: Part) -> bool:
        """Run a part, record its result, and return whether it passed."""
        self._require_unchanged(name)
        print(f"==== {name}: python {' '.join(part.arguments)}", flush=True)
        start = time.monotonic()
        environment = {**os.environ, **part.variables, "CI": "true"}  # a skipped test fails
        for variable in "PYTEST_ADDOPTS", "KVRAFT_TEST_STORE":  # these change what is tested
            environment.pop(variable, None)
        process = subprocess.Popen(
            [sys.executable, *part.arguments], cwd=self._root, env=environment
        )
        try:
            passed = process.wait() == 0
        finally:
            process.wait()  # Ctrl-C also reaches the part, which then removes its clusters
        seconds = round(time.monotonic() - start)
        self._require_unchanged(name)
        result = {"result": "passed" if passed else "failed", "hash": self.hash, "seconds": seconds}
        self._record(name, result | ({"seeds": part.seeds} if part.seeds else {}))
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
    print(f"==== source hash {checkout.hash}")
    for name in parts:
        print(f"{name:<28} {checkout.describe(name)}")
    return 1 if failed else 0


def main() -> int:
    if not (ROOT / ".git").exists():
        sys.exit("The release checks need a git clone, because git lists the files to hash.")
    checkout = Checkout(ROOT)
    try:
        return release(checkout, parts_of(checkout.hash), sys.argv[1:])
    except ReleaseError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(f"The run was interrupted. {RESULTS} has the results of the finished parts.")


if __name__ == "__main__":
    sys.exit(main())
