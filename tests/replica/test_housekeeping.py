"""What a node checks once a second, on a machine whose disk and memory change."""

from unittest.mock import Mock

import pytest

from kvraft.problems import Code
from kvraft.replica.housekeeping import Housekeeping

MIB = 1 << 20


class Host:
    """A machine that does what a test says."""

    def __init__(self, limit=1024 * MIB, used=0):
        self.limit, self.used = limit, used
        self.lines = []
        self.started_again = 0

    def event(self, text, *, warning=False):
        self.lines.append(text)

    def memory_limit(self):
        return self.limit

    def memory_used(self):
        return self.used

    def start_again(self):
        self.started_again += 1


def fake_replica(**attributes):
    replica = Mock(**attributes)
    replica.enforcement.own_problem.return_value = None
    replica.resources.check_disk.return_value = []
    return replica


def test_a_peer_port_that_bypasses_access_control_is_logged_once_each_time():
    host, replica = Host(), fake_replica(leader="n2")
    replica.enforcement.own_problem.side_effect = [None, "open", "open", None, "open"]
    housekeeping = Housekeeping(replica, host, host.limit)
    for _ in range(5):
        housekeeping.check()
    assert host.lines == ["open", "open"]


def test_snapshots_follow_the_current_use_and_limit_of_memory():
    host, replica = Host(used=100 * MIB), fake_replica(leader="n2")
    housekeeping = Housekeeping(replica, host, host.limit)
    host.limit = 300 * MIB
    housekeeping.check()
    replica.resources.pace_snapshots.assert_called_once_with(100 * MIB, 300 * MIB)


def test_a_memory_limit_that_changes_at_run_time_is_reported_to_all_members():
    """Containers can be resized in place."""
    host, replica = Host(), fake_replica(leader="n2")
    housekeeping = Housekeeping(replica, host, host.limit)
    for mebibytes in (1_024, 1_030, 2_048, 500):
        host.limit = mebibytes * MIB
        housekeeping.check()

    told = [call.args[0] // MIB for call in replica.send_report.call_args_list]
    assert told == [1_024, 1_024, 2_048, 500]
    assert host.lines[-1] == "the memory limit changed from 2048 MiB to 500 MiB"


def test_a_leader_says_once_that_it_accepts_only_what_frees_memory():
    host, replica = Host(), fake_replica()
    replica.leader = replica.name
    replica.space.memory.shortage.side_effect = ["too much", "too much", None, "too much"]
    housekeeping = Housekeeping(replica, host, host.limit)
    counts = []
    for _ in range(4):
        housekeeping.check()
        counts.append(len(host.lines))
    assert counts == [1, 1, 1, 2]


def test_each_change_of_the_disk_warning_is_logged_once():
    host, replica = Host(), fake_replica(leader="n2")
    low, full = (code.of(free_mib=1, needed_mib=2) for code in (Code.DISK_LOW, Code.DISK_FULL))
    replica.resources.check_disk.side_effect = [[], [low], [low], [full, low], [], []]
    housekeeping = Housekeeping(replica, host, host.limit)
    for _ in range(6):
        housekeeping.check()
    assert host.lines == [str(low), str(full), "there is enough disk space again"]


@pytest.mark.parametrize(
    ("used", "limit", "starts_again"),
    [(900, 1_000, True), (801, 1_000, True), (800, 1_000, False), (900, 0, False)],
)
def test_a_process_without_memory_for_a_second_state_starts_again(used, limit, starts_again):
    host = Host(limit=limit * MIB, used=used * MIB)
    replica = fake_replica()
    housekeeping = Housekeeping(replica, host, host.limit)
    housekeeping.make_room()
    assert not host.started_again, "the first state is loaded before the first check"
    housekeeping.check()
    housekeeping.make_room()
    assert host.started_again == starts_again
    assert len(host.lines) == starts_again
