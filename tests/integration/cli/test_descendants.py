"""The adoption of orphans while a command runs under a lock."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, os, subprocess, sys
from kvraft.cli.locks.descendants import adopting_orphans

def adopts():
    shell = subprocess.Popen(["sh", "-c", "sleep 60 >&- 2>&- & echo $!"], stdout=subprocess.PIPE)
    orphan = int(shell.communicate()[0])
    os.kill(orphan, 9)
    try:
        return os.waitpid(orphan, 0)[0] == orphan
    except ChildProcessError:
        return False

ctypes.CDLL(None).prctl(36, int(sys.argv[1]), 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
with adopting_orphans():
    print(adopts())
print(adopts())
"""


@pytest.mark.parametrize("was_subreaper", [False, True])
def test_the_previous_subreaper_flag_is_restored(was_subreaper):
    words = [sys.executable, "-c", PROGRAM, str(int(was_subreaper))]
    assert subprocess.check_output(words, text=True, timeout=60) == f"True\n{was_subreaper}\n"
