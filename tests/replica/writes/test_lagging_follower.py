"""A follower that is far behind comes back while writes go on; one that cannot costs little."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from kvraft.consensus.interface import Role
from kvraft.consensus.settings import Flow, Timing
from kvraft.core.format.commands import Delete, LeaseGrant, LeaseKeepAlive, Put, Txn
from kvraft.core.format.limits import ApplyLimits
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer
from kvraft.replica.writes import catch_up
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.node import ENTRY_BYTES, Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from tests.support.simulation.runs import short_runs  # noqa: F401 - a fixture

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

MIB = 1 << 20
WRITES_PER_S = 100
BATCH = 20
"""Writes that are sent together: few entries take little processor time."""
PATIENCE_S = 8.0
"""`Timing.lagging_follower_ms`, shortened. A node has as long again to load its snapshot."""


def scaled(part):
    """Return the settings of a real node, with sizes divided by `part`, or a tenth of it."""
    flow, limits = Flow(), ReplicaLimits()
    return Settings(
        replica=True,
        timing=Timing(lagging_follower_ms=int(PATIENCE_S * 1000)),
        flow=Flow(
            log_tail_bytes=flow.log_tail_bytes // part,
            snapshot_chunk_bytes=flow.snapshot_chunk_bytes * 10 // part,
            send_buffer_bytes=flow.send_buffer_bytes * 10 // part,
            apply_bytes=flow.apply_bytes * 10 // part,
            load_bytes=int(300 * MIB / part / PATIENCE_S),
            piece_bytes=flow.piece_bytes * 10 // part,
        ),
        snapshot_every=limits.snapshot_log_bytes // part // ENTRY_BYTES,
        segment_bytes=64 * MIB // part,
        bounds=Bounds(
            ApplyLimits(history_bytes=ApplyLimits().history_bytes // part),
            replace(limits, laggard_bytes=limits.laggard_bytes // part),
        ),
    )


class Cluster:
    """A part of 300 MiB of state, which is overwritten at a steady rate; C is down at first."""

    def __init__(self, world, part):
        self.world, self.leader = world, "A"
        self._value = b"v" * (200_000 // part)
        self._keys = 300 * MIB // part // len(self._value)
        self._sent = 0
        self.rate = WRITES_PER_S * len(self._value)
        """Bytes a second that the writers offer."""
        self.written_at = []
        self.waits = []
        world.boot("A")
        world.crash("C")
        while self._sent < self._keys:
            self._write(50)
            world.until(lambda: len(self.written_at) == self._sent)
        self.link("B", 1 / 0.7)  # the writes are 70 % of what the cluster can do
        self._tick()

    def link(self, name, times):
        """Make the links to a node so many times as fast as the writes."""
        for source, target in self.world.network.links:
            if target == name:
                self.world.network.links[source, target].bytes_per_second = times * self.rate

    def submit(self, command, done):
        node = self.world[self.leader]
        node.post(lambda: node.ledger.submit(command, node.ledger.now() + 5.0, done))

    def _tick(self):
        self._write(BATCH)
        self.world.scheduler.after(BATCH / WRITES_PER_S, self._tick)

    def _write(self, count):
        sent_at = self.world.now

        def done(outcome):
            if isinstance(outcome, Answer):
                self.written_at.append(self.world.now)
                self.waits.append(self.world.now - sent_at)

        for _ in range(count):
            self._sent += 1
            put = Put(b"%d" % (self._sent % self._keys), self._value)
            self.submit(Txn(None, (put,)), done)  # the value of a plain put must be a number here

    def status(self, name=None):
        return self.world[name or self.leader].ledger.status()

    def age_snapshot(self):
        """Wait until the next snapshot is almost due: the worst time to be sent the last one."""
        taken = self.status().counters["snapshots_taken"]
        self.world.until(lambda: self.status().counters["snapshots_taken"] > taken, 30.0)
        self.world.run(0.9 * self.status().state_bytes / 2 / self.rate)

    def copy_s(self):
        """Return how long the leader's snapshot takes on the link to C."""
        size = self.world[self.leader].process._store.current.state_bytes
        return size / self.world.network.links[self.leader, "C"].bytes_per_second

    def is_back(self):
        """Whether C votes, and has applied all but the last half second."""
        node = self.world["C"]
        if node.process.role is not Role.FOLLOWER:
            return False
        behind = self.world[self.leader].ledger.store.revision - node.ledger.store.revision
        return behind <= WRITES_PER_S / 2

    def share_since(self, begun):
        """Return which part of the offered writes was acknowledged."""
        count = sum(at > begun for at in self.written_at)
        return count / (WRITES_PER_S * (self.world.now - begun))

    def segments(self):
        """Return the files of A's log, oldest first."""
        return sorted(f"{DATA}/wal/{each}" for each in self.world["A"].disk.listdir(f"{DATA}/wal"))

    def kept(self, name="A"):
        """Return how many entries the log has that the newest snapshot covers."""
        return self.status(name).consensus.snapshot_index - self.world[name].log.first_index

    def until_kept(self):
        """Wait until the leader has a newer snapshot, and keeps the log before it for C."""
        self.world.until(lambda: self.kept() > TAIL_ENTRIES, 15.0)

    def warnings(self):
        return " ".join(map(str, self.status().problems))


