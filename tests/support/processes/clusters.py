"""The fixtures that start clusters of three real processes."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import LocalCluster
from kvraft.config.table import PORT_STEP
from kvraft_chaos.cluster import local as chaos_cluster
from kvraft_chaos.machine import free_base_port
from tests.harness.cluster import Cluster
from tests.harness.forking import ForkedNode

WITHOUT_WARNINGS = {"KVRAFT_REJOIN": "false"}


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with default settings, which the test starts itself."""
    with Cluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three running nodes."""
    with Cluster(tmp_path, environment=WITHOUT_WARNINGS) as cluster:
        yield cluster.start()


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three running nodes for all tests of a module."""
    with Cluster(tmp_path_factory.mktemp("module"), environment=WITHOUT_WARNINGS) as cluster:
        yield cluster.start()


@pytest.fixture
def dev_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """A cluster for the tests of `kvraft cluster start`, which has not started yet."""
    cluster = local_cluster.describe(tmp_path / ".kvraft", 3, free_base_port(3, PORT_STEP))
    yield cluster
    local_cluster.stop(list(cluster.nodes))


@pytest.fixture(scope="module")
def forked_nodes() -> Iterator[None]:
    """Also fork the nodes that the product starts from this process."""

    def fork(command, env, stderr, **options):
        if tuple(command[:5]) == chaos_cluster.KVRAFT and "LD_PRELOAD" not in env:
            return ForkedNode(command, env, stderr)
        return subprocess.Popen(command, env=env, stderr=stderr, **options)

    with pytest.MonkeyPatch.context() as patch:
        for module in local_cluster, chaos_cluster:
            forking = SimpleNamespace(**vars(subprocess) | {"Popen": fork})
            patch.setattr(module, "subprocess", forking)
        yield
