"""The tests of `make compat`, which run programs written for etcd against kvraft."""

import os
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest
from compat import clusters, tools

TIMEOUT_S = 1200
"""The first test that needs a program also installs or compiles it."""


def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.is_relative_to(tools.HERE):
            item.add_marker(pytest.mark.timeout(TIMEOUT_S))


@pytest.fixture(scope="session")
def etcd() -> Path:
    return tools.etcd_program("etcd")


@pytest.fixture(scope="session")
def etcdctl() -> Path:
    return tools.etcd_program("etcdctl")


@pytest.fixture(scope="session")
def build_go(tmp_path_factory):
    """Return a function that compiles a Go package of this directory, such as `./failover`."""
    return cache(lambda package: tools.build_go(package, tmp_path_factory.mktemp("go") / "program"))


@pytest.fixture(scope="session")
def new_cluster(request, tmp_path_factory):
    """Return a function that describes a cluster of "kvraft" or "etcd", which `with` starts.

    With KVRAFT_TEST_STORE=etcd, etcd replaces kvraft. That setting checks the tests themselves.
    """

    def describe(store, size=3, options=(), tls=None):
        folder = tmp_path_factory.mktemp(store)
        if "etcd" in (store, os.environ.get("KVRAFT_TEST_STORE")):
            etcd = request.getfixturevalue("etcd")
            return clusters.etcd_cluster(etcd, folder, size, options, tls)
        return clusters.kvraft_cluster(folder, size, options, tls)

    return describe


@pytest.fixture
def start_cluster(new_cluster):
    """Return a function like `new_cluster`, whose clusters run until the end of the test."""
    with ExitStack() as stack:
        yield lambda *given, **named: stack.enter_context(new_cluster(*given, **named))


@pytest.fixture(
    params=[
        pytest.param("closed", marks=pytest.mark.long),
        pytest.param("leader-killed", marks=pytest.mark.long),
        "both",
    ]
)
def store(request, start_cluster, access):
    """A kvraft cluster that the test's fixture `access` has closed, or whose leader is killed every
    10 seconds, or both. A test may also ask for "open", which is neither.
    """
    if request.param in ("open", "leader-killed"):
        cluster = start_cluster("kvraft")
    else:
        cluster = start_cluster("kvraft", tls=access.tls)
        access.close(cluster, request.getfixturevalue("etcdctl"))
    if request.param in ("open", "closed"):
        yield cluster
        return
    with clusters.leaders_killed(cluster, every_s=10) as kills:
        yield cluster
    print(f"leaders killed: {len(kills)}")
    assert len(kills) >= 2
