"""`kvraft once` and `kvraft runs`, on a real state machine."""

import json
import re
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from subprocess import Popen
from zoneinfo import ZoneInfo

import pytest
import time_machine

from kvraft.cli.locks import once
from kvraft_client import Client
from kvraft_client._records.run_records import new_record
from kvraft_client.idempotency import idempotent
from tests.harness.waiting import until
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.nodes.shared_node import kv, node, nodes
from tests.support.processes import command_line

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


def kvraft(*words):
    """Run a command; return its status and what it printed."""
    done = command_line.kvraft(*words)
    return done.exit_code, done.stdout, done.stderr


def test_one_machine_runs_the_command_and_all_have_status_0(node, tmp_path):
    line = (
        "once",
        "report",
        "--for",
        "v1",
        "--",
        "sh",
        "-c",
        f"echo $KVRAFT_FENCE >>{tmp_path}/r",
    )
    machines = [Popen([sys.executable, "-m", "kvraft", *line]) for _ in range(2)]
    assert [each.wait(60) for each in machines] == [0, 0]
    assert kvraft(*line) == (0, "", "")
    assert int((tmp_path / "r").read_text()) > 0


def test_a_loss_that_only_the_run_record_reveals_has_status_76(node, monkeypatch):
    def status(supervised, *_):
        with Client.from_env() as operator, ThreadPoolExecutor(1) as thread:
            thread.submit(operator.release_lock, *supervised._held.fence).result()
        return 0

    monkeypatch.setattr(once.SupervisedCommand, "status", status)
    code, _, told = kvraft("once", "deploy", "--for", "v1", "--", "true")
    assert (code, "the job's lock was lost" in told) == (76, True)


def test_a_command_that_fails_is_listed_and_not_repeated_by_itself(node, tmp_path):
    line = "once", "deploy", "--for", "v1", "--", "test", "-e", str(tmp_path / "ready")
    assert kvraft(*line) == (1, "", "")
    status, _, told = kvraft(*line)
    assert (status, "has failed, so the job is not repeated" in told) == (1, True)
    (listed,) = json.loads(kvraft("runs", "list", "-o", "json")[1])["runs"]
    assert (listed["name"], listed["key"], listed["state"]) == ("deploy", "v1", "failed")
    assert listed["error"] == "CommandFailed: exit status 1"
    assert listed["by"].startswith(f"{socket.gethostname()}/")
    assert datetime.now(UTC) - datetime.fromisoformat(listed["begun"]) < timedelta(minutes=5)

    (tmp_path / "ready").touch()
    assert kvraft("runs", "repeat", "deploy", "v1")[::2] == (0, "")
    assert kvraft(*line) == (0, "", "")
    assert kvraft("runs", "list", "-o", "json")[1] == '{"runs": []}\n'


def test_a_call_is_settled_from_the_shell(node):
    def charge(order):
        raise ConnectionError(order)

    charged = idempotent("charge", key="order")(charge)
    with pytest.raises(ConnectionError):
        charged("a")
    status, table, _ = kvraft("runs", "list", "charge")
    assert (status, "ConnectionError: a" in table) == (0, True)
    assert kvraft("runs", "settle", "charge", "a", "--answer", '{"paid": 5}')[0] == 0
    assert charged("a") == {"paid": 5}
    status, _, told = kvraft("runs", "settle", "charge", "a")
    assert (status, "no unfinished run" in told) == (1, True)


def test_a_machine_that_cannot_start_the_command_leaves_the_job_to_others(kv, tmp_path):
    script = tmp_path / "report.sh"
    line = "once", "report", "--for", "v1", "--", str(script)
    status, _, told = kvraft(*line)
    assert (status, "No such file" in told) == (127, True)
    script.write_text("#!/bin/sh\ntrue\n")
    status, _, told = kvraft(*line)
    assert (status, "Permission denied" in told) == (126, True)
    script.chmod(0o700)
    for first_line in ("#!/none/python3.99", "#!/usr/bin/env python3.99"):
        script.write_text(first_line)
        status, _, told = kvraft(*line)
        assert (status, "named in the script's first line" in told) == (127, True)
    script.write_bytes(b"\0\1")
    assert kvraft(*line)[0] == 126
    assert [*kv.list("kvraft/once/")] == []
    script.write_text(f"touch {tmp_path}/ran\n")
    assert kvraft(*line) == (0, "", "")
    assert (tmp_path / "ran").exists()
    assert kvraft("runs", "list", "-o", "json")[1] == '{"runs": []}\n'


