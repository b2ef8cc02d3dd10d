"""The make targets and `.ci/run` run all selected checks. The programs only record their calls."""

import os
import shutil

import pytest

from tests.harness.commands import captured, run_python
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

RECORDER = """#!/bin/sh
call="${0##*/} $*"
echo "$call" >>calls
[ "$call" != "$FAILING" ]
"""
PROGRAMS = {
    ".venv/bin": ("python", "pytest", "ruff", "mypy", "lint-imports", "zensical", "helm", "dpkg"),
    "scripts": ("bootstrap.sh", "generate_manifest.sh", "install_toxiproxy.sh"),
}
STEPS = {
    "test": "run_tests.py",
    "slow": "--tier slow",
    "manifest": "generate_manifest.sh --check",
    "work": "benchmarks work",
    "coverage": "--cov",
    "docs": "zensical build",
}
"""For each step of CI, a part of a call that no other step makes."""


@pytest.fixture
def run(tmp_path):
    """`run(*command, failing=call)` returns the finished process, and the calls that it made."""
    shutil.copy(ROOT / "Makefile", tmp_path)
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for folder, names in PROGRAMS.items():
        (tmp_path / folder).mkdir(parents=True)
        for name in names:
            (tmp_path / folder / name).write_text(RECORDER)
            (tmp_path / folder / name).chmod(0o755)

    def run_command(*command, failing=""):
        (tmp_path / "calls").write_text("")
        environment = {"PATH": f"{tmp_path}/.venv/bin:{os.environ['PATH']}", "FAILING": failing}
        done = captured(command, cwd=tmp_path, env=environment)
        return done, (tmp_path / "calls").read_text().splitlines()

    return run_command


def steps_in(calls):
    return {name for name, part in STEPS.items() if any(part in call for call in calls)}


@pytest.mark.parametrize("target", ["lint", "slow", "chaos", "platforms"])
def test_a_target_runs_all_its_checks_before_it_fails(run, target):
    done, planned = run("make", target)
    checks = [call for call in planned if not call.startswith("bootstrap.sh")]
    assert (done.returncode, len(checks) > 1) == (0, True)
    for check in checks:
        done, calls = run("make", target, failing=check)
        assert (done.returncode, sorted(calls)) == (2, sorted(planned)), check


@pytest.mark.parametrize("failing", ["", "zensical build --clean", "generate_manifest.sh --check"])
def test_ci_runs_every_step_by_default(run, failing):
    done, calls = run(".ci/run", failing=failing)
    assert (done.returncode, steps_in(calls)) == (bool(failing), set(STEPS))


@pytest.mark.parametrize("names", [*STEPS, "slow docs"])
def test_ci_runs_only_the_named_steps_and_their_installations(run, names):
    done, calls = run(".ci/run", *names.split())
    assert (done.returncode, steps_in(calls)) == (0, set(names.split()))
    assert not steps_in(calls[: calls.index("bootstrap.sh dev")])
    assert ("python -m tests.harness.tools" in calls) == ("slow" in names)


def test_the_summary_names_a_failed_step(run):
    done, _ = run(".ci/run", "work", "docs", failing="python -m benchmarks work")
    failed = [line.split()[3] for line in done.stdout.splitlines() if line.startswith("FAILED")]
    assert (done.returncode, failed) == (1, ["work"])


@pytest.mark.parametrize("name", ["tests", "", "test slow", "--help"])
def test_ci_refuses_an_unknown_step_before_it_runs_anything(run, name):
    done, calls = run(".ci/run", "test", name)
    assert (done.returncode, calls) == (2, [])
    assert " ".join(STEPS) in done.stderr


def test_the_ten_costliest_files_are_summed_over_all_reports(tmp_path):
    for name in ("one", "two"):
        cases = (f'<testcase classname="tests.test_{it}" time="{it}"/>' for it in range(12))
        (tmp_path / f"{name}.xml").write_text(f"<testsuite>{''.join(cases)}</testsuite>")

    done = run_python(str(ROOT / "scripts/costliest_files.py"), str(tmp_path), "missing")

    rows = [line.split() for line in done.stdout.splitlines()[1:]]
    assert rows == [[str(2 * it), "s", f"tests/test_{it}.py"] for it in range(11, 1, -1)]
