"""Every drill runs as a user would run it, and fails if the store breaks a guarantee."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from io import StringIO
from pathlib import Path

import pytest

from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.drills import (
    ambiguous_timeout,
    deadlock,
    hold_over_slow_call,
    last_seat,
    lost_update,
    paused_worker,
    retry_storm,
    split_brain,
)
from kvraft_chaos.drills.environment import Environment
from kvraft_chaos.drills.output import Output
from kvraft_chaos.drills.run import DRILLS, run
from kvraft_chaos.proxy.toxiproxy_client import embedded_server
from tests.harness.paths import ROOT
from tests.harness.waiting import own_time

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.exclusive,  # on a busy machine, a drill's calls can time out
    pytest.mark.usefixtures("forked_nodes"),
]

KVRAFT = (sys.executable, "-m", "kvraft", "drill")
PAGE = ROOT / "docs/chaos.md"
DRILL_SECONDS = 60
"""Under 10 where nothing else runs; a machine that builds something needs a few times that."""


@pytest.fixture
def begin(tmp_path):
    """Start a drill whose temp folder is the test's; it and its nodes are ended afterwards."""
    started = []

    def run(*arguments):
        process = subprocess.Popen(
            [*KVRAFT, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "TMPDIR": str(tmp_path)},
        )
        started.append(process)
        return process

    yield run
    for each in started:
        each.kill()
        each.communicate()


def left_behind(folder):
    """Files in the temp folder, and processes that inherited it from the drill."""
    found = [each.name for each in folder.iterdir()]
    for each in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # ended meanwhile, or somebody else's
            if f"TMPDIR={folder}\0".encode() in (each / "environ").read_bytes():
                found.append((each / "cmdline").read_bytes().replace(b"\0", b" ").decode())
    return found


def test_a_drill_as_a_command(begin, tmp_path):
    process = begin("paused-worker", "--no-input", "--json")
    output, errors = process.communicate(timeout=DRILL_SECONDS)
    assert process.returncode == 0, errors + output
    report = json.loads(output)

    assert report["passed"]
    assert errors.startswith(f"paused-worker\n{report['question']}\n")
    assert re.search(r"token of worker 1, of worker 2 +- +41, 42\n", errors)
    assert "StaleFence: token 41 of lock" in errors
    assert left_behind(tmp_path) == []


@pytest.mark.tier("release")
def test_a_signal_stops_a_drill_and_leaves_no_processes(begin, tmp_path):
    process = begin("paused-worker", "--no-input")
    while "pauses worker 1" not in process.stdout.readline():
        assert process.poll() is None
    begun = own_time()
    process.send_signal(signal.SIGINT)
    rest, errors = process.communicate(timeout=DRILL_SECONDS)

    assert process.returncode == 130
    assert "stopped; the cluster was removed" in rest
    assert errors == ""
    assert left_behind(tmp_path) == []
    assert own_time() - begun < DRILL_SECONDS / 2


# -- all drills, played in this process


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """One cluster for all plays below: each leaves three healthy nodes."""
    directory = tmp_path_factory.mktemp("drills")
    with embedded_server() as proxies, ChaosCluster(directory, proxies) as cluster:
        yield Environment(cluster)


def played(drill, environment, text=None):
    """Return the report of a drill; nothing is left of an earlier play."""
    with environment.client() as kv:
        for side in "naive/", "store/":
            kv.delete_prefix(side)
    return run(drill, Output(text or StringIO()), lambda: contextlib.nullcontext(environment))


@pytest.mark.tier("release")
@pytest.mark.parametrize("drill", DRILLS.values(), ids=DRILLS)
def test_a_drill_shows_the_naive_program_and_the_store(drill, environment):
    text = StringIO()
    report = played(drill, environment, text)

    assert report.passed, text.getvalue()
    assert "\nAct 2: " in text.getvalue()
    assert report.figures
    if drill is last_seat.DRILL:  # the page shows the output of this drill
        assert all(f"\n{figure} " in PAGE.read_text() for figure in report.figures)


BROKEN = {
    "lost-update": (lost_update, {"store_change": "naive_change"}),
    "lost-update, crowd": (lost_update, {"store_increment": "naive_increment"}),
    "last-seat": (last_seat, {"store_buy": "naive_buy"}),
    "retry-storm": (retry_storm, {"store_storm": "naive_storm"}),
    "deadlock": (deadlock, {"store_transfer": "naive_transfer"}),
    "ambiguous-timeout": (ambiguous_timeout, {"store_payment": "naive_payment"}),
    "split-brain": (split_brain, {"store_may_sell": "naive_may_sell"}),
    "hold-over-slow-call": (hold_over_slow_call, {"store_buy": "naive_buy"}),
}
"""What the store's side does, done as the naive program does it."""


@pytest.mark.parametrize("broken", BROKEN)
@pytest.mark.tier("release")
def test_a_drill_fails_if_the_store_makes_the_naive_mistake(broken, environment, monkeypatch):
    module, replaced = BROKEN[broken]
    for store, naive in replaced.items():
        monkeypatch.setattr(module, store, getattr(module, naive))
    report = played(module.DRILL, environment)

    assert [check for check in report.checks if check.side == "store" and not check.held]
    assert not report.passed


@pytest.mark.tier("release")
def test_a_drill_fails_if_its_fence_is_switched_off(environment, monkeypatch):
    late_write = paused_worker.late_write

    def without_fence(out, worker, key, *, fenced):
        return late_write(out, worker, key, fenced=False)

    monkeypatch.setattr(paused_worker, "late_write", without_fence)
    report = played(paused_worker.DRILL, environment)
    failed = [check.what for check in report.checks if not check.held]

    assert "the late write is refused by the store" in failed
    assert "the current holder's report is kept" in failed
    assert not report.passed


CAUTIOUS = {
    "last-seat": (last_seat, {"naive_buy": "store_buy"}),
    "split-brain": (split_brain, {"naive_may_sell": "store_may_sell"}),
}


@pytest.mark.parametrize("cautious", CAUTIOUS)
@pytest.mark.tier("release")
def test_a_drill_fails_if_the_naive_program_succeeds(cautious, environment, monkeypatch):
    module, replaced = CAUTIOUS[cautious]
    for naive, store in replaced.items():
        monkeypatch.setattr(module, naive, getattr(module, store))
    report = played(module.DRILL, environment)

    assert [check for check in report.checks if check.side == "naive" and not check.held]
    assert all(check.held for check in report.checks if check.side == "store")
    assert not report.passed
