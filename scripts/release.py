"""Run the release check on the current commit, and append the results to build/release/summary.

python -m scripts.release                     run all parts
python -m scripts.release suites 'seeds-*'    run these parts
"""

import re
import subprocess
import sys
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

from scripts import prerequisites
from scripts.parts import (
    CONTAINERS,
    ROOT,
    Part,
    campaigns,
    exit_status,
    pytest_part,
    run,
    select,
    total,
)

SUMMARY = Path("build/release/summary")
SEEDS_PER_VERSION = 10_000
LAST_CLIENT = "tests/previous_release"
"""A few long tests in one file. With `--dist=loadfile`, they would start last and run serially."""


def first_seed(version: str) -> int:
    """Return the first seed of a version, so that a run after a fix repeats the failed seed."""
    major, minor, patch = map(int, re.findall(r"\d+", version)[:3])
    return ((major * 1_000 + minor) * 1_000 + patch) * SEEDS_PER_VERSION + 1


def parts_of(version: str) -> dict[str, Part]:
    """Return all parts. The campaigns come first, because they most often require a fix."""
    suites = "tests", "chaos", f"--ignore={CONTAINERS}", f"--ignore={LAST_CLIENT}"
    in_parallel = "-n", "4", "--dist=loadfile", "--durations=20"
    return {
        **campaigns(first_seed(version)),
        "suites": pytest_part("release", "-m", "not exclusive", *in_parallel, *suites),
        "suites-exclusive": pytest_part("release", "-m", "exclusive", *suites),
        "suites-last-client": pytest_part("release", "-n", "4", "--durations=6", LAST_CLIENT),
        "platforms": Part(["make", "platforms"]),
        "versions": Part(["scripts/versions.sh"], {"CI": "true"}),
        "containers": pytest_part("release", "-v", CONTAINERS),
    }


PREREQUISITES = {
    "suites": prerequisites.OF_SUITES,
    "suites-exclusive": prerequisites.OF_SUITES,
    "suites-last-client": prerequisites.OF_LAST_CLIENT,
    "versions": prerequisites.OF_VERSIONS,
    "containers": prerequisites.OF_CONTAINERS,
}


def clean_commit(root: Path) -> str:
    """Return the checked-out commit, or exit if a file of the project differs from it.

    Untracked files in the top directory do not count: readers save the manual's examples there.
    """

    def git(*words: str) -> str:
        done = subprocess.run(
            ["git", *words], cwd=root, capture_output=True, text=True, check=False
        )
        if done.returncode:
            sys.exit(f"The release check needs a git clone: {done.stderr.strip()}")
        return done.stdout

    lines = git("status", "--porcelain", "--untracked-files=all").splitlines()
    if changed := [line[3:] for line in lines if not line.startswith("??") or "/" in line]:
        sys.exit(
            f"The release check tests one commit, but {changed[0]} has uncommitted changes. "
            "Commit or stash them, and run the check again."
        )
    return git("rev-parse", "--short=8", "HEAD").strip()


def release(root: Path, parts: Mapping[str, Part], patterns: Sequence[str]) -> int:
    """Run the selected parts, even after a failure, and return the exit status."""
    names, commit = select(parts, patterns), clean_commit(root)
    prerequisites.require(each for name in names for each in PREREQUISITES.get(name, ()))
    (root / SUMMARY).parent.mkdir(parents=True, exist_ok=True)
    results = []
    with (root / SUMMARY).open("a", buffering=1) as summary:
        print(f"==== commit {commit}, {len(names)} of {len(parts)} parts", file=summary)
        for name in names:
            result = run(name, parts[name], root)
            if clean_commit(root) != commit:
                sys.exit(f"The checkout left commit {commit} during the part {name}; run it again.")
            results.append(result)
            print(result, file=summary)
        print(total(results), file=summary)
    print(f"==== commit {commit}; see also {SUMMARY}", *results, total(results), sep="\n")
    return exit_status(results)


def main() -> int:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    try:
        return release(ROOT, parts_of(version), sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(f"The run was interrupted. {SUMMARY} has the results of the finished parts.")


if __name__ == "__main__":
    sys.exit(main())
