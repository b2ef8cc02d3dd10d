"""`kvraft once` of a release and of this tree, side by side on one cluster."""
# ruff: noqa: F811 - the imported fixtures are parameters of the tests

import os
import sys
from datetime import UTC, datetime

import pytest

from tests.harness.releases import environment_of
from tests.harness.waiting import until
from tests.support.processes.shell_jobs import machine  # noqa: F401 - a fixture

pytestmark = pytest.mark.tier("release")

COUNT = "--", "sh", "-c", "echo ran >>runs"
UNTIL_TOLD = "--", "sh", "-c", "echo ran >>runs; until [ -e finish ]; do sleep 0.1; done"
AT_FIXED_TIME = """
import runpy, sys, time_machine
sys.argv[:] = ["kvraft", *sys.argv[4:]]  # without "python -m kvraft"
with time_machine.travel({}):
    runpy.run_module("kvraft", run_name="__main__")
"""
NOON = datetime(2027, 1, 1, 12, 30, tzinfo=UTC).timestamp()


@pytest.fixture(scope="module")
def versions(release):
    return {"old": environment_of(release), "new": os.environ}


@pytest.fixture(autouse=True)
def kv(cluster):
    """A client of the cluster, from which the records of earlier tests are deleted."""
    with cluster.client() as client:
        client.delete_prefix("kvraft/once/")
        yield client


@pytest.fixture(params=[("old", "new"), ("new", "old")], ids=" then ".join)
def order(request, versions):
    return [versions[each] for each in request.param]


def runs_in(folder):
    return len((folder / "runs").read_text().splitlines())


def test_a_job_runs_once_when_both_versions_race(machine, versions, tmp_path):
    for number in range(1, 3):
        line = "once", "race", "--for", f"v{number}", *COUNT
        racing = [machine(*line, env=env) for env in [*versions.values()] * 2]
        assert [each.wait(60) for each in racing] == [0] * 4
        assert runs_in(tmp_path) == number


@pytest.mark.parametrize(
    ("period", "key"),
    [
        ("minute", "2027-01-01T12:30"),
        ("hour", "2027-01-01T12"),
        ("day", "2027-01-01"),
        ("week", "2026-W53"),
        ("month", "2027-01"),
    ],
)
def test_a_period_that_the_release_ran_is_not_repeated(
    kv, machine, versions, tmp_path, period, key
):
    by = sys.executable, "-c", AT_FIXED_TIME.format(NOON)
    line = "once", period, "--per", period
    assert machine(*line, *COUNT, env=versions["old"], by=by).wait(60) == 0
    for zone in ([], ["--timezone", "Europe/Berlin"]):
        assert machine(*line, *zone, *COUNT, by=by).wait(60) == 0

    assert runs_in(tmp_path) == 1
    records = kv.list(f"kvraft/once/{period}/")
    assert [each.key.decode() for each in records] == [f"kvraft/once/{period}/{key}"]


def test_a_running_or_finished_job_is_left_alone(machine, order, tmp_path):
    line = "once", tmp_path.name, "--for", "v1"
    running = machine(*line, *UNTIL_TOLD, env=order[0])
    until((tmp_path / "runs").exists)
    for retry in ([], ["--retry"]):
        assert machine(*line, *retry, *COUNT, env=order[1]).wait(60) == 0
    (tmp_path / "finish").touch()

    assert running.wait(60) == 0
    assert machine(*line, "--retry", *COUNT, env=order[1]).wait(60) == 0
    assert runs_in(tmp_path) == 1


def test_a_failed_job_is_repeated_only_on_request(machine, order, tmp_path):
    line = "once", tmp_path.name, "--for", "v1"
    assert machine(*line, "--", "sh", "-c", "exit 9", env=order[0]).wait(60) == 9
    assert machine(*line, *COUNT, env=order[1]).wait(60) == 1
    assert machine(*line, "--retry", *COUNT, env=order[1]).wait(60) == 0
    assert runs_in(tmp_path) == 1


def test_a_job_runs_after_a_holder_died_before_writing_its_record(machine, versions, tmp_path):
    dies = "sh", "-c", "kill -9 $PPID"
    assert machine("lock", "orphaned", "--", *dies, env=versions["old"]).wait(60) == -9

    assert machine("once", "orphaned", "--for", "v1", *COUNT).wait(60) == 0
    assert runs_in(tmp_path) == 1


def test_a_job_runs_after_the_run_for_another_key(kv, machine, versions, tmp_path):
    first = machine("once", "mail", "--for", "ann", *UNTIL_TOLD, env=versions["old"])
    until((tmp_path / "runs").exists)
    second = machine("once", "mail", "--for", "bob", "--wait", "60", *COUNT)
    until(lambda: kv.describe_lock("mail").waiters)
    assert runs_in(tmp_path) == 1
    (tmp_path / "finish").touch()

    assert (first.wait(60), second.wait(60)) == (0, 0)
    assert runs_in(tmp_path) == 2
