"""The examples of docs/cron.md run as they stand, and its figures are those of the code."""

import re
import shlex
from datetime import UTC, datetime

import pytest
import time_machine

from kvraft.cli.locks.lock import TTL_S
from kvraft.cli.locks.once import WAIT_TTLS
from kvraft.cli.locks.renewals import INTERVAL_MAX_S, INTERVAL_MIN_S, RENEWALS_PER_TTL
from kvraft.cli.locks.supervision import GRACE_S
from kvraft_client._policy.leases import LeaseClock
from tests.harness.paths import ROOT
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.nodes.shared_node import kv, node, nodes
from tests.support.processes import command_line

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")

PAGE = (ROOT / "docs/cron.md").read_text()
EXAMPLES = "".join(re.findall(r"^```sh\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL))
COMMANDS = [shlex.split(each) for each in re.findall(r"\bkvraft (.+)", EXAMPLES)]
JOBS = [words for words in COMMANDS if words[0] == "once"]


@pytest.fixture(autouse=True)
def on_the_day_of_the_page():
    with time_machine.travel(datetime(2026, 12, 22, 2, tzinfo=UTC).timestamp()):
        yield


def run(words, folder, script=None):
    if script is not None:
        (folder / words[-1]).write_text(f"#!/bin/sh\n{script}\n")
        (folder / words[-1]).chmod(0o700)
    return command_line.kvraft(*words, folder=folder)


@pytest.mark.parametrize("job", JOBS, ids=lambda job: job[1])
def test_a_job_that_two_machines_start_runs_once(node, tmp_path, job):
    assert [run(job, tmp_path, "echo ran >>runs").exit_code for _ in range(2)] == [0, 0]
    assert (tmp_path / "runs").read_text() == "ran\n"


def test_a_failed_run_is_listed_and_repeated(kv, tmp_path):
    listing, repeat = (words for words in COMMANDS if words not in JOBS)
    assert run(JOBS[0], tmp_path, "exit 9").exit_code == 9
    assert run(JOBS[0], tmp_path, "true").exit_code == 1
    (record,) = kv.list("kvraft/once/")
    assert f"`{record.key.decode()}`" in PAGE

    assert "failed" in run(listing, tmp_path).stdout
    assert run(repeat, tmp_path).exit_code == 0
    assert run(JOBS[0], tmp_path, "touch ran").exit_code == 0
    assert (tmp_path / "ran").exists()


def test_the_documented_times_are_those_of_the_code():
    reference = (ROOT / "docs/reference/integrations.md").read_text()
    section = reference.split("### Failed renewals")[1].split("\n#")[0]
    prose = " ".join(PAGE.split())
    kill_s = LeaseClock(TTL_S, 0.0).deadline

    times = [float(each) for each in re.findall(r"\| ([\d.]+) s \|\n", section)]
    assert times == [TTL_S / RENEWALS_PER_TTL, kill_s - GRACE_S, kill_s, TTL_S]
    assert f"at least {INTERVAL_MIN_S:g} s and at most {INTERVAL_MAX_S:g} s" in section
    assert f"{WAIT_TTLS:g} times `--ttl`, {WAIT_TTLS * TTL_S:g} s" in prose
    assert f"`--grace` ({GRACE_S:g} s by default" in section
