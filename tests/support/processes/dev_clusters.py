"""Steps for the tests of `kvraft cluster start`. All other tests use the harness's cluster."""

import os
import signal

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.readiness import wait_until_ready


def start(cluster, *extra, **options):
    """Start the stopped nodes and wait for them, as the command does."""
    wait_until_ready(cluster, local_cluster.start(cluster, extra, **options))


def kill(nodes):
    """Send SIGKILL to the running nodes, and wait until they have exited."""
    pids = [pid for node in nodes if (pid := node.pid()) is not None]
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    for pid in pids:
        os.waitpid(pid, 0)
