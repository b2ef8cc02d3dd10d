"""How nodes are started so that disks can be slow and clocks can jump."""

import os
import subprocess
import sys
import time
from pathlib import Path
from unittest import mock

import pytest

from kvraft import platforms
from kvraft_chaos.cluster import slow_disk, wall_clock
from kvraft_chaos.cluster.local import (
    KVRAFT,
    ChaosCluster,
    Instrumentation,
    disk_file,
    replace_file,
)
from kvraft_chaos.cluster.target import Unsupported
from kvraft_chaos.proxy.toxiproxy_client import embedded_server
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

SHOWN = """
import os, time
print(os.environ.get("KVRAFT_CHAOS_DISK"), os.environ["MORE"], flush=True)
time.sleep(600)
"""
SHOWS = (sys.executable, "-c", SHOWN)


def test_an_fsync_waits_for_as_long_as_the_file_says(tmp_path, monkeypatch):
    did, control = [], tmp_path / "n1.disk"
    event = mock.Mock(wait=did.append)
    monkeypatch.setattr(slow_disk, "threading", mock.Mock(Event=lambda: event))
    sync = slow_disk.slowed(did.append, control)

    sync("at once: no file")
    replace_file(control, "60")
    sync("later")
    replace_file(control, "nonsense")
    sync("at once")
    assert did == ["at once: no file", 0.06, "later", "at once"]
    replace_file(control, "999999999")
    assert slow_disk.delay_s(control) == slow_disk.LONGEST_MS / 1000


@pytest.mark.parametrize("is_macos", [False, True])
def test_only_a_process_with_a_control_file_is_slowed(monkeypatch, tmp_path, is_macos):
    waits, control = [], tmp_path / "n1.disk"
    replace_file(control, "60")
    event = mock.Mock(wait=waits.append)
    monkeypatch.setattr(slow_disk, "threading", mock.Mock(Event=lambda: event))
    monkeypatch.setattr(platforms, "sync", platforms.sync)
    if is_macos:
        monkeypatch.setattr(platforms, "fcntl", mock.Mock(["fcntl", "F_FULLFSYNC"]))
    monkeypatch.delenv(slow_disk.CONTROL, raising=False)
    with control.open() as file:
        for expected in ([], [0.06]):
            slow_disk.slow_down()
            platforms.sync(file.fileno(), data_only=True)
            assert waits == expected
            monkeypatch.setenv(slow_disk.CONTROL, str(control))


def test_nodes_start_with_the_shipped_command_unless_a_fault_needs_more():
    assert Instrumentation().command(KVRAFT) == KVRAFT
    assert Instrumentation().environment(Path("n1")) == {}
    assert Instrumentation(disks=True).command(KVRAFT)[1:] == (
        "-P",
        "-m",
        "kvraft_chaos.cluster.slow_disk",
        "serve",
    )
    assert Instrumentation(disks=True).command(("other", "server")) == ("other", "server")


def test_each_node_has_its_own_control_file_and_the_common_environment(tmp_path, monkeypatch):
    monkeypatch.setattr(ChaosCluster, "wait_ready", lambda _self: 0.0)
    given = {"instrumentation": Instrumentation(disks=True), "environment": {"MORE": "of it"}}
    with (
        embedded_server() as proxies,
        ChaosCluster(tmp_path, proxies, command=SHOWS, **given) as nodes,
    ):
        logs = [node.log for node in nodes.nodes.values()]
        until(lambda: all(each.read_text().endswith("\n") for each in logs), what="all up")
        for node in nodes.nodes.values():
            assert node.log_tail() == f"{disk_file(node.directory)} of it"
            assert disk_file(node.directory).read_text() == "0"
        assert len({disk_file(node.directory) for node in nodes.nodes.values()}) == 3
        with pytest.raises(Unsupported):  # this command cannot be started through the wrapper
            nodes.disk("n1").slow(100)


@pytest.fixture
def afresh():
    wall_clock.library.cache_clear()
    yield
    wall_clock.library.cache_clear()


def test_a_library_that_has_no_effect_or_hangs_is_rejected(monkeypatch, tmp_path):
    idle = tmp_path / "libfaketimeMT.so.1"
    idle.write_text("no library: the loader leaves it out, and no clock jumps")
    assert not wall_clock.sound(idle)
    monkeypatch.setattr(wall_clock, "TRIAL", "import time; time.sleep(60)")
    monkeypatch.setattr(wall_clock, "TRIAL_SECONDS", 0.2)
    assert not wall_clock.sound(idle)


@pytest.mark.usefixtures("afresh")
def test_the_first_working_library_is_used_and_a_missing_one_is_reported(monkeypatch):
    first, second = Path("first"), Path("second")
    monkeypatch.setattr(wall_clock, "libfaketime", lambda: first)
    monkeypatch.setattr(wall_clock, "compiled", lambda: second)
    monkeypatch.setattr(wall_clock, "sound", lambda each: each == second)
    assert wall_clock.library() == second
    wall_clock.library.cache_clear()
    monkeypatch.setattr(wall_clock, "sound", lambda _each: True)
    assert wall_clock.library() == first
    wall_clock.library.cache_clear()
    monkeypatch.setattr(wall_clock, "libfaketime", lambda: None)
    monkeypatch.setattr(wall_clock, "compiled", lambda: None)
    assert wall_clock.lacking().startswith("a working libfaketime")


def test_the_compiled_library_moves_only_the_wall_clock(tmp_path, monkeypatch):
    monkeypatch.setattr(wall_clock, "TRIAL_SECONDS", 60.0)  # for a busy machine
    made = wall_clock.compiled()
    if made is None:
        pytest.skip("no C compiler here")
    assert wall_clock.sound(made)
    clock = tmp_path / "clock"
    replace_file(clock, "+0")
    asks = "import sys, time\nfor _ in sys.stdin: print(time.time(), time.monotonic(), flush=True)"
    child = subprocess.Popen(
        [sys.executable, "-c", asks],
        env={**os.environ, **wall_clock.environment(made, clock)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )

    def off_by(seconds):
        child.stdin.write("?\n")
        child.stdin.flush()
        wall, monotonic = map(float, child.stdout.readline().split())
        assert abs(monotonic - time.monotonic()) < 30
        return abs(wall - time.time() - seconds) < 30

    try:
        until(lambda: off_by(0), what="right at first")
        for seconds in (3_600, -86_400, 0):
            replace_file(clock, f"{seconds:+d}")
            until(lambda seconds=seconds: off_by(seconds), what=f"off by {seconds} s")
    finally:
        child.communicate()
