"""The plugin that fails skipped tests in CI."""

import os

import pytest

from tests.harness.commands import run_python

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SKIPS = {
    "call": "def test(): pytest.skip('no tool')",
    "marker": "@pytest.mark.skipif(True, reason='no tool')\ndef test(): pass",
    "fixture": "@pytest.fixture\ndef tool(): pytest.skip('no tool')\ndef test(tool): pass",
    "module": "pytest.importorskip('missing', reason='no tool')",
}


@pytest.fixture
def run(tmp_path, pytestconfig):
    """Return a function that runs pytest on one passing test and on a file with the given code."""

    def run(code, name="test_sample.py", ci="true"):
        (tmp_path / "suite").mkdir(exist_ok=True)
        (tmp_path / "suite/test_passing.py").write_text("def test(): pass")
        (tmp_path / "suite" / name).write_text(f"import pytest\n{code}")
        variables = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": pytestconfig.rootpath}
        words = ["-m", "pytest", "-p", "tests.harness.skips"]
        return run_python(*words, cwd=tmp_path, env={**os.environ, **variables, "CI": ci})

    return run


def test_the_project_loads_the_plugin(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("tests.harness.skips")


@pytest.mark.parametrize("kind", SKIPS)
def test_a_skip_fails_only_in_ci(run, kind):
    assert run(SKIPS[kind], ci="").returncode == pytest.ExitCode.OK

    in_ci = run(SKIPS[kind])
    assert in_ci.returncode in {pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.INTERRUPTED}
    assert "no tool" in in_ci.stdout


def test_a_listed_skip_passes_in_ci(run):
    assert run(SKIPS["call"], name="test_jepsen_verdicts.py").returncode == pytest.ExitCode.OK
