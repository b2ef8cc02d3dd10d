"""A seed gives the same run in every Python version."""

import os
import sys
from pathlib import Path

import pytest

import kvraft
import kvraft_chaos.simulation
import kvraft_client
from tests.harness.commands import captured

ROOTS = [str(Path(each.__path__[0]).parent) for each in (kvraft, kvraft_chaos, kvraft_client)]
OTHER_PYTHON = os.environ.get("KVRAFT_OTHER_PYTHON", "")
"""An interpreter of another minor version that has the dependencies."""
PROGRAM = """
from kvraft_chaos.simulation.runs import run_seed
for seed in (1, 2, 3):
    run = run_seed(seed)
    print(seed, run.trace, run.operations, run.messages, run.log)
"""


@pytest.mark.skipif(not OTHER_PYTHON, reason="KVRAFT_OTHER_PYTHON names no second interpreter")
def test_another_minor_version_of_python_gives_the_same_runs():
    mine, other = (
        captured(
            [python, "-c", PROGRAM],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(ROOTS)},
            check=True,
        ).stdout
        for python in (sys.executable, OTHER_PYTHON)
    )
    assert mine == other
