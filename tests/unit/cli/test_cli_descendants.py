"""The search for a command's descendants, while processes start and exit during the scan."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft.cli.locks import descendants
from kvraft.cli.locks.descendants import descendants_of

SUPERVISOR = 100


@pytest.fixture
def processes(monkeypatch):
    """`processes(parents, exiting, forks)` scripts /proc: `exiting` exits when it is first read.

    It forks the processes `forks` before that, and the supervisor adopts all its children.
    """

    def script(parents, exiting, forks=()):
        def status_of(pid):
            if pid == exiting and pid in parents:
                parents.update(dict.fromkeys(forks, pid))
                del parents[pid]
                parents.update({it: SUPERVISOR for it in parents if parents[it] == pid})
            return descendants._Status(parents[pid], pid, 0) if pid in parents else None

        directory = SimpleNamespace(glob=lambda _: [Path(str(pid)) for pid in sorted(parents)])
        monkeypatch.setattr(descendants, "_PROCESSES", directory)
        monkeypatch.setattr(descendants, "_status_of", status_of)

    return script


def found():
    return [each.pid for each in descendants_of(SUPERVISOR)]


def test_a_process_that_is_read_before_its_exiting_parent_is_found(processes):
    """A child has a lower ID than its parent once the process IDs have wrapped around."""
    processes({SUPERVISOR: 0, 200: 900, 201: 200, 900: SUPERVISOR}, exiting=900)

    assert found() == [200, 201]


def test_a_daemon_that_starts_during_the_scan_is_found(processes):
    processes({SUPERVISOR: 0, 200: SUPERVISOR}, exiting=200, forks=[201])

    assert found() == [201]
