"""Membership changes in a cluster that has not recorded its members' peer addresses yet."""

import pytest

from kvraft.v1 import cluster_pb2
from tests.support.nodes.grpc_wire import failing
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio

ADDRESSES = {"n1": "a:4380", "n2": "b:4380", "n3": "c:4380"}
VOTERS = {name: (address, False) for name, address in ADDRESSES.items()}


@pytest.fixture
def node():
    node = ScriptedNode().form()
    node.addresses = dict(ADDRESSES)
    return node


def add(wire, **addresses):
    return wire.cluster.AddMembers(cluster_pb2.AddMembersRequest(peer_addresses=addresses))


def replace(wire, old, name, address):
    request = cluster_pb2.ReplaceMemberRequest(old_name=old, name=name, peer_address=address)
    return wire.cluster.ReplaceMember(request)


def proposed(wire):
    """Return the address and the learner flag of each member of the only proposed configuration."""
    ((configuration, _),) = wire.node.submitted
    return {it.name: (it.address, it.is_learner) for it in configuration.peers}


async def test_a_replacement_by_the_same_name_and_address_only_records_the_addresses(wire):
    await replace(wire, "n3", "n3", "c:4380")

    assert proposed(wire) == VOTERS
    assert not wire.node.submitted[0][0].replacements


async def test_adding_an_existing_member_only_records_the_addresses(wire):
    await add(wire, n1="a:4380")

    assert proposed(wire) == VOTERS


async def test_a_new_member_cannot_take_the_address_of_another_member(wire):
    added = await failing(add(wire, n4="a:4380"))
    replaced = await failing(replace(wire, "n3", "n4", "a:4380"))

    assert added.message == replaced.message == "cannot add n4: a:4380 is already the address of n1"
    assert not wire.node.submitted


async def test_a_member_is_removed_before_a_new_member_takes_its_address(wire):
    await replace(wire, "n3", "n4", "c:4380")

    assert proposed(wire).keys() == {"n1", "n2"}
