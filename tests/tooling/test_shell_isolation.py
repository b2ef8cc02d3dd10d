"""The project's own tests reach neither the shell's cluster nor the default ports."""

import os
import socket

import pytest

from kvraft.cli.ui.options import endpoints_of
from kvraft.cli.ui.reachability import DEFAULT_ENDPOINTS
from kvraft_client._config.port_check import host_and_port
from tests.harness.commands import run_python
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

HIDDEN = ("KVRAFT_TOKEN", "KVRAFT_TLS_CA", "KVRAFT_CLUSTER", "KVRAFT_JOIN", "ETCDCTL_ENDPOINTS")


def test_a_command_without_endpoints_reaches_no_cluster():
    endpoint = endpoints_of(None)

    assert endpoint not in DEFAULT_ENDPOINTS
    assert os.environ.keys().isdisjoint(HIDDEN)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(host_and_port(endpoint)).close()


def test_the_variables_of_the_shell_are_replaced():
    test = f"{__file__}::{test_a_command_without_endpoints_reaches_no_cluster.__name__}"
    with socket.create_server(("127.0.0.1", 0)) as server:
        shell = dict.fromkeys(("KVRAFT_ENDPOINTS", *HIDDEN), f"127.0.0.1:{server.getsockname()[1]}")
        done = run_python(
            "-m", "pytest", "-q", "-p", "no:cacheprovider", test, cwd=ROOT, env=os.environ | shell
        )

    assert done.returncode == 0, done.stdout + done.stderr
