"""lock, locks, guard, contention, and --fence."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress

import grpc
import pytest

from kvraft.cli.process_status import PROCESSES, status_of
from kvraft.v1 import lock_pb2
from kvraft_client import Lock
from tests.harness.waiting import until
from tests.support.client.fake_node import NO_QUORUM, deny

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SHOW = 'import os; print(os.environ["KVRAFT_LOCK"], os.environ["KVRAFT_FENCE"])'
HIDE_CURSOR, SHOW_CURSOR = b"\x1b[?25l", b"\x1b[?25h"


def python(code):
    return ["--", sys.executable, "-c", code]


def test_the_command_runs_under_the_lock_and_its_status_is_ours(kvraft, node, capfd):
    result = kvraft("lock", "jobs/1", "--ttl", "50", *python(SHOW + "; raise SystemExit(7)"))

    assert result.exit_code == 7
    assert capfd.readouterr().out == "jobs/1 1\n"
    (asked,) = node.named("Acquire")
    assert (asked.names[0], asked.ttl_ms) == (b"jobs/1", 50_000)
    assert len(node.named("Release")) == 1


def test_the_command_finds_the_same_cluster(kvraft, node, monkeypatch, capfd):
    """Endpoints given by an option are passed on to it."""
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "127.0.0.1:1")
    show = 'import os; print(os.environ["KVRAFT_ENDPOINTS"])'

    assert kvraft("lock", "a", "--endpoints", node.endpoint, *python(show)).exit_code == 0
    assert capfd.readouterr().out == f"{node.endpoint}\n"


def test_shared_and_counted(kvraft, node):
    assert kvraft("lock", "r", "--shared", "--", "true").exit_code == 0
    assert kvraft("lock", "c", "--capacity", "3", "--", "true").exit_code == 0
    assert [(each.mode, each.capacity) for each in node.named("Acquire")] == [(2, 0), (3, 3)]


def test_status_75_if_the_lock_was_not_acquired_and_nothing_ran(kvraft, node, capfd):
    node.store.grant(1, 60_000)
    node.store.execute(lock_pb2.AcquireRequest(key=b"x", names=[b"a"], lease_id=1))
    for wait in ("0", "0.2"):
        result = kvraft("lock", "a", "--wait", wait, *python("print('ran')"))
        assert result.exit_code == 75
        assert result.stderr.startswith("kvraft: lock not acquired: 'a' was not ")
    assert capfd.readouterr().out == ""
    assert len(node.store.lock_requests) == 1


@pytest.mark.parametrize(
    "answer",
    [deny(grpc.StatusCode.FAILED_PRECONDITION, "LOCK_MODE"), NO_QUORUM],
)
def test_status_75_for_every_way_of_not_getting_the_lock(kvraft, node, answer):
    node.script["Acquire"] = [answer] * 100
    result = kvraft("lock", "a", "--timeout", "0.2", "--", "true")

    assert result.exit_code == 75


def test_a_wrong_option_does_not_exit_with_75(kvraft, node):
    assert kvraft("lock", "a", "--shared", "--capacity", "2", "--", "true").exit_code == 1
    assert kvraft("lock", "a").exit_code == 1
    assert kvraft("lock", "", "--", "true").exit_code == 1
    assert node.calls == []


def test_a_command_that_cannot_be_started(kvraft, node, tmp_path):
    assert kvraft("lock", "a", "--", str(tmp_path / "none")).exit_code == 127
    assert kvraft("lock", "a", "--", str(tmp_path)).exit_code == 126
    assert node.store.lock_requests == []


def test_a_missing_command_is_explained(kvraft, tmp_path):
    script = tmp_path / "report.sh"
    script.write_bytes(b"#!/bin/sh\r\necho done\r\n")  # saved on Windows
    script.chmod(0o755)

    unknown = kvraft("lock", "a", "--", str(script))
    one_word = kvraft("lock", "a", "--", "echo done")

    assert (unknown.exit_code, one_word.exit_code) == (127, 127)
    assert "the script's first line does not exist" in unknown.stderr
    assert "arguments as separate words" in one_word.stderr


def test_status_76_if_the_lock_was_lost_and_all_processes_were_ended(begin, node):
    grandchild = "import signal, time; signal.signal(15, signal.SIG_IGN); time.sleep(60)"
    code = (
        "import subprocess, sys, time;"
        f"p = subprocess.Popen([sys.executable, '-c', {grandchild!r}]);"
        "print(p.pid, flush=True); time.sleep(60)"
    )
    process = begin("lock", "a", "--ttl", "6", "--grace", "0.3", *python(code))
    pid = int(process.stdout.readline())
    node.store.end_leases()

    assert process.wait(60) == 76
    assert process.stderr.read() == "kvraft: lock 'a' was lost: stopping the command\n"
    until(lambda: status_of(PROCESSES / str(pid)) is None)


def test_status_76_if_the_lock_was_lost_before_the_command_began(kvraft, monkeypatch, capfd):
    acquire = Lock.acquire
    monkeypatch.setattr(Lock, "acquire", lambda lock: acquire(lock).stale())

    assert kvraft("lock", "a", *python(SHOW)).exit_code == 76
    assert capfd.readouterr().out == ""


def test_sigkill_after_the_grace_period(begin, node):
    code = "import signal, time; signal.signal(15, signal.SIG_IGN); print(1, flush=True);"
    code += "time.sleep(60)"
    process = begin("lock", "a", "--ttl", "6", "--grace", "0.3", *python(code))
    process.stdout.readline()
    node.store.end_leases()
    assert process.wait(60) == 76


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2])
def test_signals_are_passed_on(begin, node, number):
    code = (  # blocked, so that one that comes just before the wait ends it too
        f"import signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [{int(number)}]);"
        f"print(1, flush=True); signal.sigwait([{int(number)}]); sys.exit(9)"
    )
    process = begin("lock", "a", *python(code))
    process.stdout.readline()
    process.send_signal(number)

    assert process.wait(60) == 9
    assert node.store.lock_requests == []


def test_a_signal_that_only_the_command_knows_does_not_end_its_workers(begin):
    """`kill -USR1` tells many services to open their logs again."""
    code = (  # blocked only after the worker has started, which would inherit the mask
        "import signal, subprocess, sys; worker = subprocess.Popen(['sleep', '60']);"
        "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); print(1, flush=True);"
        "signal.sigwait([signal.SIGUSR1]); worker.terminate(); sys.exit(-worker.wait())"
    )
    process = begin("lock", "a", *python(code))
    process.stdout.readline()
    process.send_signal(signal.SIGUSR1)

    assert process.wait(20) == signal.SIGTERM


def test_a_command_that_a_signal_ended(begin):
    process = begin("lock", "a", *python("import os; os.kill(os.getpid(), 9)"))
    assert process.wait(60) == 128 + 9


def test_a_signal_ends_the_wait(begin, node):
    holder = begin("lock", "a", *python("import time; print(1, flush=True); time.sleep(60)"))
    holder.stdout.readline()
    waiter = begin("lock", "a", "--", "true")
    until(lambda: len(node.store.lock_requests) == 2)
    waiter.send_signal(signal.SIGINT)

    assert waiter.wait(60) == 130
    until(lambda: len(node.store.lock_requests) == 1)
    os.kill(holder.pid, signal.SIGTERM)
    assert holder.wait(60) == 128 + 15


def test_locks_for_people_and_programs(kvraft, node):
    node.store.grant(1, 60_000)
    for key in (b"x", b"y"):
        request = lock_pb2.AcquireRequest(key=key, names=[b"jobs/1"], lease_id=1, owner=b"o" + key)
        node.store.execute(request)
    node.store.advance(1.5)
    (found,) = json.loads(kvraft("locks", "-o", "json").stdout)["locks"]
    assert (found["name"], found["holder_count"], found["waiter_count"]) == ("jobs/1", 1, 1)
    assert found["holders"][0] == {
        "place": 1, "owner": "ox", "lease_id": "1", "mode": "exclusive", "token": 1, "age_s": 1.5,
    }  # fmt: skip
    assert found["waiters"][0]["token"] is None
    assert json.loads(kvraft("locks", "--prefix", "x", "-o", "json").stdout) == {
        "locks": [],
        "turns": [],
    }

    table = kvraft("locks").stdout
    rows = [line.split() for line in table.splitlines() if line.strip(" ─")]
    assert rows[0] == ["lock", "mode", "token", "owner", "lease", "age", "waiting"]
    assert rows[1] == ["jobs/1", "exclusive", "1", "ox", "1", "1.5", "s", "1"]
    assert rows[2] == ["exclusive", "waits", "oy", "1", "1.5", "s"]


def test_locks_shows_turns_as_turns(kvraft, node):
    for key in (b"x", b"y"):
        mode = lock_pb2.LOCK_MODE_TURN
        node.store.execute(lock_pb2.AcquireRequest(key=key, names=[b"hot"], mode=mode, wait_ms=900))
    listed = json.loads(kvraft("locks", "-o", "json").stdout)
    assert (listed["locks"], [each["name"] for each in listed["turns"]]) == ([], ["hot"])
    rows = [line.split() for line in kvraft("locks").stdout.splitlines() if line.strip(" ─")]
    assert rows[1:] == [
        ["hot", "turn", "has", "the", "turn", "0.0", "s", "1"],
        ["turn", "waits", "0.0", "s"],
    ]


COMMANDS = {
    "put": ["put", "k", "v"],
    "delete": ["delete", "k"],
    "delete prefix": ["delete", "k", "--prefix"],
    "cas": ["cas", "k", "v", "--expect-absent"],
    "update": ["update", "k", "value = 1"],
    "txn": ["txn", "--then", "put k v"],
    "guard set": ["guard", "set", "k", "--per-key"],
    "guard remove": ["guard", "remove", "k"],
}


@pytest.mark.parametrize("command", COMMANDS)
def test_fences(kvraft, node, command):
    fences = ["--fence", "a=b=1", "--fence", "c=2"]
    node.store.execute(lock_pb2.AcquireRequest(key=b"x", names=[b"a=b", b"c"], ttl_ms=60_000))
    assert kvraft(*COMMANDS[command], *fences).exit_code == 0
    (request,) = [each for _, each in node.calls if getattr(each, "fences", ())]
    assert [(each.lock, each.token) for each in request.fences] == [(b"a=b", 1), (b"c", 2)]


@pytest.mark.parametrize("text", ["a", "=7", "a=", "a=x", "a=0", "a=-1", f"a={1 << 63}"])
def test_a_malformed_fence_is_refused(kvraft, node, text):
    result = kvraft("put", "k", "v", "--fence", text)
    assert result.exit_code == 1
    assert "--fence" in result.stderr
    assert node.named("Put") == []


def test_a_stale_fence_is_an_error(kvraft, node):
    result = kvraft("put", "k", "v", "--fence", "a=7")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "STALE_FENCE" in result.stderr
    assert node.store.entries == {}


def test_guards(kvraft):
    assert kvraft("guard", "set", "billing/", "--lock", "billing").stdout == "guard set\n"
    assert kvraft("guard", "set", "seats/", "--per-key", "-o", "json").exit_code == 0
    assert json.loads(kvraft("guard", "list", "-o", "json").stdout)["guards"] == [
        {"prefix": "billing/", "lock": "billing", "per_key": False},
        {"prefix": "seats/", "lock": None, "per_key": True},
    ]
    table = kvraft("guard", "list").stdout
    assert "billing/*" in table
    assert "(named like the key)" in table
    assert kvraft("guard", "remove", "billing/").stdout == "guard removed\n"
    assert kvraft("guard", "remove", "seats/*").stdout == "guard removed\n", "as the list shows it"
    assert json.loads(kvraft("guard", "list", "-o", "json").stdout)["guards"] == []
    told = kvraft("guard", "remove", "billing/")
    assert (told.exit_code, told.stdout) == (
        0, "there is no guard of billing/*: nothing was removed\n",
    )  # fmt: skip
    assert json.loads(kvraft("guard", "remove", "p", "-o", "json").stdout)["existed"] is False
    kvraft("guard", "set", "report/*", "--per-key")
    listed = json.loads(kvraft("guard", "list", "-o", "json").stdout)["guards"]
    assert [each["prefix"] for each in listed] == ["report/"]
    assert kvraft("guard", "set", "p").exit_code == 1
    assert kvraft("guard", "set", "p", "--per-key", "--lock", "a").exit_code == 1


SEEN = {
    "keys": [{"key": b"k", "attempts": 10, "conflicts": 4}],
    "locks": [
        {
            "name": b"l",
            "grants": 3,
            "waits": 2,
            "wait_ms": {"bounds": [1, 2, 5], "counts": [0, 1, 0, 1], "sum": 90},
            "queue_length": 4,
            "overheld": 1,
            "holders": [{"token": 42, "owner": b"o", "age_ms": 7}],
            "blockers": ["a", "b", "\x1b[2J"],
        }
    ],
}


def test_contention(kvraft, node):
    node.contention = SEEN
    table = kvraft("contention", "--once", "--limit", "3").stdout
    assert "40.0%" in table
    assert "42 o (1 held too long)" in table
    assert r"a waits for b waits for \x1b[2J" in table
    assert node.named("Contention")[0].limit == 3

    for arguments in (["--json"], ["-o", "json"]):
        found = json.loads(kvraft("contention", *arguments).stdout)
        assert found["keys"] == [{"key": "k", "attempts": 10, "conflicts": 4, "error": 0}]
        assert found["locks"][0]["wait_ms"]["p50"] == 2
        assert found["locks"][0]["hold_ms"]["p50"] is None


def test_contention_counts_the_queue_as_waits(kvraft, node):
    node.contention = {"locks": [{"name": b"l", "grants": 2, "waits": 1, "queue_length": 13}]}
    table = " ".join(kvraft("contention", "--once").stdout.split())
    assert "l 2 14 0" in table


def test_contention_shows_estimates_as_bounds(kvraft, node):
    node.contention = {
        "keys": [{"key": b"k", "attempts": 2, "conflicts": 4, "error": 3}],
        "locks": [{"name": b"l", "hold_ms": {"bounds": [1, 60_000], "counts": [0, 1, 1]}}],
    }
    table = " ".join(kvraft("contention", "--once").stdout.split())
    assert "k 2 1 to 4 50.0%" in table
    assert "60000 ms > 60 s" in table


SIGNAL_IN_A_WRITE = """
import io, signal, sys
from kvraft.cli.main import main

