"""A fixture for `kvraft lock` and `kvraft once` as real processes, on a real cluster."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from kvraft.cli.locks.descendants import descendants_of


@pytest.fixture
def machine(cluster, tmp_path):
    """Start `kvraft WORDS` in the test's folder, without a terminal; `by` is what runs it."""
    started = []

    def start(
        *words,
        endpoints=cluster.endpoints,
        env=os.environ,
        by=(),
        stderr=subprocess.PIPE,
        cwd=tmp_path,
    ):
        started.append(
            subprocess.Popen(
                [*by, sys.executable, "-m", "kvraft", *words],
                cwd=cwd,
                env={**env, "KVRAFT_ENDPOINTS": endpoints},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                text=True,
                start_new_session=True,
            )
        )
        return started[-1]

    yield start
    for process in started:
        if process.poll() is None:
            for each in descendants_of(process.pid):
                each.signal(signal.SIGKILL)
            process.kill()
        process.wait()
        with suppress(AttributeError):  # it has no pipe
            process.stderr.close()
