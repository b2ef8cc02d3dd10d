"""`kvraft status` while members change."""

import json

import pytest

from kvraft.cli.admin.status import best_informed, print_nodes
from kvraft.v1 import cluster_pb2
from kvraft_client._results.cluster import NodeStatus
from tests.support.client.fake_members import FakeCluster

pytestmark = pytest.mark.tier("slow")

THREE = ("n1", "n2", "n3")


def tell(node, **told):
    """Let the node answer `status` so, once."""
    answer = cluster_pb2.StatusResponse(header=node.header(), **told)
    node.script["Status"] = [lambda _request, _context: answer]


@pytest.mark.parametrize(
    ("voters", "learners", "said"),
    [
        ((), (), ""),
        (THREE, (), ""),
        (THREE, ("n4", "n5"), "kvraft: voters: n1, n2, n3; learners: n4, n5\n"),
        (
            ("n1", "n2"),
            (),
            (
                "kvraft: voters: n1, n2\nkvraft: warning: 2 voters tolerate no more failures "
                "than 1: add or remove a member\n"
            ),
        ),
    ],
)
def test_an_unfinished_change_is_reported(kvraft, node, voters, learners, said):
    tell(node, voters=voters, learners=learners, quorum_reachable=True)
    result = kvraft("status")

    assert (result.exit_code, result.stderr) == (0, said)


def test_json_has_the_members_and_keeps_the_role(kvraft, node):
    tell(node, role=cluster_pb2.ROLE_FOLLOWER, voters=("n2", "n3"), learners=("n1",))
    (status,) = json.loads(kvraft("status", "-o", "json").stdout)["nodes"]
    told = {"role": "follower", "voters": ["n2", "n3"], "learners": ["n1"], "is_learner": True}

    assert status == status | told


def test_a_node_without_a_vote_is_not_said_to_have_lost_its_quorum(capsys):
    learner = NodeStatus("a:1", name="n4", role="rejoining", voters=THREE, learners=("n4",))
    print_nodes([learner, NodeStatus("b:1", name="n5", role="rejoining")])
    shown = capsys.readouterr().out

    assert "quorum" not in shown
    assert "learner" in next(line for line in shown.splitlines() if "n4" in line)
    assert "no member yet" in next(line for line in shown.splitlines() if "n5" in line)


def test_the_members_are_those_of_the_newest_log():
    deposed = NodeStatus("a:1", term=3, last_index=99, voters=(*THREE, "n4"))
    behind = NodeStatus("b:1", term=4, last_index=50, voters=THREE, learners=("n4",))
    leader = NodeStatus("c:1", term=4, last_index=60, voters=THREE, quorum_reachable=True)
    absent = NodeStatus("d:1", error="refused")

    assert best_informed([deposed, behind, leader, absent]) is leader
    assert best_informed([absent]) is None


@pytest.fixture
def grown():
    cluster = FakeCluster()
    for name in THREE:
        cluster.join(name)
    yield cluster
    cluster.stop()


@pytest.mark.parametrize(
    ("options", "variable", "shown"),
    [((), "", ["n1"]), (("--all",), "", [*THREE]), ((), "true", [*THREE])],
)
def test_all_adds_the_members_beyond_the_endpoints(
    kvraft, grown, monkeypatch, *, options, variable, shown
):
    monkeypatch.setenv("KVRAFT_STATUS_ALL", variable)
    first = grown.nodes["n1"]
    tell(first, voters=THREE)
    result = kvraft("status", "--endpoints", first.endpoint, "-o", "json", *options)

    assert [each["name"] for each in json.loads(result.stdout)["nodes"]] == shown


def test_all_shows_a_stopped_member_once(kvraft, grown):
    first, second, _ = grown.nodes.values()
    tell(first, voters=THREE)
    second.stop()
    result = kvraft(
        "status", "--endpoints", f"{first.endpoint},{second.endpoint}", "--all", "--json"
    )

    assert ["error" in each for each in json.loads(result.stdout)["nodes"]] == [False, True, False]