class Terminal(io.FileIO):
    frames = 0

    def write(self, data):
        self.frames += b"40.0%" in bytes(data)
        if self.frames == 3:
            signal.raise_signal(signal.SIGINT)
        return super().write(data)

sys.stdout = io.TextIOWrapper(io.BufferedWriter(Terminal(1, "w")))
main()
"""


@pytest.mark.parametrize("during", ["call", "write"])
def test_contention_goes_on_until_ctrl_c(node, during):
    """Live, on a terminal."""
    node.contention = SEEN
    # Nobody reads the terminal meanwhile, and a few more frames would fill it.
    node.script["Contention"] = [None] * 3 + [node.hang] * 1_000
    program = ["-m", "kvraft.cli.main"] if during == "call" else ["-c", SIGNAL_IN_A_WRITE]
    primary, secondary = os.openpty()
    process = subprocess.Popen(
        [sys.executable, *program, "contention", "--interval", "0.05", "--timeout", "60"],
        stdin=secondary,
        stdout=secondary,
        stderr=subprocess.PIPE,
        env={**os.environ, "KVRAFT_ENDPOINTS": node.endpoint, "TERM": "xterm"},
    )
    os.close(secondary)
    try:
        if during == "call":
            until(lambda: len(node.named("Contention")) > 3)
            process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
        shown = b""
        with suppress(OSError):  # the end of a terminal's output
            while part := os.read(primary, 1 << 16):
                shown += part
        assert b"40.0%" in shown
        assert shown.rindex(SHOW_CURSOR) > shown.rindex(HIDE_CURSOR)
        assert shown.endswith(b"\n")
    finally:
        process.kill()
        process.communicate()
        os.close(primary)
