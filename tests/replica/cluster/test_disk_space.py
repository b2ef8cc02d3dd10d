"""The estimate of disk space, and what a replica warns of, refuses and abandons because of it."""

import re

import pytest

from kvraft.core.format.commands import (
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseKeepAlive,
    Outcome,
    Put,
    Reason,
)
from kvraft.core.format.limits import Amounts
from kvraft.problems import Code
from kvraft.replica.disk_estimate import disk_size, planned_snapshot_bytes, snapshot_bytes
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.peer_messages import Report, decode, encode
from kvraft.storage.directory import BALLAST_BYTES
from kvraft.storage.gauge import DiskUsage
from tests.harness.paths import ROOT

MIB = 1 << 20
LOW, FULL = (code.of(free_mib=1, needed_mib=2) for code in (Code.DISK_LOW, Code.DISK_FULL))
HUNG = Code.DISK_HUNG.of(node="n3", operation="log write", seconds=2)
PUT, DELETE = Put(b"k", b"v"), Delete(b"k")


def codes(rig):
    return [each.code for each in rig.replica.problems()]


def refusal(rig, command):
    denied = rig.replica.space.check(command, rig.replica.store)
    assert denied is None or denied.outcome is Outcome.NOT_APPLIED
    return denied and denied.reason


def apply(rig, *commands):
    outcomes = [rig.submit(command) for command in commands]
    for _ in commands:
        rig.tick()
        rig.consensus.commit()
    assert all(outcomes)


