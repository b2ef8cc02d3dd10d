"""The tests of `make interop`. Each client and server starts on first use, and serves all tests."""

from contextlib import ExitStack, closing
from functools import cache

import nginx
import pytest
from interop import builds, servers
from interop.drivers import Driver
from required_programs import missing


@pytest.fixture(scope="session")
def driver_of(tmp_path_factory):
    """Return the running client of a name; skip the test if its toolchain is missing."""
    attempted = set()
    with ExitStack() as stack:

        @cache
        def start(name):
            builds.require_tools(name)
            assert name not in attempted, f"{name} failed to build in an earlier test"
            attempted.add(name)
            command = builds.build(name, tmp_path_factory.mktemp(name))
            return stack.enter_context(closing(Driver(name, command)))

        yield start


@pytest.fixture(scope="session")
def node_of(tmp_path_factory):
    """Return the node that serves a configuration or a proxy."""
    certificates = tmp_path_factory.mktemp("certificates")
    servers.issue_certificates(certificates)
    with ExitStack() as stack:

        @cache
        def start(name):
            node = servers.Node(name, tmp_path_factory.mktemp(name), certificates)
            stack.callback(node.stop)
            node.start()
            return node

        yield lambda name: start(servers.PROXIES.get(name, name))


@pytest.fixture(scope="session")
def target_of(node_of, tmp_path_factory):
    """Return the address of a node or a proxy; skip the test if nginx is missing."""
    with ExitStack() as stack:

        @cache
        def start(name):
            if name not in servers.PROXIES:
                return node_of(name).target
            if nginx.BINARY is None:
                missing("nginx")
            folder = tmp_path_factory.mktemp(name)
            return stack.enter_context(servers.nginx_before(node_of(name).target, folder))

        yield start
