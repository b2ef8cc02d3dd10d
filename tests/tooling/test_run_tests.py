"""`make test` ends with its failures and one total, however its parts end."""

import os
import signal
import subprocess
import sys

import pytest

from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import LIMIT_S, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

HEADER = """
import os, pathlib, pytest, subprocess, time
def start_child():
    pathlib.Path("pid").write_text(str(subprocess.Popen(["sleep", "300"]).pid))
    os.rename("pid", "child")
"""
GOOD = "def test_a(): pass\ndef test_b(): pytest.skip()"
BAD = """
@pytest.fixture
def broken():
    yield
    raise OSError
def test_call(): assert 1 + 1 == 3
def test_teardown(broken): pass
"""
WAITS = """
@pytest.fixture
def cluster():
    yield
    pathlib.Path("cleaned").touch()
def test_waits(cluster):
    start_child()
    for _ in range(3000): time.sleep(0.1)
"""


def start(folder, lint="true", **parts):
    (folder / "Makefile").write_text(f"lint:\n\t@{lint}\n")
    (folder / "pytest.ini").touch()
    for name, source in parts.items():
        (folder / f"{name}.py").write_text(HEADER + source)
    return subprocess.Popen(
        [sys.executable, ROOT / "scripts/run_tests.py", *(f"{it}={it}.py" for it in parts)],
        cwd=folder,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": ROOT, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdout=subprocess.PIPE,
        text=True,
    )


def finish(process):
    lines = process.communicate(timeout=LIMIT_S)[0].splitlines()
    assert [line for line in lines if " passed" in line or "\033" in line] == lines[-1:]
    return process.returncode, lines


def child_has_ended(folder):
    state = captured(["ps", "-o", "stat=", "-p", (folder / "child").read_text()]).stdout
    return state.strip()[:1] in ("", "Z")


def test_a_passing_run_shows_only_its_progress_and_the_total(tmp_path):
    status, lines = finish(start(tmp_path, lint="echo noise", one=GOOD, two=GOOD))

    assert (status, lines[-1]) == (0, "2 passed, 0 failed, 2 skipped")
    assert lines[0].endswith("running: lint one two")
    assert "noise" not in lines


@pytest.mark.tier("release")
def test_every_kind_of_failure_is_listed_and_counted(tmp_path):
    process = start(
        tmp_path,
        lint="echo unused import; false",
        good=GOOD,
        bad=BAD,
        uncollectable="import missing_module",
        crashes="def test_a(): start_child(); os.kill(os.getpid(), 9)\ndef test_b(): pass",
        exits="def test_a(): os._exit(0)",
        empty="",
    )
    status, lines = finish(process)

    assert status == 1
    assert lines[-8:] == [
        "FAILED lint: ended with status 2",
        "FAILED bad.py::test_call",
        "FAILED bad.py::test_teardown",
        "FAILED uncollectable.py",
        "FAILED crashes: ended with signal 9 in crashes.py::test_a (unfinished tests: 2)",
        "FAILED exits: ended with status 0 in exits.py::test_a (unfinished tests: 1)",
        "FAILED empty: ended with status 5",
        "1 passed, 7 failed, 1 skipped",
    ]
    for reason in "unused import", "1 + 1", "missing_module":
        assert any(reason in line for line in lines)
    until(lambda: child_has_ended(tmp_path))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.tier("release")
def test_an_interrupted_run_fails_and_lets_its_parts_clean_up(tmp_path, number):
    process = start(tmp_path, lint="sleep 300", waits=WAITS)
    until((tmp_path / "child").exists)
    process.send_signal(number)
    status, lines = finish(process)

    assert (status, lines[-1]) == (1, "0 passed, 2 failed, 0 skipped")
    assert lines[-2] == "FAILED waits: interrupted in waits.py::test_waits (unfinished tests: 1)"
    assert (tmp_path / "cleaned").exists()
    until(lambda: child_has_ended(tmp_path))
