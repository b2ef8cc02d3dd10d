"""A restore that is interrupted at any step never leaves an empty store, and can be repeated."""

import logging
from contextlib import closing, suppress
from functools import cache
from itertools import count

import pytest

from kvraft.config import load
from kvraft.datadir import open_disk
from kvraft.storage.errors import StorageError, WrongDirectory
from kvraft.storage.record import write_new
from kvraft_sim.runtime.disk import Crash, SimulatedDisk, crash_at
from kvraft_sim.runtime.randomness import RandomStream
from tests.support.core.backup_files import backup_of
from tests.support.core.states import full, upgraded

pytestmark = pytest.mark.tier("slow")

RESTORE = ("--restore", "/backup")
KEYS = len(full().store.keys)
WAITING = "waiting for data"


@pytest.fixture
def disk():
    disk = SimulatedDisk(1 << 20)
    write_new(disk, "/backup", backup_of(full()))
    write_new(disk, "/truncated", disk.read("/backup")[:-1])
    disk.sync_dir("/")
    return disk


@cache
def config_of(*flags):
    return load(["--single", "--data-dir", "/data", *flags], {})


@pytest.fixture
def start(monkeypatch):
    def start(disk, *flags):
        """Open the data directory, and return the number of keys that the node would serve."""
        monkeypatch.setattr(open_disk, "OsDisk", lambda: disk)
        with closing(open_disk.open_disk(config_of(*flags))) as opened:
            if opened.snapshots.current is None:
                return WAITING if opened.directory.identity.rejoining else 0
            assert opened.directory.identity.origin
            return len(open_disk.load_state(opened.snapshots.current).store.keys)

    return start


def interrupted(start, disk, *flags):
    """Yield the disk after a kill, and after a power loss, at each I/O step of a start."""
    for step in count():
        crashed = disk.clone()
        crashed.on_step = crash_at(step, 10)
        with suppress(Crash):
            start(crashed, *flags)
            return
        crashed.on_step = None
        crashed.kill()
        yield crashed.clone()
        crashed.power_loss(RandomStream(step, "disk"))
        yield crashed


def check_next_starts(start, disk):
    if disk.exists("/data/identity"):
        with suppress(WrongDirectory):
            assert start(disk.clone(), "--rejoin=false") in (KEYS, WAITING)
    assert start(disk.clone(), "--rejoin") in (KEYS, WAITING)
    assert (start(disk, *RESTORE), start(disk)) == (KEYS, KEYS)
    assert not disk.exists("/data/restoring")


@pytest.mark.parametrize("has_waited", [False, True])
def test_a_restore_survives_a_crash_at_every_step(start, disk, has_waited):
    if has_waited:  # as in a container
        assert start(disk, "--rejoin") == WAITING
    for crashed in interrupted(start, disk, *RESTORE):
        check_next_starts(start, crashed)


@pytest.mark.parametrize("flags", [RESTORE, ("--rejoin",)])
def test_the_next_start_can_be_interrupted_too(start, disk, flags):
    crashes = interrupted(start, disk, *RESTORE)
    written = next(each for each in crashes if each.exists("/data/snapshots/CURRENT"))
    for crashed in interrupted(start, written, *flags):
        check_next_starts(start, crashed)


def test_a_restore_is_refused_until_the_clock_is_set(start, disk, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(open_disk.time, "time", lambda: 1_600_000_000.0)
        with pytest.raises(StorageError, match="set the clock"):
            start(disk, *RESTORE)
    assert start(disk.clone()) == WAITING
    assert start(disk, *RESTORE) == KEYS


@pytest.mark.parametrize("file", ["/truncated", "/missing"])
def test_a_failed_restore_does_not_become_an_empty_store(start, disk, file):
    with pytest.raises(StorageError):
        start(disk, "--restore", file)
    with pytest.raises(WrongDirectory, match="--restore again"):
        start(disk, "--rejoin=false")
    assert start(disk.clone()) == WAITING
    assert start(disk, *RESTORE) == KEYS


def test_a_restore_logs_the_revision_of_the_backup(start, disk, caplog):
    """The cluster's own revision is unknown until the bootstrap."""
    old = upgraded(9)
    write_new(disk, "/old", backup_of(old))
    with caplog.at_level(logging.INFO):
        start(disk, "--restore", "/old")
    assert f"revision {old.store.revision}," in caplog.text
