"""Simulated clusters, and SyncObj by itself."""

import pytest

from kvraft_sim.cluster.world import World
from tests.support.consensus.raw_syncobj import Raw


@pytest.fixture
def cluster():
    """Three simulated nodes, none started; at the end their invariants must have held."""
    with World() as world:
        yield world
        assert world.violations == []


@pytest.fixture
def raw(monkeypatch):
    """A SyncObj among three, following nobody yet."""
    return Raw(monkeypatch)


@pytest.fixture
def world(cluster):
    cluster.boot("A")
    return cluster
