"""The search for the descendants of a command under a lock, with real processes."""

import os
import signal
import subprocess
import sys

import pytest

from kvraft.cli.locks.descendants import descendants_of
from kvraft.cli.process_status import PROCESSES, status_of
from tests.harness.waiting import until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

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


MAIN_THREAD_EXITS = """
import ctypes, subprocess, threading, time

threading.Thread(target=time.sleep, args=(60,)).start()
print(subprocess.Popen(["sleep", "60"]).pid, flush=True)
ctypes.CDLL(None).pthread_exit(None)
"""


def test_a_process_is_alive_until_its_last_thread_exits():
    """Linux reports such a process as a zombie, but it runs and remains its children's parent."""
    words = [sys.executable, "-c", MAIN_THREAD_EXITS]
    with subprocess.Popen(words, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            child = int(process.stdout.readline())
            until(lambda: status_of(PROCESSES / str(process.pid)).state == "Z")
            found = {each.pid: each for each in descendants_of(os.getpid())}
            assert {process.pid, child} <= found.keys()
        finally:
            os.killpg(process.pid, signal.SIGKILL)
        until(lambda: not found[process.pid].is_alive())  # although it is not reaped yet
