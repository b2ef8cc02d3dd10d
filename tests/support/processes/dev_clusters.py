"""Steps for the tests of `kvraft cluster start`. All other tests use the harness's cluster."""

import os
import signal

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft_chaos.proxy.toxiproxy_client import find_binary
from tests.harness.paths import ROOT

TOXIPROXY_SERVERS = ("embedded", "real")


def choosing(server):
    """Return the environment variables that make `--proxied` use one of `TOXIPROXY_SERVERS`."""
    if server == "embedded":
        return {"TOXIPROXY_URL": "embedded"}
    if (binary := find_binary(os.environ, ROOT / ".tools")) is None:
        pytest.skip("no toxiproxy-server found (scripts/install_toxiproxy.sh builds it)")
    return {"TOXIPROXY_URL": "", "TOXIPROXY_BIN": binary}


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
