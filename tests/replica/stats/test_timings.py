"""How long entries and reads take, where the time went, and whether all states are the same."""

import pytest

from kvraft.consensus.interface import Failure
from kvraft.core.format.commands import Put
from kvraft.replica.peer_messages import HashReport, encode
from kvraft.replica.stats.timings import RECENT, Timings


class Clock:
    def __init__(self):
        self.now = 100.0

    def __call__(self):
        return self.now


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def timings(clock):
    return Timings(clock)


def rounded(parts):
    return {part: round(seconds, 6) for part, seconds in parts.items()}


def test_an_entry_is_timed_with_the_disk_writes_during_it(timings, clock):
    clock.now = 101.0
    timings.on_written(0.4)  # 100.6 to 101.0; the entry is proposed at 100.9
    clock.now = 101.3
    timings.on_written(0.2)  # 101.1 to 101.3
    clock.now = 102.0
    timings.on_written(0.3)  # 101.7 to 102.0; the entry is committed at 101.8
    timings.on_applied(7, 101.8, 100.9)

    assert rounded(timings.of_command(100.5, 7)) == {
        "queue": 0.4, "fsync": 0.4, "peers": 0.5, "apply": 0.2,
    }  # fmt: skip


def test_an_entry_of_another_leader_has_no_timings_here(timings, clock):
    timings.on_applied(7, clock.now, None)

    assert timings.of_command(0.0, 7) is None
    assert (sum(timings.apply.counts), sum(timings.commit.counts)) == (1, 0)


def test_the_oldest_entries_are_forgotten(timings, clock):
    for index in range(RECENT + 1):
        timings.on_applied(index, clock.now, clock.now)

    assert timings.of_command(0.0, 0) is None
    assert timings.of_command(0.0, 1) is not None


def test_a_read_shares_the_first_round_after_it(timings, clock):
    for began in (100.0, 101.0, 102.0):
        clock.now = began + 0.5
        timings.on_confirmed(began)

    assert timings.of_read(100.2) == pytest.approx({"queue": 0.8, "peers": 0.5})
    assert timings.of_read(103.0) is None


def counted(histogram):
    return sum(histogram.counts), round(histogram.sum, 6)


def test_an_entry_is_timed_once_however_many_commands_it_has(rig):
    timings = rig.replica.timings
    applied, _ = counted(timings.apply)
    for key in (b"a", b"b", b"c"):
        rig.submit(Put(key, b"1"))
    rig.tick()
    rig.runtime.time += 0.3
    rig.consensus.commit()

    assert counted(timings.commit) == (1, 0.3)
    assert counted(timings.apply) == (applied + 1, 0.0)


def test_a_round_of_reads_is_timed_if_it_succeeds(rig):
    for failure in (None, Failure.NO_QUORUM):
        rig.replica.read_barrier(rig.deadline, lambda _denied: None)
        rig.replica.read_barrier(rig.deadline, lambda _denied: None)
        rig.tick()
        rig.runtime.time += 0.2
        rig.consensus.barriers.pop()(failure)

    assert counted(rig.replica.timings.barrier) == (1, 0.2)


def hashed(rig, **digests):
    """Ask for the state hashes, of which the peers send these."""
    outcomes = []
    rig.replica.state_hash(rig.deadline, outcomes.append)
    rig.tick()
    (marker,) = [each for entry in rig.consensus.entries() for each in entry.commands]
    rig.consensus.commit()
    while rig.replica._hashes.hashing:
        rig.tick(0.01)
    (own,) = rig.replica._hashes._requests[marker.nonce].hashes.values()
    for peer, digest in digests.items():
        report = HashReport(marker.nonce, own.index, own.revision, digest or own.digest)
        rig.replica.on_peer_message(peer, encode(report))
    rig.tick(6.0)
    assert len(outcomes) == 1
    return rig.replica.counters()["state_hash_mismatch"]


def test_a_different_state_hash_is_remembered_until_all_agree(rig):
    other = "ab" * 32
    assert hashed(rig, n2="", n3="") == 0
    assert hashed(rig, n2="", n3=other) == 1
    assert hashed(rig, n2="") == 1  # n3 may differ still
    assert hashed(rig, n2="", n3="") == 0
    assert hashed(rig, n2=other) == 1
