"""The commands of the tutorial, run in a shell in the order of the page."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from doc_examples import blocks, run_python

TUTORIAL = (Path(__file__).resolve().parents[2] / "docs/tutorial.md").read_text()
STEPS = [
    (command, output.splitlines())
    for block in blocks(TUTORIAL, "console")
    for command, output in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.MULTILINE)
]
INSTALLATION = ("make up", ". .venv/bin/activate", "pip install -e '.[chaos]'", "make down")
"""The test environment and the `cluster` fixture replace these commands."""


@pytest.mark.slow
def test_the_tutorial_does_what_it_says(cluster, tmp_path):
    programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": programs, "KVRAFT_ENDPOINTS": cluster.endpoints}
    (code,) = blocks(TUTORIAL, "python")

    assert run_python(code, cluster) == "withdrawn\nrejected, the balance is 25\n"
    for command, expected in STEPS:
        if command not in INSTALLATION:
            done = subprocess.run(
                ["sh", "-c", command],
                cwd=tmp_path,
                env=environment,
                capture_output=True,
                text=True,
                check=False,
            )
            assert done.returncode == 0, (command, done.stdout, done.stderr)
            assert set(expected) <= set(done.stdout.splitlines()), command
    assert (tmp_path / "runs/tutorial/timeline.html").exists()
