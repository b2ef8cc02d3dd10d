"""The measured share of processor time that processes got."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvraft_chaos.cluster.cpu_wait import ProcessorShare
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

BUSY = "import os, sys\nos.sched_setaffinity(0, {int(sys.argv[1])})\nwhile True: pass"


@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="the kernel does not tell")
def test_processes_on_one_processor_wait_for_each_other():
    processor = str(min(os.sched_getaffinity(0)))
    with ExitStack() as stack:
        busy = []
        for _ in range(4):
            command = [sys.executable, "-c", BUSY, processor]
            busy.append(stack.enter_context(subprocess.Popen(command)))
            stack.callback(busy[-1].kill)
        share = ProcessorShare(each.pid for each in busy)

        until(lambda: (share.percent() or 100) < 50)


def test_without_processes_there_is_no_share():
    assert ProcessorShare([]).percent() is None


def test_a_process_may_end_while_it_is_looked_at(monkeypatch):
    def gone(_self):
        raise ProcessLookupError(3, "No such process")

    monkeypatch.setattr(Path, "iterdir", gone)

    assert ProcessorShare([os.getpid()]).percent() is None
