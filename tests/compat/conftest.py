"""These tests run programs written for etcd against kvraft."""

import os
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.compat.leader_kills import leaders_killed
from tests.compat.programs import LIMIT_S
from tests.harness import tools
from tests.harness.cluster import Cluster, Tls

TIMEOUT_S = 1200
"""The first test that needs a program also installs or compiles it."""


def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.timeout(TIMEOUT_S))


@pytest.fixture(scope="session")
def etcdctl() -> Path:
    return tools.etcdctl()


@pytest.fixture(scope="session")
def new_cluster(tmp_path_factory):
    """Return a function that describes a cluster of "kvraft" or "etcd", which `with` starts.

    `tls` is a folder from `issue_certificates`.
    With KVRAFT_TEST_STORE=etcd, etcd replaces kvraft. That setting checks the tests themselves.
    """

    @contextmanager
    def describe(store, size=3, options=(), tls=None, *, fork=True):
        with Cluster(
            tmp_path_factory.mktemp(store),
            size,
            etcd=tools.etcd() if "etcd" in (store, os.environ.get("KVRAFT_TEST_STORE")) else None,
            options=options,
            http=True,
            metrics=True,
            tls=tls and Tls(tls / "ca.pem", tls / "server.pem", tls / "server.key"),
            fork=fork,
            limit_s=LIMIT_S,
        ) as cluster:
            yield cluster.start()

    return describe


@pytest.fixture
def start_cluster(new_cluster):
    """Return a function like `new_cluster`, whose clusters run until the end of the test."""
    with ExitStack() as stack:
        yield lambda *given, **named: stack.enter_context(new_cluster(*given, **named))


@pytest.fixture
def outage_lock():
    """While a test holds this lock, all nodes of `store` run."""
    return threading.Lock()


@pytest.fixture(
    params=[
        pytest.param("closed", marks=pytest.mark.long),
        pytest.param("leader-killed", marks=pytest.mark.long),
        "both",
    ]
)
def store(request, start_cluster, access, outage_lock):
    """A kvraft cluster that the test's fixture `access` has closed, or whose leader is killed every
    10 seconds, or both. A test may also ask for "open", which is neither.
    """
    if request.param in ("open", "leader-killed"):
        cluster = start_cluster("kvraft")
    else:
        cluster = start_cluster("kvraft", tls=access.tls)
        access.close(cluster)
    if request.param in ("open", "closed"):
        yield cluster
        return
    with leaders_killed(cluster, every_s=10, outage_lock=outage_lock) as kills:
        yield cluster
    print(f"leaders killed: {len(kills)}")
    assert len(kills) >= 2
