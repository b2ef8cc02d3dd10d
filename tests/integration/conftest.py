"""A local cluster of three real processes, on ports of its own, for a whole test module."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from forked_node import ForkedNode
from processes import start

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import LocalCluster
from kvraft.config import PORT_STEP
from kvraft_chaos import cluster as chaos_cluster
from kvraft_chaos.machine import free_base_port


@pytest.fixture(scope="module", autouse=True)
def _forked_nodes() -> Iterator[None]:
    """Nodes of clusters cost little to start, unless a command starts them.

    Only here: other suites give the cluster programs that are no nodes.
    """
    with pytest.MonkeyPatch.context() as patch:
        for module in local_cluster, chaos_cluster:
            forking = SimpleNamespace(**{**vars(subprocess), "Popen": ForkedNode})
            patch.setattr(module, "subprocess", forking)
        yield


@pytest.fixture
def idle_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """A cluster that is not started; running nodes are stopped at the end."""
    cluster = local_cluster.describe(tmp_path / ".kvraft", 3, free_base_port(3, PORT_STEP))
    yield cluster
    local_cluster.stop(list(cluster.nodes))


@pytest.fixture
def cluster(idle_cluster: LocalCluster) -> LocalCluster:
    """Three running nodes that answer."""
    start(idle_cluster)
    return idle_cluster


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three running nodes for all tests of a module."""
    directory = tmp_path_factory.mktemp("module") / ".kvraft"
    cluster = local_cluster.describe(directory, 3, free_base_port(3, PORT_STEP))
    try:
        start(cluster)
        yield cluster
    finally:
        local_cluster.stop(list(cluster.nodes))
