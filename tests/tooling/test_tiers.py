"""Each test belongs to one tier, and pytest's command line selects the expected tests."""

import argparse
import json
import os
import shlex
import shutil
from itertools import dropwhile
from pathlib import Path

import pytest

from benchmarks.catalog import TESTS as BENCHMARK_TESTS
from scripts import release, soak
from scripts.parts import collect as collect_tier
from scripts.parts import files_of
from tests.harness.commands import captured, run_python
from tests.harness.paths import ROOT
from tests.harness.tiers import TIERS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SAMPLES = {
    "tests/core/test_a.py": """
def test_fast(): pass
@pytest.mark.tier("slow")
def test_moved(): pass
@pytest.mark.tier("slow")
@pytest.mark.parametrize("case", cases_in("release", ["costly"]))
def test_later(case): pass
@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_long(seed): pass
""",
    "tests/compat/test_b.py": """
def test_release(): pass
@pytest.mark.parametrize("case", [*cases_in("slow", ["kept"]), *long_cases(["large"])])
def test_mixed(case): pass
""",
    "chaos/test_c.py": """
pytestmark = pytest.mark.tier("test")
def test_early(): pass
@pytest.mark.tier("slow")
def test_run(): pass
""",
}
LONG = "long[1] long[2] mixed[large]"
COLLECTOR = """
import json, pytest

class Recorder:
    def pytest_collection_finish(self, session):
        from tests.harness.tiers import is_without_tests_of, tier_of
        for path, tier in {(it.path, tier_of(it)) for it in session.items}:
            assert not is_without_tests_of(tier, path, session.config), f"{tier} ignores {path}"
        self.tests = [
            (str(it.path), tier_of(it), bool(it.get_closest_marker("exclusive")))
            for it in session.items
        ]

everything = ["tests", "chaos", "-m", "long or not long", "--collect-only", "-qqq"]
assert pytest.main([*everything, "-p", "no:cacheprovider"], [recorder := Recorder()]) == 0
print(json.dumps(recorder.tests))
"""


@pytest.fixture
def collect(tmp_path):
    """Return a function that runs pytest's collection on the sample tests."""
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests chaos\n")
    for name, code in SAMPLES.items():
        (tmp_path / name).parent.mkdir(parents=True)
        imports = "import pytest\nfrom tests.harness.tiers import cases_in, long_cases"
        (tmp_path / name).write_text(imports + code)

    def run(*arguments):
        variables = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
        words = "-P", "-m", "pytest", "-p", "tests.harness.tiers", "--collect-only", "-q"
        return run_python(*words, *arguments, cwd=tmp_path, env=os.environ | variables)

    return run


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("", "fast early"),
        ("-k fast", "fast"),
        ("--tier slow", "moved mixed[kept] run"),
        ("--tier release", "release later[costly]"),
        ("--tier soak", LONG),
        ("-m long", LONG),
        ("-m 'not long'", "fast early"),
        ("chaos", "early run"),
        ("tests/core/test_a.py", "fast moved later[costly]"),
        ("tests/core -m 'not exclusive'", "fast moved later[costly]"),
        ("tests/core/test_a.py::test_long", "long[1] long[2]"),
        ("tests/core/test_a.py::test_long[2] tests/compat", "long[2] release mixed[kept]"),
    ],
)
def test_the_command_line_selects(collect, arguments, expected):
    done = collect(*shlex.split(arguments))

    names = [line.partition("::test_")[2] for line in done.stdout.splitlines() if "::" in line]
    assert sorted(names) == sorted(expected.split())


IMPORTING_TIERS = {
    "tests/core/test_unmarked.py": ("", "test release"),
    "tests/core/test_slow.py": ('pytestmark = pytest.mark.tier("slow")', "slow release"),
    "tests/core/test_long.py": ("pytestmark = [\n    pytest.mark.long,\n]", "release"),
    "tests/core/test_other_marker.py": ("pytestmark = pytest.mark.exclusive", "test release"),
    "tests/core/test_quoted.py": ("'''\npytestmark = pytest.mark.long\n'''", "test release"),
    "tests/core/test_one_slow.py": ('cases_in("slow", [1])', "test slow release"),
    "tests/core/test_one_fast.py": (
        'pytestmark = pytest.mark.tier("slow")\ncases_in("test", [1])',
        "test slow release",
    ),
    "tests/frameworks/test_unmarked.py": ("", "slow release"),
    "tests/compat/test_unmarked.py": ("", "release"),
}
"""For each sample file: its code, and the tiers that import it."""


