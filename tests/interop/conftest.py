"""Each client and server starts on first use, and serves all tests of a file."""

from contextlib import ExitStack, closing
from functools import cache
from subprocess import CalledProcessError

import pytest

from tests.harness import tools
from tests.interop import servers
from tests.interop.drivers import Driver, Target


@pytest.fixture(scope="module")
def driver_of():
    """Return the running client of a name; skip the test if its toolchain is missing."""
    failures = {}
    with ExitStack() as stack:

        @cache
        def start(name):
            if name not in failures:  # otherwise every test would repeat the build
                try:
                    return stack.enter_context(closing(Driver(name, tools.grpc_client(name))))
                except CalledProcessError as error:
                    failures[name] = error
            raise failures[name]

        yield start


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates")
    servers.issue_certificates(folder)
    return folder


@pytest.fixture(scope="module")
def node_of(certificates, tmp_path_factory):
    """Return the node that serves a configuration or a proxy."""
    with ExitStack() as stack:

        @cache
        def start(name):
            folder = tmp_path_factory.mktemp(name)
            return stack.enter_context(servers.single_node(name, folder, certificates))

        yield lambda name: start(servers.PROXIES.get(name, name))


@pytest.fixture(scope="module")
def target_of(node_of, certificates, tmp_path_factory):
    """Return the address of a node or a proxy; skip the test if nginx is missing."""
    with ExitStack() as stack:

        @cache
        def start(name):
            node = Target(node_of(name).endpoint, certificates if "tls" in name else None)
            if name not in servers.PROXIES:
                return node
            tools.require("nginx")
            return stack.enter_context(servers.nginx_before(node, tmp_path_factory.mktemp(name)))

        yield start