def test_a_retry_that_cannot_start_keeps_the_failed_run(kv, tmp_path):
    (script := tmp_path / "broken").write_text("#!/none\n")
    script.chmod(0o700)
    assert kvraft("once", "report", "--for", "v1", "--", "false")[0] == 1
    failed = kv.get("kvraft/once/report/v1").value

    assert kvraft("once", "report", "--for", "v1", "--retry", "--", str(script))[0] == 127
    assert kv.get("kvraft/once/report/v1").value == failed


@pytest.mark.parametrize("wait", ["0", "15"])
def test_a_machine_takes_over_a_simultaneous_run_that_cannot_start(kv, monkeypatch, tmp_path, wait):
    marker, has_started = "kvraft/once/report/v1", once._has_started
    with kv.lock("report", ttl=60, owner="another machine") as other:
        kv.put(marker, replace(new_record(other.token, b"other"), starting=True).text, fence=other)

        def fail_to_start(*given):
            assert not has_started(*given)
            kv.delete(marker)
            other.release()
            return False

        monkeypatch.setattr(once, "_has_started", fail_to_start)
        line = "--for", "v1", "--wait", wait, "--", "touch", str(tmp_path / "ran")
        assert kvraft("once", "report", *line) == (0, "", "")
    assert (tmp_path / "ran").exists()


def test_other_machines_do_not_wait_for_a_run_that_has_started(kv, tmp_path):
    line = "once", "report", "--for", "v1", "--ttl", "600", "--"
    job = "touch started; until [ -e finish ]; do sleep 0.05; done"
    with Popen([sys.executable, "-m", "kvraft", *line, "sh", "-c", job], cwd=tmp_path) as first:
        try:
            until((tmp_path / "started").exists)
            assert kvraft(*line, "false") == (0, "", "")
            assert b"starting" not in kv.get("kvraft/once/report/v1").value
        finally:
            (tmp_path / "finish").touch()
    assert first.returncode == 0


@pytest.mark.parametrize(("period", "is_kept"), [("minute", False), ("hour", False), ("day", True)])
def test_the_records_of_short_periods_expire_after_a_day(node, kv, period, is_kept):
    assert kvraft("once", "report", "--per", period, "--timezone", "UTC", "--", "true")[0] == 0
    (marker,) = kv.list("kvraft/once/")
    assert (not marker.lease_id) == is_kept


def test_a_period_or_a_key_is_needed(node):
    status, _, told = kvraft("once", "report", "--", "true")
    assert (status, "--per day" in told) == (1, True)


def keys_after(kv, times, *options):
    """Start the job at each of these times; return the keys of its records."""
    for each in times:
        with time_machine.travel(datetime.fromisoformat(each).timestamp()):
            assert kvraft("once", "report", *options, "--", "true") == (0, "", "")
    return [each.key.decode().rpartition("/")[2] for each in kv.list("kvraft/once/")]


@pytest.mark.parametrize(
    ("period", "zone", "times", "keys"),
    [
        ("month", "Europe/London", "03-01T00:00Z 04-01T00:00+01", "03 04"),
        ("day", "America/New_York", "03-07T19:00-05 03-08T19:00-04", "03-07 03-08"),
        ("day", "Europe/Berlin", "03-29T01:30+01 03-30T01:30+02", "03-29 03-30"),
        ("week", "Europe/London", "03-23T00:00Z 03-30T00:00+01", "W13 W14"),
        # The repeated hour:
        ("day", "Europe/Berlin", "10-25T00:00+02 10-25T02:30+02 10-25T02:30+01", "10-25"),
        ("hour", "Europe/Berlin", "10-25T02:00+02 10-25T02:00+01", "10-25T00 10-25T01"),
        ("minute", "Europe/Berlin", "10-25T02:30+02 10-25T02:30+01", "10-25T00:30 10-25T01:30"),
        # The missing hour:
        ("hour", "Europe/Berlin", "03-29T01:00+01 03-29T03:00+02", "03-29T00 03-29T01"),
        # One local hour that spans two hours of UTC:
        ("hour", "Asia/Kolkata", "06-01T10:00+05:30 06-01T10:45+05:30", "06-01T04"),
    ],
)
def test_each_local_period_has_one_run(kv, period, zone, times, keys):
    starts = [f"2026-{each}" for each in times.split()]
    found = keys_after(kv, starts, "--per", period, "--timezone", zone)

    assert found == [f"2026-{each}" for each in keys.split()]


