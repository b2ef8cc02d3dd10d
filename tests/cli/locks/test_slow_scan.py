"""A slow scan of /proc does not let a command outlive its lock."""

import signal
import subprocess
import sys

import pytest

from tests.harness.waiting import LIMIT_S

pytestmark = pytest.mark.tier("slow")

SUPERVISOR = """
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


def test_the_command_is_killed_at_the_deadline_during_a_scan():
    done = subprocess.run([sys.executable, "-c", SUPERVISOR], timeout=LIMIT_S, check=False)

    assert done.returncode == 128 + signal.SIGKILL
