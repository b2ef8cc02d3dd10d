"""The nodes of a cluster write their snapshots one after the other."""

import pytest

from kvraft.core.format.commands import Entry, Put
from kvraft.core.format.encoding import encode_entry
from kvraft.replica.limits import SNAPSHOT_DELAY_SHARE, ReplicaLimits
from kvraft.replica.peer_messages import WritingSnapshot, encode

DUE_BYTES = 120_000
NOTICE = encode(WritingSnapshot())


class Nodes:
    """Three replicas whose snapshots are due. A snapshot lasts until the test commits it."""

    def __init__(self, make_rig):
        limits = ReplicaLimits(snapshot_log_bytes=DUE_BYTES)
        self.rigs = {name: make_rig(name, limits=limits) for name in ("n1", "n2", "n3")}
        for rig in self.rigs.values():
            rig.bootstrap()
            for name in self.rigs:
                rig.consensus.known[name] = rig.consensus.hello(name)
        self.write(DUE_BYTES)

    def write(self, size):
        payload = encode_entry(Entry(None, (Put(b"k", bytes(size)),)))
        for rig in self.rigs.values():
            rig.consensus.applied_index += 1
            rig.replica.apply(rig.consensus.applied_index, payload)

    def begun_after(self, seconds):
        """Let time pass, and return the nodes that have begun a snapshot."""
        for step in range(seconds * 10):
            for rig in self.rigs.values():
                rig.tick(0.1)
                if step % 10 == 9:
                    rig.replica.send_report(0)
            for name, rig in self.rigs.items():
                sent, rig.consensus.sent = rig.consensus.sent, []
                for peer, message in sent:
                    if message == NOTICE and peer in self.rigs:
                        self.rigs[peer].replica.on_peer_message(name, message)
        return [name for name, rig in self.rigs.items() if rig.consensus.sinks]


@pytest.fixture
def nodes(make_rig):
    nodes = Nodes(make_rig)
    assert nodes.begun_after(5) == ["n1"]
    return nodes


def test_each_node_waits_for_the_snapshot_before_it(nodes):
    nodes.rigs["n1"].consensus.sinks[0].committed()
    assert nodes.begun_after(5) == ["n1", "n2"]
    nodes.rigs["n2"].consensus.sinks[0].committed()
    assert nodes.begun_after(5) == ["n1", "n2", "n3"]


def test_a_crashed_node_does_not_delay_the_other_snapshots(nodes):
    del nodes.rigs["n1"]
    assert nodes.begun_after(3) == ["n2"]


def test_the_growth_of_the_log_ends_the_wait_for_a_hung_peer(nodes):
    third = DUE_BYTES // SNAPSHOT_DELAY_SHARE // 3
    nodes.write(2 * third)
    assert nodes.begun_after(1) == ["n1", "n2"]
    nodes.write(third)
    assert nodes.begun_after(1) == ["n1", "n2", "n3"]


def test_a_requested_snapshot_does_not_wait(nodes):
    rig = nodes.rigs["n3"]
    rig.replica.take_snapshot(rig.deadline, lambda _: None)
    assert nodes.begun_after(1) == ["n1", "n3"]
