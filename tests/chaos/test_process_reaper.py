"""Whoever starts nodes and is killed leaves none of them."""

import subprocess
import sys

import pytest

from kvraft_chaos.machine import ProcessReaper
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

STARTER = """
import subprocess, sys, time
from pathlib import Path
from kvraft_chaos.machine import ProcessReaper
reaper = ProcessReaper()
reaper.watch_folder(Path(sys.argv[1]))
for _ in range(3):
    reaper.watch(subprocess.Popen(["sleep", "600"], start_new_session=True).pid)
print("started", flush=True)
time.sleep(600)
"""


def test_nodes_are_killed_when_the_process_that_started_them_dies(tmp_path):
    folder = tmp_path / "nodes"
    (folder / "n1").mkdir(parents=True)
    command = [sys.executable, "-c", STARTER, str(folder)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as starter:
        assert starter.stdout.readline() == b"started\n"
        starter.kill()
        starter.communicate(timeout=10)  # ends with the last who could write there

    until(lambda: not folder.exists())


def test_a_clean_end_leaves_the_folder_to_its_owner(tmp_path):
    """The logs may still be needed."""
    reaper = ProcessReaper()
    reaper.watch_folder(tmp_path)
    reaper.close()

    assert tmp_path.exists()