@pytest.mark.parametrize(
    ("zone", "refused"),
    [
        ("UTC", ""),
        ("Africa/Abidjan", ""),
        ("Europe/London", "day week month"),  # although its time is UTC's in January
        ("America/New_York", "day week month"),
        ("Asia/Kolkata", "hour day week month"),
    ],
)
@pytest.mark.parametrize("period", ["minute", "hour", "day", "week", "month"])
def test_a_period_that_depends_on_the_zone_needs_the_option(kv, zone, refused, period):
    line = "once", "report", "--per", period
    with time_machine.travel(datetime(2026, 1, 15, tzinfo=ZoneInfo(zone))):  # sets TZ
        status, _, told = kvraft(*line, "--", "true")
        if period in refused.split():
            assert (status, [*kv.list("kvraft/once/")]) == (1, [])
            assert {zone, "UTC"} <= {*re.findall(r"--timezone (\S+)", told)}
            status, _, told = kvraft(*line, "--timezone", "UTC", "--", "true")
    assert (status, told) == (0, "")


@pytest.mark.parametrize("zone", ["Berlin", "Europe", "", "+02:00", "/etc/localtime"])
def test_an_unknown_zone_is_refused(kv, zone):
    status, _, told = kvraft("once", "report", "--per", "day", "--timezone", zone, "--", "true")

    assert (status, "unknown time zone" in told) == (1, True)
    assert list(kv.list("kvraft/once/")) == []


def test_a_zone_without_a_period_is_refused(node):
    status, _, told = kvraft("once", "report", "--for", "v1", "--timezone", "UTC", "--", "true")

    assert (status, "--timezone applies only to --per" in told) == (1, True)


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    "run", [("--for", "bob"), ("--per", "minute"), ("--for", "eve", "--retry")]
)
def test_status_75_if_another_run_keeps_this_one_from_running(kv, tmp_path, run):
    assert kvraft("once", "report", "--for", "eve", "--", "false")[0] == 1
    line = "once", "report", *run, "--wait", "0.1", "--", "touch", str(tmp_path / "ran")
    with kv.lock("report", ttl=60, owner="another machine") as other:
        kv.put("kvraft/once/report/ann", new_record(other.token, b"other").text, fence=other)
        status, _, told = kvraft(*line)

    assert (status, "did not run: the lock 'report' was not free" in told) == (75, True)
    assert not (tmp_path / "ran").exists()
    assert kvraft(*line) == (0, "", "")
    assert (tmp_path / "ran").exists()


def while_waiting(kv, act, *line):
    """Run `kvraft once report`, and call `act` once it waits for the lock."""

    def act_later():
        until(lambda: kv.describe_lock("report").waiters)
        act()

    with ThreadPoolExecutor() as pool:
        acting = pool.submit(act_later)
        result = kvraft("once", "report", *line)
        acting.result()
    return result


def test_a_run_waits_for_its_predecessor(kv, tmp_path):
    with kv.lock("report", ttl=60, owner="another machine") as predecessor:
        line = "--per", "minute", "--", "touch", str(tmp_path / "ran")
        assert while_waiting(kv, predecessor.release, *line) == (0, "", "")
    assert (tmp_path / "ran").exists()


@pytest.mark.tier("release")
@pytest.mark.parametrize("retry", [[], ["--retry"]])
def test_the_wait_ends_when_the_holder_starts_the_same_run(kv, retry):
    with kv.lock("report", ttl=60, owner="another machine") as holder:

        def start():
            kv.put("kvraft/once/report/v1", new_record(holder.token, b"other").text, fence=holder)

        assert while_waiting(kv, start, "--for", "v1", *retry, "--", "false") == (0, "", "")
