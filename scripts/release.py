"""Run the parts of the release check that have not passed on the current commit's files.

python -m scripts.release                     run all remaining parts
python -m scripts.release suites 'seeds-*'    run the remaining parts of a group or pattern
python -m scripts.release suites/compat       run this part, even if it has passed

The exit status is 0 if no part remains, 1 if a part has failed, and otherwise 3.
"""

import hashlib
import platform
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

from scripts import part_inputs, prerequisites
from scripts.parts import (
    CONTAINERS,
    ROOT,
    Part,
    campaigns,
    collect,
    files_of,
    pytest_part,
    run,
    select,
    total,
)
from tests.harness.tiers import SUITES

SUMMARY = Path("build/release/summary")
RECORDS = Path("build/release/parts")
"""Has a file for each part, with its last result and the digest of its inputs at that time."""
PARTS_REMAIN = 3
"""The exit status of a run without a failure that leaves the check incomplete."""
SEEDS_PER_VERSION = 10_000
LAST_CLIENT = "tests/previous_release"
"""A few long tests in one file. With `--dist=loadfile`, they would start last and run serially."""
VERSIONS = "scripts/versions.sh"
OF_PROJECT = ("tests/benchmarks/", "tests/manual/", "tests/tooling/")
"""The tests that read most of the repository, so that almost every commit repeats their part."""


def first_seed(version: str) -> int:
    """Return the first seed of a version, so that a run after a fix repeats the failed seed."""
    major, minor, patch = map(int, re.findall(r"\d+", version)[:3])
    return ((major * 1_000 + minor) * 1_000 + patch) * SEEDS_PER_VERSION + 1


def by_suite(files: Iterable[str]) -> dict[str, list[str]]:
    """Group test files into the suites that need other programs, `project` and `source`.

    A part for each folder would leave most workers idle, because many folders have only a few files
    of this tier.
    """
    suites = defaultdict(list)
    for file in files:
        own = (Path(folder).name for folder in SUITES if file.startswith(f"{folder}/"))
        suites[next(own, "project" if file.startswith(OF_PROJECT) else "source")].append(file)
    return suites


def parts_of(version: str, shared: Collection[str], exclusive: Collection[str]) -> dict[str, Part]:
    """Return all parts. The campaigns come first, because they most often require a fix.

    `exclusive` has the files with exclusive tests of the tier, and `shared` those with other tests.
    """
    apart = f"{CONTAINERS}/", f"{LAST_CLIENT}/"
    containers, last_client = (
        sorted(file for file in {*shared, *exclusive} if file.startswith(it)) for it in apart
    )

    def suites(group: str, files: Collection[str], *options: str) -> dict[str, Part]:
        found = by_suite(file for file in sorted(files) if not file.startswith(apart))
        return {f"{group}/{it}": pytest_part("release", *options, *found[it]) for it in found}

    in_parallel = "-n", "4", "--dist=loadfile", "--durations=20"
    of_chaos = {file for file in shared if file.startswith("chaos/")}
    return {
        **campaigns(first_seed(version)),
        **suites("suites", of_chaos, "-m", "not exclusive"),  # concurrent runs starve each other
        **suites("suites", {*shared} - of_chaos, "-m", "not exclusive", *in_parallel),
        **suites("suites-exclusive", exclusive, "-m", "exclusive"),
        "suites-last-client": pytest_part("release", "-n", "4", "--durations=6", *last_client),
        "platforms": Part(["make", "platforms"]),
        "versions": Part([VERSIONS], {"CI": "true"}),
        **{
            f"containers/{Path(file).stem.removeprefix('test_')}": pytest_part(
                "release", "-v", file
            )
            for file in containers
        },
    }


PREREQUISITES = {
    "suites": prerequisites.OF_SUITES,
    "suites-exclusive": prerequisites.OF_SUITES,
    "suites-last-client": prerequisites.OF_LAST_CLIENT,
    "versions": prerequisites.OF_VERSIONS,
    "containers": prerequisites.OF_CONTAINERS,
}


def git(root: Path, *words: str) -> str:
    done = subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"The release check needs a git clone: {done.stderr.strip()}")
    return done.stdout


