"""A slow scan of /proc, or a lack of threads, does not let a command outlast its lock."""

import signal
import subprocess
import sys

import pytest

from tests.harness.waiting import LIMIT_S

pytestmark = pytest.mark.tier("slow")

SLOW_SCAN = """
import os, threading, time
from kvraft.cli.locks import child

job = child.Child(["sleep", "20"], os.environ, 5.0)
scan, kill_at = child.descendants_of, time.monotonic() + 0.1

def scan_until_the_command_exits(*arguments, **options):
    while job._process.returncode is None:
        time.sleep(0.01)
    return scan(*arguments, **options)

child.descendants_of = scan_until_the_command_exits
threading.Thread(target=job.end, args=(lambda: kill_at - time.monotonic(),)).start()
raise SystemExit(job.wait(print))
"""
NO_THREADS = """
import os, threading, time
from unittest.mock import Mock
from kvraft.cli.locks import child, supervision

lost = Mock(held=False)
lost.lease.deadline, lost.lease._caller.now = time.monotonic() + 60, time.monotonic
command = supervision.SupervisedCommand(None, "job", lost, 30.0)
job, start = child.Child(["sleep", "20"], os.environ, 30.0), threading.Thread.start

def start_only_from_the_main_thread(thread):
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("can't start new thread")
    start(thread)

threading.Thread.start = start_only_from_the_main_thread
threading.Thread(target=command._guard, args=(job, Mock())).start()
raise SystemExit(job.wait(print))
"""


def status_of(supervisor):
    command = [sys.executable, "-c", supervisor]
    return subprocess.run(command, timeout=LIMIT_S, check=False).returncode


def test_the_command_is_killed_at_the_deadline_during_a_scan():
    assert status_of(SLOW_SCAN) == 128 + signal.SIGKILL


def test_the_command_is_stopped_although_no_thread_can_start():
    assert status_of(NO_THREADS) == 128 + signal.SIGTERM
