"""What `lock` runs: a shell and what that runs, on a terminal, under nohup."""

import os
import signal
import subprocess
import sys
import threading

import pytest

from kvraft.cli.locks.supervision import grace_period
from kvraft.cli.process_status import PROCESSES, status_of
from tests.support.client.fake_node import NO_QUORUM
from tests.support.namespaces import unshared

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

TERMINAL = [sys.executable, "-c", "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) >> 8)"]
INNER = """
trap '' HUP  # what a terminal sends as it closes is not meant here
trap 'sleep 0.2; echo cleaned up; exit' TERM
echo begun
while :; do sleep 0.05; done
"""


def read_until(process, text):
    with_limit = threading.Timer(60, process.kill)
    with_limit.start()
    try:
        if any(text in line for line in process.stdout):
            return
    finally:
        with_limit.cancel()
    raise AssertionError(f"{text!r} was not said")


@pytest.mark.parametrize("by", [[], TERMINAL], ids=["no terminal", "terminal"])
def test_processes_started_by_a_shell_are_ended_with_it(begin, node, by, tmp_path):
    """The shell exits at once, but its children must get time to end too."""
    script = tmp_path / "inner.sh"
    script.write_text(INNER)
    process = begin("lock", "a", "--ttl", "6", "--", "sh", "-c", f"sh {script}; true", by=by)
    read_until(process, "begun")
    node.store.end_leases()

    read_until(process, "cleaned up")
    assert process.wait(60) == 76


def test_a_command_with_other_input_may_ask_on_the_terminal(begin):
    """As `ssh` does for a password. A stopped command would hold the lock for ever."""
    ask = "exec < /dev/tty; echo password; read it; echo had $it"
    by = [*TERMINAL, "sh", "-c", '"$@" < /dev/null', "sh"]
    process = begin("lock", "a", "--", "sh", "-c", ask, by=by, stdin=subprocess.PIPE)
    read_until(process, "password")
    process.stdin.write("secret\n")
    process.stdin.flush()

    read_until(process, "had secret")
    assert process.wait(60) == 0


def test_a_command_under_nohup_ignores_hangups(begin):
    process = begin("lock", "a", "--", "sh", "-c", "echo begun; sleep 0.5; echo done", by=["nohup"])
    read_until(process, "begun")
    process.send_signal(signal.SIGHUP)

    read_until(process, "done")
    assert process.wait(60) == 0


def test_a_command_that_requests_its_own_lock_gets_an_error(begin):
    """Otherwise it would wait for itself for ever."""
    again = [sys.executable, "-m", "kvraft.cli.main", "lock", "a"]
    process = begin("lock", "a", "--", *again, "--", "true")

    assert process.wait(60) == 75
    assert "'a' is already held by the enclosing kvraft lock command" in process.stderr.read()


def test_a_lock_held_earlier_does_not_count_as_held(begin, monkeypatch):
    """A service may keep the environment of a lock that has ended."""
    monkeypatch.setenv("KVRAFT_LOCK", "a")
    monkeypatch.setenv("KVRAFT_FENCE", "7")

    assert begin("lock", "a", "--", "true").wait(60) == 0


def test_a_command_has_the_files_that_were_opened_for_it(begin):
    """As in `kvraft lock NAME -- diff <(one) <(other)`, which opens them as /dev/fd/63."""
    opened = ["sh", "-c", 'echo handed on | "$@" 9<&0 0</dev/null', "sh"]
    process = begin("lock", "a", "--", "sh", "-c", "cat <&9", by=opened)

    assert process.stdout.read() == "handed on\n"


def test_a_failure_is_reported_although_the_parent_ignores_ended_children(begin):
    """Some daemons do, and their children inherit it; a failed job would look like a success."""
    ignore = "import os, signal as s, sys; s.signal(s.SIGCHLD, s.SIG_IGN); os.execv(sys.argv[1], "
    process = begin("lock", "a", "--", "false", by=[sys.executable, "-c", f"{ignore}sys.argv[1:])"])

    assert process.wait(20) == 1


@pytest.mark.parametrize(
    ("grace", "ttl", "expected"),
    [(None, 10, 5), (None, 60, 5), (None, 2, 1), (0, 10, 0), (3, 6, 3)],
)
def test_a_grace_period_within_half_the_ttl_needs_no_note(capsys, grace, ttl, expected):
    assert grace_period(grace, ttl) == expected
    assert capsys.readouterr().err == ""


def test_a_longer_grace_period_is_limited_with_a_note(kvraft):
    result = kvraft("lock", "a", "--grace", "60", "--", "true")

    assert result.exit_code == 0
    assert "--grace 60 is limited to 5 s, half the TTL" in result.stderr
    assert "use --ttl 120" in result.stderr
    assert grace_period(60, 10) == 5


def test_the_command_does_not_start_before_a_renewal_confirms_the_grant(kvraft, node, tmp_path):
    node.script["KeepAlive"] = [NO_QUORUM] * 1_000
    result = kvraft("lock", "a", "--ttl", "1", "--", "touch", str(tmp_path / "ran"))

    assert result.exit_code == 76
    assert not (tmp_path / "ran").exists()


def test_an_orphan_that_ends_does_not_remain_as_a_zombie(begin):
    job = "orphan=$(sh -c 'sleep 0.1 & echo $!'); while [ -e /proc/$orphan ]; do sleep 0.05; done"

    assert begin("lock", "a", "--", "sh", "-c", f"{job}; exit 7").wait(60) == 7


def test_an_inherited_child_is_not_stopped_with_the_command(begin, node):
    by = ["sh", "-c", 'sleep 60 >&- 2>&- & echo $!; exec "$@"', "sh"]
    process = begin("lock", "a", "--", "sh", "-c", "echo begun; sleep 60", by=by)
    inherited = int(process.stdout.readline())
    read_until(process, "begun")
    node.store.end_leases()

    assert process.wait(60) == 76
    assert status_of(PROCESSES / str(inherited)).state == "S"
    os.kill(inherited, signal.SIGKILL)


@pytest.mark.parametrize("options", [[], ["--mount-proc"]], ids=["outer /proc", "own /proc"])
def test_a_lost_lock_stops_a_daemon_in_a_pid_namespace(begin, node, options, tmp_path):
    """The /proc of an outer namespace lists the descendants under other process IDs."""
    (script := tmp_path / "inner.sh").write_text(INNER)
    by = unshared("--map-root-user", "--pid", "--fork", "--kill-child", *options)
    process = begin("lock", "a", "--", "sh", "-c", f"(setsid sh {script} &); sleep 60", by=by)
    read_until(process, "begun")
    node.store.end_leases()

    read_until(process, "cleaned up")
    assert process.wait(60) == 76


def test_a_proc_that_does_not_show_kvraft_is_refused(begin):
    by = unshared("--map-root-user", "--mount", setup="unshare --pid --fork mount -t proc - /proc")
    process = begin("lock", "a", "--", "true", by=by)

    assert process.wait(60) == 126
    assert "a /proc that shows kvraft's process" in process.stderr.read()


@pytest.mark.parametrize("status", [0, 3])
def test_a_loss_that_only_the_release_reveals_sets_the_exit_status(begin, node, status):
    command = ["sh", "-c", f"echo begun; read line; exit {status}"]
    process = begin("lock", "a", "--ttl", "600", "--", *command, stdin=subprocess.PIPE)
    read_until(process, "begun")
    node.store.release(node.store.lock_requests[0].key)
    process.stdin.write("end\n")
    process.stdin.flush()

    assert process.wait(60) == 76