TAIL_ENTRIES = 10
"""The log that is always kept behind a snapshot has fewer entries."""


@contextmanager
def cluster_of(part):
    with World(settings=scaled(part)) as world:
        yield Cluster(world, part)
        assert world.violations == []


@pytest.fixture
def cluster():
    with cluster_of(100) as cluster:
        yield cluster


def come_back(cluster, link, copies):
    """Start C on a link so many times as fast as the writes; return how many copies it took."""
    cluster.link("C", link)
    cluster.age_snapshot()
    copy_s = cluster.copy_s()
    cluster.world.restart("C")
    return cluster.world.until(cluster.is_back, copies * copy_s) / copy_s


@pytest.mark.tier("release")
def test_a_node_is_back_within_three_copies_while_writes_go_on():
    with cluster_of(10) as cluster:
        begun = cluster.world.now
        come_back(cluster, link=2, copies=3)
        assert cluster.share_since(begun) >= 0.5
        assert cluster.status("C").counters["snapshots_installed"] == 1


def test_so_is_a_node_with_an_empty_disk(cluster):
    cluster.world.wipe("C")
    cluster.world["C"].rejoin = True
    come_back(cluster, link=2, copies=3)
    assert cluster.status("C").counters["snapshots_installed"] == 1


def test_without_room_for_the_log_it_goes_from_one_snapshot_to_the_next(cluster):
    disk = cluster.world["A"].disk
    disk.capacity_bytes = 180 << 20  # enough to lead
    with pytest.raises(AssertionError, match="not within"):
        come_back(cluster, link=2, copies=3)
    assert cluster.status("C").counters["snapshots_installed"] > 1


@pytest.mark.tier("release")
def test_writers_are_slowed_to_half_for_a_link_that_is_slower_than_they(cluster):
    cluster.link("C", 0.9)
    cluster.age_snapshot()
    begun = cluster.world.now
    cluster.world.restart("C")

    cluster.world.until(lambda: "writes are slowed" in cluster.warnings())
    assert "C is catching up" in cluster.warnings()
    assert any("C is catching up" in line for line in cluster.world["A"].process.events)
    cluster.world.until(cluster.is_back, 150.0)

    assert 0.5 <= cluster.share_since(begun) < 0.8
    cluster.link("C", 2)
    cluster.world.until(lambda: not cluster.warnings(), 3.0)