def clean_commit(root: Path) -> str:
    """Return the checked-out commit, or exit if a file of the project differs from it.

    Untracked files in the top directory do not count: readers save the manual's examples there.
    """
    lines = git(root, "status", "--porcelain", "--untracked-files=all").splitlines()
    if changed := [line[3:] for line in lines if not line.startswith("??") or "/" in line]:
        sys.exit(
            f"The release check tests one commit, but {changed[0]} has uncommitted changes. "
            "Commit or stash them, and run the check again."
        )
    return git(root, "rev-parse", "--short=8", "HEAD").strip()


def inputs_of(root: Path, files: Collection[str], name: str, part: Part) -> Collection[str]:
    """Return the files that can change a part's result. For an unknown kind, these are all."""
    if name.startswith("seeds-"):
        return part_inputs.of_simulator(files)
    if name == "platforms":
        return part_inputs.of_type_check(files)
    starts = [word for word in part.command if word == VERSIONS or part_inputs.TEST.fullmatch(word)]
    return part_inputs.of_tests(root, files, starts) if starts else files


def digests_of(root: Path, commit: str, parts: Mapping[str, Part]) -> dict[str, str]:
    """Return a digest of each part's command, its inputs and the version of Python."""
    listing = git(root, "ls-tree", "-rz", commit).split("\0")[:-1]
    entries = {entry.partition("\t")[2]: entry for entry in listing}

    def digest(name: str, part: Part) -> str:
        inputs = (entries[file] for file in sorted(inputs_of(root, entries, name, part)))
        command = re.sub(r" --jobs=\d+", "", str(part))  # the same seeds on any number of cores
        text = "\0".join([platform.python_version(), command, *inputs])
        return hashlib.sha256(text.encode()).hexdigest()

    return {name: digest(name, part) for name, part in parts.items()}


class Record:
    """The last result of each part. A missing or damaged file counts as a part that remains."""

    def __init__(self, folder: Path, digests: Mapping[str, str]) -> None:
        self._folder, self._digests = folder, digests

    def write(self, name: str, state: str) -> None:
        (self._folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self._folder / name).write_bytes(self._line(name, state))

    def remaining(self) -> list[str]:
        return [name for name in self._digests if not self._has_passed(name)]

    def __str__(self) -> str:
        if not (names := self.remaining()):
            return f"All {len(self._digests)} parts have passed. The release check is complete."
        return f"{len(names)} of {len(self._digests)} parts remain: {' '.join(names)}"

    def _has_passed(self, name: str) -> bool:
        path = self._folder / name
        return path.is_file() and path.read_bytes() == self._line(name, "passed")

    def _line(self, name: str, state: str) -> bytes:
        return f"{state} {self._digests[name]}\n".encode()


def release(root: Path, parts: Mapping[str, Part], patterns: Sequence[str]) -> int:
    """Run the selected parts, even after a failure, and return the exit status."""
    selected, commit = select(parts, patterns), clean_commit(root)
    record = Record(root / RECORDS, digests_of(root, commit, parts))
    due = {*record.remaining(), *patterns}
    names = [name for name in selected if name in due]
    print(f"==== commit {commit}", record, sep="\n", flush=True)
    groups = (name.partition("/")[0] for name in names)
    prerequisites.require(each for group in groups for each in PREREQUISITES.get(group, ()))
    (root / SUMMARY).parent.mkdir(parents=True, exist_ok=True)
    results = []
    with (root / SUMMARY).open("a", buffering=1) as summary:
        print(f"==== commit {commit}, {len(names)} of {len(parts)} parts", file=summary)
        try:
            for name in names:
                record.write(name, "started")  # an interrupted run may already have shown a failure
                result = run(name, parts[name], root)
                if clean_commit(root) != commit:
                    sys.exit(f"The checkout left commit {commit} during the part {name}.")
                record.write(name, result.state)
                results.append(result)
                print(result, file=summary)
        finally:
            print(total(results), record, sep="\n", file=summary)
            heading = f"==== commit {commit}; see also {SUMMARY}"
            print(heading, *results, total(results), record, sep="\n", flush=True)
    if any(result.state == "FAILED" for result in results):
        return 1
    return PARTS_REMAIN if record.remaining() else 0


def current_parts() -> dict[str, Part]:
    """Return the parts of this checkout, whose tests pytest must collect first."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    tests = collect("release", "tests", "chaos")
    exclusive = collect("release", "-m", "exclusive", *files_of(tests))
    return parts_of(version, files_of(tests - exclusive), files_of(exclusive))


def main() -> int:
    try:
        return release(ROOT, current_parts(), sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit("The run was interrupted. `make release` continues with the remaining parts.")


if __name__ == "__main__":
    sys.exit(main())
