"""Large writes postpone a snapshot, but only while memory and disk space are ample."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import Entry, Put, Txn
from kvraft.core.format.encoding import encode_entry
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.peer_messages import WritingSnapshot, encode

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
LIMITS = ReplicaLimits(
    snapshot_log_bytes=100 * KIB,
    snapshot_postponed_bytes=400 * KIB,
    large_write_bytes=5 * KIB,
    entry_overhead_bytes=0,
)
LARGE = (Put(b"k", bytes(10 * KIB)),)
SMALL = tuple(Put(b"%d" % number, bytes(KIB)) for number in range(10))


class Node:
    def __init__(self, rig):
        self.rig = rig
        rig.bootstrap()
        self.check()

    def check(self, used=100 * MIB, limit=GIB, free_mib=10_000):
        self.rig.set_disk(free_mib)
        self.rig.replica.resources.pace_snapshots(used, limit)

    def has_begun(self):
        self.rig.tick()
        return bool(self.rig.consensus.sinks)

    def write(self, commands):
        self.rig.consensus.applied_index += 1
        payload = encode_entry(Entry(None, commands))
        self.rig.replica.apply(self.rig.consensus.applied_index, payload)

    def entries_until_snapshot(self, commands):
        """Return how many entries, of about 10 KiB each, make the next snapshot begin."""
        count = 0
        while not self.has_begun():
            self.write(commands)
            count += 1
        self.rig.consensus.sinks.pop().committed()
        return count


@pytest.fixture
def node(make_rig):
    """A node with a history of about 150 KiB, which each snapshot has to write again."""
    node = Node(make_rig(limits=LIMITS))
    for _ in range(15):
        node.write(LARGE)
    node.rig.replica.take_snapshot(node.rig.deadline, lambda _: None)
    assert node.entries_until_snapshot(LARGE) == 0
    return node


def test_large_writes_postpone_each_snapshot_up_to_the_limit(node):
    assert [node.entries_until_snapshot(LARGE) for _ in range(2)] == [40, 40]


@pytest.mark.parametrize("commands", [SMALL, (Txn(None, SMALL),)], ids=["batch", "transaction"])
def test_small_writes_postpone_nothing_even_in_large_entries(node, commands):
    assert node.entries_until_snapshot(commands) == 10


def test_the_log_stays_smaller_than_the_snapshot(make_rig):
    node = Node(make_rig(limits=LIMITS))
    refused = (replace(LARGE[0], lease_id=77),)
    assert node.entries_until_snapshot(refused) == 10


@pytest.mark.parametrize(
    "shortage",
    [{"used": 513 * MIB}, {"limit": 300 * MIB}, {"limit": 0}, {"used": 0}, {"free_mib": 1_000}],
    ids=str,
)
def test_a_node_that_gets_short_takes_its_snapshot_at_once(node, shortage):
    rig = node.rig
    rig.consensus.known["n2"] = rig.consensus.hello("n2")
    for _ in range(25):
        node.write(LARGE)
        assert not node.has_begun()
    rig.replica.on_peer_message("n2", encode(WritingSnapshot()))

    node.check(**shortage)

    assert node.entries_until_snapshot(LARGE) == 0, "it does not wait for its turn either"
    rig.tick(2)
    assert node.entries_until_snapshot(LARGE) < 15