def test_renewals_and_deletes_do_not_wait_with_the_writes(cluster):
    world, granted = cluster.world, []
    cluster.link("C", 0.9)
    world.restart("C")
    world.until(lambda: cluster.waits[-1] > 0.8, 15.0)

    for command in (LeaseGrant(10_000), None, Delete(b"0")):
        answers = []
        cluster.submit(command or LeaseKeepAlive(granted[0].result.lease_id), answers.append)
        assert world.until(lambda: answers) < 0.3  # noqa: B023
        assert isinstance(answers[0], Answer)
        granted += answers
    assert "writes are slowed" in cluster.warnings()


def test_a_node_that_cannot_get_nearer_slows_nobody_and_holds_nothing_for_long(cluster):
    cluster.link("C", 0.3)
    cluster.age_snapshot()
    cluster.world.restart("C")
    cluster.until_kept()

    cluster.world.until(lambda: cluster.kept() < TAIL_ENTRIES, PATIENCE_S + 2)

    assert "is not catching up" in cluster.warnings()
    assert cluster.status().counters["writes_slowed"] == 0


@pytest.mark.tier("release")
@pytest.mark.parametrize("fate", ["crash", "pause"])
def test_a_node_that_dies_on_its_way_holds_nothing_for_long(cluster, fate):
    world = cluster.world
    cluster.link("C", 2)
    cluster.age_snapshot()
    world.restart("C")
    world.until(lambda: cluster.status("C").counters["snapshots_installed"], 20.0)
    world.run(0.5)
    assert cluster.kept() > TAIL_ENTRIES
    kept = cluster.segments()[0]

    getattr(world["C"], fate)()

    world.run(2.5)
    assert "slowed" not in cluster.warnings()
    world.until(lambda: cluster.kept() < TAIL_ENTRIES, PATIENCE_S)
    world.until(lambda: kept not in cluster.segments(), 0.1)


@pytest.mark.tier("release")
def test_the_log_waits_for_a_node_that_restarts_to_load_its_snapshot(cluster):
    world = cluster.world
    cluster.link("C", 2)
    cluster.age_snapshot()
    world.restart("C")
    world.until(lambda: cluster.status("C").consensus.snapshot_index, 20.0)
    world.crash("C")
    world.run(1.5 * PATIENCE_S)

    world.restart("C")

    world.until(cluster.is_back, 40.0)
    assert cluster.status("C").counters["snapshots_installed"] == 0


def test_the_log_is_not_kept_beyond_its_limit(cluster, monkeypatch):
    monkeypatch.setattr(catch_up, "MEMORY_SHARE", 1_000)
    cluster.world["A"].memory_limit = 1_000 * 2 * MIB
    cluster.link("C", 0.9)
    cluster.age_snapshot()
    cluster.world.restart("C")
    cluster.until_kept()

    cluster.world.until(lambda: cluster.kept() < TAIL_ENTRIES, 5.0)

    assert "C is catching up" in cluster.warnings()


@pytest.mark.tier("release")
def test_a_new_leader_takes_over_and_the_old_one_drops_its_log(cluster):
    world = cluster.world
    cluster.link("C", 2)
    cluster.age_snapshot()
    world.restart("C")
    cluster.until_kept()

    world.lead("B")
    cluster.leader = "B"

    world.until(lambda: cluster.kept("A") < TAIL_ENTRIES, 0.5)
    assert cluster.status("A").problems == ()
    world.until(cluster.is_back, 3 * cluster.copy_s())


@pytest.mark.tier("release")
def test_a_damaged_log_is_dropped_though_a_node_needs_it(cluster):
    world, disk = cluster.world, cluster.world["A"].disk
    cluster.link("C", 2)
    cluster.age_snapshot()
    world.restart("C")
    cluster.until_kept()
    path = cluster.segments()[-2]
    disk.flip_bit(path, disk.size(path) // 2, 3)

    world.until(lambda: any(path in line for line in world["A"].process.events), 30.0)

    world.until(lambda: path not in cluster.segments(), 2.0)
    world.until(cluster.is_back, 3 * cluster.copy_s())
