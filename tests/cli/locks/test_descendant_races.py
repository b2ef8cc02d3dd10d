"""The search for a command's descendants, while processes start and exit during the scan."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest

from kvraft.cli.locks import descendants
from kvraft.cli.locks.descendants import descendants_of
from kvraft.cli.process_status import ProcessStatus

pytestmark = pytest.mark.tier("slow")

SUPERVISOR = 100


@pytest.fixture
def processes(monkeypatch):
    """`processes(parents, steps)` scripts /proc, where the supervisor adopts all orphans.

    `steps` maps a process to the processes that exit just before it is first read, each with the
    children that it forks before it exits.
    """

    def script(parents, steps):
        def status_of(process):
            pid = int(process.name)
            for exiting, forks in steps.pop(pid, {}).items():
                parents.update(dict.fromkeys(forks, exiting))
                del parents[exiting]
                parents.update({it: SUPERVISOR for it in parents if parents[it] == exiting})
            return ProcessStatus("sh", "S", parents[pid], False, 0, 0) if pid in parents else None

        def glob(_pattern):
            return [Path(str(pid)) for pid in sorted(parents)]

        directory = MagicMock(glob=glob, __truediv__=lambda _, name: Path(name))
        monkeypatch.setattr(descendants, "PROCESSES", directory)
        monkeypatch.setattr(descendants, "status_of", status_of)
        monkeypatch.setattr(descendants, "_own_ids", lambda: [SUPERVISOR])

    return script


def found():
    return [each.pid for each in descendants_of(SUPERVISOR)]


def test_a_process_that_is_read_before_its_exiting_parent_is_found(processes):
    """A child has a lower ID than its parent once the process IDs have wrapped around."""
    processes({SUPERVISOR: 0, 200: 900, 201: 200, 900: SUPERVISOR}, {900: {900: []}})

    assert found() == [200, 201]


def test_a_process_is_found_although_its_parent_and_grandparent_exit_together(processes):
    processes({SUPERVISOR: 0, 200: 900, 201: 200, 900: SUPERVISOR}, {900: {900: [], 200: []}})

    assert found() == [201]


def test_a_daemon_that_forks_twice_during_the_scan_is_found(processes):
    processes({SUPERVISOR: 0, 200: SUPERVISOR}, {200: {200: [201]}, 201: {201: [202]}})

    assert found() == [202]
