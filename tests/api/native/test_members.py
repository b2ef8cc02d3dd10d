"""Membership changes in a cluster that has not recorded its members' peer addresses yet."""

import pytest

from kvraft.api.native.members import RETRY_FOR_S
from kvraft.core.checks.members import successor, with_addresses
from kvraft.replica.cluster.reconfiguration import BUSY
from kvraft.v1 import cluster_pb2
from tests.support.nodes.grpc_wire import failing
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio

ADDRESSES = {"n1": "a:4380", "n2": "b:4380", "n3": "c:4380"}


class NewNode(ScriptedNode):
    """A node whose leader records the addresses after the first attempt of a change."""

    def read_barrier(self, deadline, done, reads=1):
        self.attempts += 1
        if self.attempts == 2:
            present = self.store.configuration
            self.apply(with_addresses(successor(present, present.peers), ADDRESSES))
        super().read_barrier(deadline, done, reads)

    def submit(self, command, deadline, done, connection=""):
        if self.store.configuration.generation:
            super().submit(command, deadline, done, connection)
        else:
            done(BUSY)


@pytest.fixture
def node():
    node = NewNode().form()
    node.attempts = 0
    return node


def add(wire, **addresses):
    return wire.cluster.AddMembers(cluster_pb2.AddMembersRequest(peer_addresses=addresses))


def replace(wire, old, name, address):
    request = cluster_pb2.ReplaceMemberRequest(old_name=old, name=name, peer_address=address)
    return wire.cluster.ReplaceMember(request)


async def test_a_replacement_by_the_same_name_and_address_changes_nothing(wire):
    await replace(wire, "n3", "n3", "c:4380")

    assert not wire.node.submitted


async def test_adding_an_existing_member_changes_nothing(wire):
    await add(wire, n1="a:4380")

    assert not wire.node.submitted


@pytest.mark.parametrize(
    "change",
    [lambda wire: add(wire, n4="a:4380"), lambda wire: replace(wire, "n3", "n4", "a:4380")],
)
async def test_a_new_member_cannot_take_the_address_of_another_member(wire, change):
    refused = await failing(change(wire))

    assert refused.message == "cannot add n4: a:4380 is already the address of n1"
    assert not wire.node.submitted


async def test_a_change_is_refused_in_time_while_other_changes_keep_the_leader_busy(wire):
    node, began = wire.node, wire.node.now()
    node.clock = lambda: began + len(node.submitted) * RETRY_FOR_S * 0.4

    def refuse(command, deadline, done, connection=""):
        node.submitted.append((command, deadline))
        done(BUSY)

    node.submit = refuse
    refused = await failing(add(wire, n4="d:4380"))

    assert (refused.message, len(node.submitted)) == (BUSY.message, 3)


async def test_a_member_is_removed_before_a_new_member_takes_its_address(wire):
    await replace(wire, "n3", "n4", "c:4380")

    ((configuration, _),) = wire.node.submitted
    assert [it.name for it in configuration.peers] == ["n1", "n2"]