@pytest.mark.parametrize("tier", ["test", "slow", "release"])
def test_the_early_tiers_import_only_the_files_that_may_have_their_tests(collect, tmp_path, tier):
    for name, (code, _) in IMPORTING_TIERS.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"raise ImportError\n{code}")

    lines = collect(f"--tier={tier}").stdout.splitlines()

    imported = {line.split()[1] for line in lines if line.startswith("ERROR ")}
    assert imported == {name for name, (_, tiers) in IMPORTING_TIERS.items() if tier in tiers}


def test_the_tier_slow_starts_with_the_long_files(collect, tmp_path):
    (tmp_path / "tests/upgrades").mkdir()
    shutil.copy(tmp_path / "tests/core/test_a.py", tmp_path / "tests/upgrades/test_d.py")

    assert collect("--tier=slow").stdout.startswith("tests/upgrades/test_d.py::test_moved")


@pytest.mark.parametrize("tier", ["sloow", "test"])
def test_a_marker_with_which_no_tier_would_run_the_test_is_refused(collect, tmp_path, tier):
    code = f"import pytest\n@pytest.mark.tier({tier!r})\ndef test(): pass"
    (tmp_path / "tests/compat/test_d.py").write_text(code)

    done = collect("--tier=release")

    assert (done.returncode, "test_d.py" in done.stderr) == (pytest.ExitCode.USAGE_ERROR, True)


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("missing", "arguments", "is_refused"),
    [("toxiproxy", [], True), ("hypothesis", [], True), ("hypothesis", ["chaos"], False)],
)
def test_without_the_dependencies_pytest_says_what_to_run(missing, arguments, is_refused):
    program = f"""
from importlib.machinery import PathFinder
find = PathFinder.find_spec
def hiding(_, name, *rest): return None if name == {missing!r} else find(name, *rest)
PathFinder.find_spec = classmethod(hiding)
import sys, pytest
sys.exit(pytest.main())
"""
    options = "--collect-only", "-p", "no:hypothesispytest", "-p", "no:cacheprovider"

    done = run_python("-c", program, *options, *arguments, cwd=ROOT)

    assert (done.returncode, len(done.stderr.splitlines())) == (is_refused, is_refused), done.stderr
    assert ("`make test`" in done.stderr) == is_refused


def pytest_calls_of(target):
    """Return the arguments of each pytest process that a make target starts."""
    script = captured(["make", "--dry-run", target], cwd=ROOT, check=True).stdout
    calls = []
    for line in script.replace("\\\n", " ").splitlines():
        program, *words = dropwhile(lambda word: "=" in word, shlex.split(line))
        if Path(program).name == "pytest":
            calls.append(words)
        elif "scripts/run_tests.py" in words:
            calls += [shlex.split(word.partition("=")[2]) for word in words if "=" in word]
    return calls


def test_make_orders_selects_its_long_test():
    (arguments,) = pytest_calls_of("orders")

    assert run_python("-m", "pytest", "--collect-only", *arguments, cwd=ROOT).returncode == 0


def selector(arguments):
    """Return a function that tells whether a command line of pytest selects a test."""
    parser = argparse.ArgumentParser(allow_abbrev=False)
    for option in "--tier", "-m", "-n", "--dist", "--durations", "--junitxml":
        parser.add_argument(option)
    for flag in "-q", "-v", "--no-loadscope-reorder":
        parser.add_argument(flag, action="store_true")
    parser.add_argument("--ignore", action="append", default=[])
    parser.add_argument("paths", nargs="+")
    options = parser.parse_intermixed_args(arguments)
    exclusive = {None: (False, True), "exclusive": (True,), "not exclusive": (False,)}[options.m]

    def is_in(path, folders):
        return any(Path(path).is_relative_to(ROOT / folder) for folder in folders)

    return lambda path, tier, is_exclusive: (
        tier == options.tier
        and is_exclusive in exclusive
        and is_in(path, options.paths)
        and not is_in(path, options.ignore)
    )


@pytest.mark.tier("release")
@pytest.mark.timeout(900)  # it collects all tests three times
def test_each_test_of_the_project_runs_in_exactly_one_tier():
    parts = [*release.current_parts().values()]
    files = files_of(collect_tier("soak", "tests", "chaos"))
    parts += map(soak.parts_of(files, seed=1).get, files)
    calls = [part.command[3:] for part in parts if "pytest" in part.command]
    selectors = [*map(selector, (*pytest_calls_of("test"), *pytest_calls_of("slow"), *calls))]

    done = run_python("-c", COLLECTOR, cwd=ROOT)

    assert done.returncode == 0, done.stdout + done.stderr
    tests = set(map(tuple, json.loads(done.stdout.splitlines()[-1])))
    assert {tier for _, tier, _ in tests} == set(TIERS)
    assert [test for test in tests if sum(selects(*test) for selects in selectors) != 1] == []
    assert set(BENCHMARK_TESTS.values()) <= set(files)
    assert [test for test in tests if test[1:] == ("test", True)] == []  # its parts run in parallel
