"""`kvraft member`, against fake nodes."""

import json

import grpc
import pytest

from kvraft.cli.admin import members
from tests.support.client.fake_members import FakeCluster
from tests.support.client.fake_node import NO_QUORUM, bare, deny, lost

pytestmark = pytest.mark.tier("slow")

N4, N5 = "n4=n4.test:4380", "n5=n5.test:4380"
SILENT = deny(grpc.StatusCode.UNAVAILABLE, "MEMBER_SILENT", message="n2 is silent")


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(members, "POLL_S", 0.001)
    made = FakeCluster()
    made.join("n1")
    made.record("n2", endpoint="n2.test:4379")
    made.record("n3")
    yield made
    made.stop()


@pytest.fixture
def node(cluster):
    return cluster.nodes["n1"]


def at_each_look(node, *steps):
    """Change one member before each list is answered, from the second on."""

    def action(fields):
        return lambda *_: node.cluster.record(**fields)

    node.script["Members"] = [lambda *_: None, *map(action, steps)]


def waits(name, reason):
    return {"name": name, "is_learner": True, "waits_for": reason}


def test_list(kvraft, cluster, node):
    cluster.record(**waits("n4", "its node"))

    rows = [line.split() for line in kvraft("member", "list").stdout.splitlines()]
    told = json.loads(kvraft("member", "list", "--json").stdout)

    assert ["n1", "voter", "n1.test:4380", node.endpoint] in rows
    assert ["n4", "learner", "n4.test:4380", "its", "node"] in rows
    assert told["confirmed"] is True
    assert told["members"][3] == {
        "name": "n4",
        "role": "learner",
        "peer_address": "n4.test:4380",
        "endpoint": None,
        "waits_for": "its node",
        "reachable": None,
        "replaces": None,
    }


def test_list_without_a_majority_says_so(kvraft, node, monkeypatch):
    monkeypatch.setattr(members, "CONFIRM_S", 0.2)
    node.cut_off()

    result = kvraft("member", "list", "--json")

    told = json.loads(result.stdout)
    assert (result.exit_code, told["confirmed"], len(told["members"])) == (0, False, 3)
    assert "may be out of date" in result.stderr


def test_add_waits_for_all_and_tells_each_reason_once(kvraft, node):
    slow = waits("n5", "its node")
    at_each_look(node, slow, slow, {"name": "n4"}, waits("n5", "the log"), {"name": "n5"})

    result = kvraft("member", "add", f"{N4},{N5}")

    assert (result.exit_code, result.stdout) == (0, "n4 is a voter, n5 is a voter\n")
    start, *reasons = result.stderr.splitlines()
    assert start.endswith("--peer-listen n4.test:4380 --join n1.test:4380")
    assert reasons == ["kvraft: n5 waits for its node", "kvraft: n5 waits for the log"]


def test_add_without_waiting(kvraft):
    result = kvraft("member", "add", N4, "--no-wait", "--json")

    assert json.loads(result.stdout) == {"voters": ["n1", "n2", "n3"], "learners": ["n4"]}
    assert "will have 4 voters" in result.stderr


def test_a_learner_that_never_comes_can_be_taken_back(kvraft, node):
    at_each_look(node, {"name": "n4"})

    result = kvraft("member", "add", N4, N5, "--wait", "0")

    assert (result.exit_code, result.stdout) == (1, "")
    assert "n5 is still a learner" in result.stderr
    assert result.stderr.endswith(
        f"addition: kvraft member remove n5 --endpoints {node.endpoint}\n"
    )


def test_an_interrupted_wait_says_what_is_left(kvraft, monkeypatch):
    def interrupt(_found):
        raise KeyboardInterrupt

    monkeypatch.setattr(members, "_has_lone_learner", interrupt)

    result = kvraft("member", "add", N4)

    assert result.exit_code == 130
    assert "interrupted: n4 is still a learner" in result.stderr


def test_the_wait_outlasts_an_outage(kvraft, node):
    at_each_look(node, {"name": "n4"})
    node.script["Members"].insert(1, SILENT)

    assert kvraft("member", "add", N4).stdout == "n4 is a voter\n"


def test_the_wait_ends_if_the_learner_is_removed(kvraft, cluster, node):
    node.script["Members"] = [lambda *_: None, lambda *_: cluster.drop("n4")]

    result = kvraft("member", "add", N4)

    assert result.exit_code == 1
    assert "has removed n4" in result.stderr


def test_a_lone_learner_is_explained_and_not_waited_for(kvraft, cluster):
    cluster.drop("n2")
    cluster.drop("n3")

    result = kvraft("member", "add", N4, "--wait", "0")

    assert (result.exit_code, result.stdout) == (0, "n4 is a learner\n")
    assert "add a third member" in result.stderr


@pytest.mark.parametrize(
    "words",
    [
        ("add", "n4"),
        ("add", "n4=n4.test"),
        ("add", N4, N4),
        ("add", N4, "--wait", "nan"),
        ("remove", "n9"),
        ("replace", "n9", N4),
        ("replace", "n3", f"{N4},{N5}"),
        ("replace", "n3", "n2=n3.test:4380"),
        ("replace", "n3", "n3=n2.test:4380"),
        ("replace", "n3", "n3=n2.test:4379"),
        ("replace", "n3", "n3=0.0.0.0:4380"),
        ("replace", "n3", "nö=n3.test:4380"),
    ],
    ids=" ".join,
)
def test_a_mistake_changes_nothing(kvraft, cluster, words):
    result = kvraft("member", *words)

    assert (result.exit_code, cluster.changes) == (1, [])
    assert result.stderr.startswith("kvraft: error: ")


def test_remove_notes_an_even_number(kvraft, node):
    first, second = kvraft("member", "remove", "n3"), kvraft("member", "remove", "n2", "--single")

    assert (first.stdout, second.stdout) == ("n3 was removed\n", "n2 was removed\n")
    assert ("has 2 voters" in first.stderr, second.stderr) == (True, "")
    assert [each.allow_single for each in node.named("RemoveMember")] == [False, True]


def test_remove_goes_on_if_its_endpoint_ends_before_the_answer(kvraft, cluster, node):
    other = cluster.join("n2")
    node.script["RemoveMember"] = [lost(node.die)]

    result = kvraft("member", "remove", "n1", "--endpoints", f"{node.endpoint},{other.endpoint}")

    assert (result.exit_code, result.stdout) == (0, "n1 was removed\n")


def test_a_removal_that_cannot_be_settled_stays_unknown(kvraft, node):
    node.script["RemoveMember"] = [bare(grpc.StatusCode.UNAVAILABLE), NO_QUORUM, SILENT]

    result = kvraft("member", "remove", "n3")

    assert result.exit_code == 3
    assert "see kvraft member list" in result.stderr


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("member", "promote", "n4"), "promotes learners automatically"),
        (("member", "update", "n4"), "at its new address"),
        (("member", "rm", "n4"), "'kvraft member remove'"),
        (("member", "new"), "'kvraft member add'"),
        (("members",), "'kvraft member list'"),
        (("force-leave", "n4"), "'kvraft member remove'"),
    ],
)
def test_habits_from_other_stores(kvraft, words, told):
    result = kvraft(*words)

    assert result.exit_code == 1
    assert told in result.stderr