def fill(rig, mib):
    apply(rig, *(Put(b"%d" % number, bytes(MIB // 2)) for number in range(2 * mib)))


def hear(rig, peer, *problems):
    rig.replica.on_peer_message(peer, encode(Report(reaches_majority=True, problems=problems)))


def ask_for_snapshot(rig):
    outcome = []
    rig.replica.take_snapshot(rig.deadline, outcome.append)
    rig.tick()
    return outcome


@pytest.mark.parametrize("size", [0, 5_000])
def test_the_estimate_covers_the_snapshot_with_its_history(rig, size):
    apply(rig, *(Put(b"%d" % (number % 40), bytes(size)) for number in range(100)))
    machine = rig.replica.machine
    actual = sum(map(len, machine.freeze().blocks()))

    assert actual <= snapshot_bytes(machine.store.amounts()) <= actual + 100 * 100


def test_the_manuals_sizes_follow_from_the_estimate():
    manual = (ROOT / "docs/sizing.md").read_text().replace(",", "")
    rows = re.findall(r"\| (\d+) MiB \| (\d+) \| (\d+) MiB \| (\d+) MiB \| (\d+) MiB \|", manual)
    assert rows
    for data, keys, history, advised, least in (map(int, row) for row in rows):
        planned = planned_snapshot_bytes(Amounts(keys, data * MIB, *[0] * 6), history * MIB)
        size = disk_size(ReplicaLimits(), planned)
        assert least == (size.needed_bytes + BALLAST_BYTES) // MIB + 1
        assert advised == 3 * planned // MIB + 1 + 320
        assert advised * MIB >= size.recommended_bytes + BALLAST_BYTES


@pytest.mark.parametrize(
    ("free", "warnings", "put", "delete", "keepalive"),
    [
        (288, [], None, None, None),
        (144, [Code.DISK_FILLING], None, None, None),
        (143, [Code.LEADER_DISK_LOW], Reason.NO_SPACE, None, None),
        (15, [Code.DISK_FULL, Code.LEADER_DISK_LOW], *[Reason.NO_SPACE] * 2, Reason.NO_QUORUM),
    ],
)
def test_a_leader_warns_then_refuses_growth_then_everything(
    rig, free, warnings, put, delete, keepalive
):
    rig.set_disk(free)
    assert codes(rig) == warnings
    assert [refusal(rig, it) for it in (PUT, DELETE, LeaseKeepAlive(1))] == [put, delete, keepalive]

    rig.set_disk(288)
    assert (codes(rig), refusal(rig, PUT)) == ([], None)


def test_a_delete_makes_room_although_the_history_keeps_the_values(rig):
    fill(rig, 2)
    rig.set_disk(100, files_mib=50)
    assert refusal(rig, PUT) is Reason.NO_SPACE

    apply(rig, DeleteRange(b"", None))
    rig.tick()
    assert refusal(rig, PUT) is None


def test_a_long_log_does_not_count_as_room_for_the_snapshot(rig):
    rig.set_disk(47, files_mib=1_000)
    assert refusal(rig, PUT) is Reason.NO_SPACE


def test_a_full_leader_appends_nothing_and_expires_no_lease(rig):
    apply(rig, LeaseGrant(5_000))
    queued = rig.submit(DELETE)
    rig.set_disk(15)
    for _ in range(20):
        rig.tick(0.4)
    assert (rig.consensus.proposed, queued[0].outcome) == ([], Outcome.NOT_APPLIED)

    rig.set_disk(300)
    apply(rig, PUT)
    assert rig.replica.store.leases.granted_count == 1


def test_the_leader_refuses_only_for_followers_that_its_quorum_needs(rig):
    hear(rig, "n2", FULL, LOW)
    assert (codes(rig), refusal(rig, PUT)) == ([], None)
    hear(rig, "n3", LOW)
    assert codes(rig) == [Code.QUORUM_DISK_LOW]
    assert (refusal(rig, PUT), refusal(rig, DELETE)) == (Reason.NO_SPACE, None)
    hear(rig, "n3", FULL, LOW)
    assert (codes(rig)[0], refusal(rig, DELETE)) == (Code.QUORUM_DISK_FULL, Reason.NO_SPACE)
    hear(rig, "n2")
    assert refusal(rig, PUT) is None


def test_the_space_of_a_rejoining_peer_makes_no_quorum(rig):
    hear(rig, "n2", Code.JOINING.of(node="n2", detail="rejoining", leader="n1", absent="nobody"))
    hear(rig, "n3", LOW)
    assert (refusal(rig, PUT), refusal(rig, DELETE)) == (Reason.NO_SPACE, None)
    hear(rig, "n2")
    assert refusal(rig, PUT) is None


@pytest.mark.parametrize("reconnected", [["n2"], ["n2", "n3"]])
def test_a_reconnected_peer_lacks_space_until_it_reports_otherwise(rig, reconnected):
    hear(rig, "n2", LOW)
    hear(rig, "n3", LOW)
    for peer in reconnected:
        rig.replica.on_peer_lost(peer)
    rig.replica.resources.check_disk()
    assert (refusal(rig, PUT), refusal(rig, DELETE)) == (Reason.NO_SPACE, None)
    hear(rig, "n2")
    assert refusal(rig, PUT) is None


def test_a_follower_reports_low_space_at_the_next_tick(follower):
    consensus = follower.consensus
    consensus.known = {it: consensus.hello(it) for it in ("n1", "n2")}
    follower.replica.send_report(0)
    consensus.usage = DiskUsage(20 * MIB)
    follower.tick()

    (told,) = follower.replica.problems()
    assert (told.code, told.fields) == (Code.DISK_LOW, {"free_mib": "20", "needed_mib": "144"})
    assert [decode(sent).free_disk_bytes for _, sent in consensus.sent] == [None, 20 * MIB]


@pytest.mark.parametrize("problem", [LOW, HUNG], ids=["low", "hung"])
def test_a_follower_keeps_room_for_a_snapshot_unless_the_quorum_needs_it(follower, problem):
    hear(follower, "n2")
    hear(follower, "n3")
    follower.set_disk(100)
    assert follower.consensus.kept_free == 32 * MIB

    hear(follower, "n3", problem)
    follower.tick()
    assert follower.consensus.kept_free == 0


def test_a_snapshot_that_cannot_fit_is_not_begun(rig):
    fill(rig, 2)
    rig.set_disk(9)
    assert (ask_for_snapshot(rig)[0].reason, rig.consensus.sinks) == (Reason.NO_SPACE, [])


@pytest.mark.parametrize("cause", ["other files", "failed write", "failed fsync"])
def test_an_abandoned_snapshot_is_taken_again_after_a_pause(make_rig, cause):
    rig = make_rig(limits=ReplicaLimits(snapshot_log_bytes=1))
    rig.bootstrap()
    rig.consensus.backlog = 0 if cause == "failed fsync" else 4 * MIB
    outcome = ask_for_snapshot(rig)
    (sink,) = rig.consensus.sinks
    sink.has_failed = cause != "other files"
    if cause == "failed fsync":
        sink.dropped()
    rig.set_disk(7 if cause == "other files" else 300)
    rig.tick(0.1)
    assert (outcome[0].reason, sink.aborted) == (Reason.NO_SPACE, cause != "failed fsync")

    for seconds, begun in ((1.0, 1), (5.0, 2)):
        rig.set_disk(300)
        rig.tick(seconds)
        assert len(rig.consensus.sinks) == begun
