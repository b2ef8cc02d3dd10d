"""The HTTP paths with which kubeadm and Kubernetes' probes check an etcd server."""

from dataclasses import replace

import pytest
import pytest_asyncio

from kvraft.api.etcd.services import EtcdServices
from kvraft.api.monitoring.health import Health
from kvraft.frontends.http.etcd import CHECK_PATHS
from kvraft.node.in_memory import MemoryNode
from tests.support.nodes.http_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


@pytest_asyncio.fixture
async def http():
    node = MemoryNode()
    async with serving(node=node, etcd=EtcdServices) as running:
        yield running
    node.environment.stop()


async def failing(http):
    statuses = {path: (await http.ask("GET", path)).status for path in CHECK_PATHS}
    assert {*statuses.values()} <= {200, 503}
    return {path for path, status in statuses.items() if status != 200}


async def test_the_checks_answer_under_any_host_name(http):
    for path in ("/version", "/health", *CHECK_PATHS):
        assert (await http.ask("GET", path, Host="etcd.example:2379")).status == 200, path
    assert (await http.ask("GET", "/v1/kv/a", Host="etcd.example:2379")).status == 421
    verbose = await http.ask("GET", "/readyz/non_learner?verbose")
    assert verbose.body == b"[+]non_learner ok\nok\n"
    assert (await http.ask("GET", "/readyz/other")).status == 404


async def test_a_node_without_a_quorum_serves_local_reads_once_it_has_caught_up(http, monkeypatch):
    assert await failing(http) == set()
    http.node.quorum_reachable = lambda: False
    assert await failing(http) == {"/readyz/linearizable_read"}
    monkeypatch.setattr(Health, "serves_locally", False)
    assert await failing(http) == {"/readyz/linearizable_read", "/readyz/serializable_read"}


async def test_a_learner_is_not_ready(http):
    status = http.node.status()
    consensus = replace(status.consensus, learners=(http.node.name,))
    http.node.status = lambda: replace(status, consensus=consensus)
    assert "/readyz/non_learner" in await failing(http)
