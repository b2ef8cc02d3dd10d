"""A pytest plugin that keeps the tests away from the clusters of the person who runs them."""

import os
import socket

import pytest

from kvraft.config.table import SETTINGS
from kvraft.pytest_plugin import ENDPOINTS, hide_client_variables


def pytest_configure(config: pytest.Config) -> None:
    """Replace the shell's variables, before any test is imported or any process is started."""
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    hide_client_variables(patch)
    of_nodes = {each.variable for each in SETTINGS.values()}
    for name in [*os.environ]:
        if name in of_nodes or name.startswith(("ETCD_", "ETCDCTL_", "PATRONI_")):
            patch.delenv(name)

    # Without the variable, commands would use the default ports, where `make up` leaves a cluster.
    # A port that is bound without listening refuses connections, and no server can take it.
    closed = socket.socket()
    config.add_cleanup(closed.close)
    closed.bind(("127.0.0.1", 0))
    patch.setenv(ENDPOINTS, f"127.0.0.1:{closed.getsockname()[1]}")
