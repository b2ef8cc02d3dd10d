"""Learners, and an even number of voters, in probes and metrics."""

from dataclasses import replace

import grpc.aio
import pytest
import pytest_asyncio
from grpc_health.v1 import health_pb2, health_pb2_grpc

from kvraft.consensus.interface import PeerStatus
from kvraft.frontends.http import metrics
from kvraft.replica.interface import NodeStatus
from tests.support.core.states import alter
from tests.support.nodes.http_node import HttpNode, serving
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]
Health = health_pb2.HealthCheckResponse


class ChangingNode(ScriptedNode):
    """The node n1, among members that a test chooses."""

    def __init__(self) -> None:
        super().__init__()
        self.form()
        self.among("n1 n2 n3")

    def among(self, voters: str, learners: str = "") -> None:
        self._members = tuple(voters.split()), tuple(learners.split())

    def status(self) -> NodeStatus:
        status, (voters, learners) = super().status(), self._members
        others = (name for name in (*voters, *learners) if name != self.name)
        peers = tuple(PeerStatus(name, True, 5, 40) for name in others)
        seen = replace(status.consensus, voters=voters, learners=learners, peers=peers)
        return replace(status, consensus=seen)


@pytest_asyncio.fixture
async def http(monkeypatch):
    monkeypatch.setattr(metrics, "FRESH_S", 0.0)
    async with serving(node=ChangingNode()) as running:
        yield running


async def readyz(http: HttpNode) -> tuple[int, str]:
    told = await http.ask("GET", "/readyz")
    return told.status, told.body.decode()


async def scraped(http: HttpNode) -> list[str]:
    return (await http.ask("GET", "/metrics")).body.decode().splitlines()


@pytest.mark.parametrize("has_data", [True, False])
async def test_a_learner_is_alive_and_not_ready(http, has_data):
    http.node.among("n2 n3 n4", "n1")
    if not has_data:
        alter(http.node.machine, cluster_id=0)
        http.node.reachable = False
    status, text = await readyz(http)

    assert (status, text.startswith("not ready: n1 is a learner")) == (503, True)
    assert (await http.ask("GET", "/livez")).status == 200


async def test_a_health_watch_reports_that_a_learner_became_a_voter(http):
    http.node.among("n2 n3", "n1")
    async with grpc.aio.insecure_channel(http.grpc.address) as channel:
        watch = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
        assert (await watch.read()).status == Health.NOT_SERVING
        http.node.among("n1 n2 n3")
        assert (await watch.read()).status == Health.SERVING
        watch.cancel()


async def test_a_node_that_is_no_member_is_not_ready(http):
    http.node.among("n2 n3 n4")
    assert await readyz(http) == (503, "not ready: n1 is not among the members (n2, n3, n4)\n")
    http.node.among("")
    alter(http.node.machine, cluster_id=0)
    status, text = await readyz(http)
    assert (status, "`kvraft member add`" in text) == (503, True)


@pytest.mark.parametrize(
    ("voters", "learners", "said"),
    [
        ("n1", "", "ready"),
        ("n1 n2 n3", "", "ready"),
        ("n1 n2 n3", "n4 n5", "ready; learners: n4, n5"),
        ("n1 n2 n3 n4", "", "ready; 4 voters survive no more failures than 3"),
        ("n1 n2", "n3", "ready; 2 voters survive no more failures than 1; learners: n3"),
    ],
)
async def test_a_voter_is_ready_and_tells_of_an_unfinished_change(http, voters, learners, said):
    http.node.among(voters, learners)
    assert await readyz(http) == (200, f"{said}\n")


async def test_the_metrics_follow_the_members(http):
    http.node.among("n1 n2 n3", "n4")
    assert set(await scraped(http)) >= {
        "kvraft_voters 3.0",
        "kvraft_learners 1.0",
        "kvraft_is_learner 0.0",
        'kvraft_peer_is_learner{peer="n2"} 0.0',
        'kvraft_peer_is_learner{peer="n4"} 1.0',
    }
    http.node.among("n3 n4", "n1")
    lines = await scraped(http)
    assert set(lines) >= {"kvraft_voters 2.0", "kvraft_is_learner 1.0"}
    assert [line for line in lines if 'peer="n2"' in line] == []


async def test_members_that_are_not_known_are_not_counted(http):
    """Zero voters would be an even number."""
    http.node.among("")
    lines = await scraped(http)

    assert "kvraft_is_learner 0.0" in lines
    assert [line for line in lines if line.startswith(("kvraft_voters", "kvraft_learners"))] == []
