"""Listing, adding and removing members, and what is known of the outcome."""

import pickle

import grpc
import pytest

from kvraft.v1 import cluster_pb2
from kvraft_client import Client, InvalidRequest, Member, NoQuorum, OutcomeUnknown
from tests.support.client.fake_members import FakeCluster
from tests.support.client.fake_node import bare, deny, lost

LOST = lost(bare(grpc.StatusCode.UNAVAILABLE))
INVALID = deny(grpc.StatusCode.INVALID_ARGUMENT, "INVALID")
NEW = {"n4": "n4.test:4380"}


@pytest.fixture
def node():
    cluster = FakeCluster()
    yield cluster.join("n1")
    cluster.stop()


def test_members_have_all_fields(node, connect):
    node.cluster.record("n2", is_learner=True, waits_for="its node", disk_id="", command_version=4)

    assert connect(node).members() == [
        Member("n1", peer_address="n1.test:4380", endpoint=node.endpoint, disk_id="0f"),
        Member("n2", is_learner=True, peer_address="n2.test:4380", waits_for="its node",
               command_version=4),
    ]  # fmt: skip


@pytest.mark.usefixtures("few_tries")
def test_an_old_list_must_be_asked_for(node, connect):
    node.cut_off()
    kv = connect(node)

    with pytest.raises(NoQuorum):
        kv.members()
    assert [each.name for each in kv.members(consistency="serializable")] == ["n1"]


def test_a_status_names_voters_and_learners(node, connect):
    told = cluster_pb2.StatusResponse(voters=["n1", "n2"], learners=["n3"])
    node.script["Status"] = [lambda *_: told]

    (status,) = connect(node).status(timeout=30)

    assert (status.voters, status.learners) == (("n1", "n2"), ("n3",))
    assert pickle.loads(pickle.dumps(status)) == status


def test_adding_is_repeated_if_its_answer_is_lost(node, connect):
    node.script["AddMembers"] = [LOST]

    connect(node).add_members(NEW)

    assert [dict(each.peer_addresses) for each in node.named("AddMembers")] == [NEW, NEW]


def test_a_refused_copy_says_nothing_of_the_first(node, connect):
    node.script["AddMembers"] = [LOST, INVALID, INVALID]
    kv = connect(node)

    with pytest.raises(OutcomeUnknown):
        kv.add_members(NEW)
    with pytest.raises(InvalidRequest):
        kv.add_members(NEW)


def test_removing_is_not_repeated(node, connect):
    node.cluster.record("n2")
    node.script["RemoveMember"] = [LOST]
    kv = connect(node)

    with pytest.raises(OutcomeUnknown):
        kv.remove_member("n2")
    with pytest.raises(InvalidRequest) as raised:
        kv.remove_member("n2", allow_single=True)

    assert raised.value.reason == "MEMBER_UNKNOWN"
    assert [each.allow_single for each in node.named("RemoveMember")] == [False, True]


def test_wrong_arguments_are_not_sent(node, connect):
    kv = connect(node)

    for wrong in ("n4=n4.test:4380", ["n4"], {"n4": 4380}):
        with pytest.raises(TypeError, match="HOST:PORT"):
            kv.add_members(wrong)
    with pytest.raises(InvalidRequest):
        kv.add_members({})
    with pytest.raises(TypeError, match="name"):
        kv.remove_member(None)
    assert node.calls == []


def test_a_store_in_memory_keeps_its_one_member(store, connect):
    kv = connect(store, discover=True)

    with pytest.raises(InvalidRequest, match="a store in memory has one node"):
        kv.add_members(NEW)
    with pytest.raises(InvalidRequest, match="the only voter"):
        kv.remove_member("memory", allow_single=True)

    assert [(each.name, each.is_learner) for each in kv.members()] == [("memory", False)]
    assert kv.status(timeout=30)[0].voters == ("memory",)


def test_a_poll_that_began_before_a_redirection_does_not_close_the_new_connection(kvraft_store):
    with Client(kvraft_store.endpoints) as kv:
        kv.put("k", "v")
        caller = kv._caller
        channel = caller.channels.get(address := caller.preferred)

        caller.channels.close_all_but({"the earlier cluster:4379"})

        assert caller.channels.get(address) is channel
