"""However a job ends, it keeps its lock until all its processes have exited."""

import itertools
import os
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from signal import SIGHUP, SIGINT, SIGQUIT, SIGTERM

import pytest

from kvraft.cli.locks.descendants import descendants_of
from kvraft_client import Client, LockTimeout
from tests.harness.relay import Cut, Relay
from tests.harness.tiers import sampled
from tests.harness.waiting import until
from tests.support.namespaces import unshared

WORKER = """
import os, signal, subprocess, sys, time

def stop(number, _frame):
    os.write(log, b"%d " % number)
    if "deaf" in sys.argv:
        signal.signal(number, signal.SIG_IGN)
    stopped.append(number)

stopped, log = [], os.open("signals", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
    if signal.getsignal(number) != signal.SIG_IGN:
        signal.signal(number, stop)
open(f"started.{os.getpid()}", "w").close()
give_up_at = time.monotonic() + 60
while not (stopped or os.path.exists("finish") or time.monotonic() > give_up_at):
    time.sleep(0.01)
if "cleans" in sys.argv:
    cleanup = "until [ -e finish ]; do sleep 0.05; done"
    os.write(log, b"%d " % subprocess.call(cleanup, shell=True))
elif "brief" in sys.argv:
    time.sleep(0.5)
else:
    while not (os.path.exists("finish") or time.monotonic() > give_up_at):
        time.sleep(0.01)
"""
"""Logs its signals. After the first, it exits in 0.5 s if it is `brief`, and else at `finish`."""
RUN_WORKER = f"{shlex.quote(sys.executable)} -I -S worker.py"
WAITING = "stays held: waiting for the command's processes to exit: "


class Job:
    """`kvraft lock` or `kvraft once` in a session of its own, which may have a terminal."""

    def __init__(self, folder, words, endpoints, *, has_terminal, by):
        self.folder, self.terminal, given = folder, None, subprocess.DEVNULL
        if has_terminal:
            self.terminal, given = os.openpty()
        session = ["setsid", *["--ctty"] * has_terminal, "env", "--default-signal"]
        with (folder / "stderr").open("w") as stderr:
            self.process = subprocess.Popen(
                [*session, *by, sys.executable, "-m", "kvraft", *words],
                cwd=folder,
                env={**os.environ, "KVRAFT_ENDPOINTS": endpoints},
                stdin=given,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
            )
        if has_terminal:
            os.close(given)
        self.processes = []

    def wait_until_started(self):
        until(lambda: any(self.folder.glob("started.*")))
        self.processes = until(self._with_witness)

    def _with_witness(self):
        found = descendants_of(self.process.pid)
        return any(each.name() == "cat" for each in found) and found

    def signal(self, number):
        """Use the terminal for the signals that it can send."""
        if self.terminal is None or number == SIGTERM:
            self.process.send_signal(number)
        elif number == SIGHUP:
            os.close(self.terminal)
            self.terminal = None
        else:
            os.write(self.terminal, {SIGINT: b"\x03", SIGQUIT: b"\x1c"}[number])

    def signals(self):
        return [*map(int, (self.folder / "signals").read_text().split())]

    def stderr(self):
        return (self.folder / "stderr").read_text()

    def wait_until_waiting(self):
        until(lambda: WAITING in self.stderr() and self.signals())

    def finish(self):
        (self.folder / "finish").touch()
        return self.process.wait(60)

    def running(self):
        return [f"{each.pid} ({each.name()})" for each in self.processes if each.is_alive()]

    def close(self):
        for each in (*descendants_of(self.process.pid), *self.processes):
            each.signal(signal.SIGKILL)
        self.process.kill()
        self.process.wait()
        if self.terminal is not None:
            os.close(self.terminal)


@pytest.fixture
def name(tmp_path):
    return tmp_path.name


@pytest.fixture
def run(cluster, tmp_path, name):
    """Run a shell script, or a list of words, under the lock. `WORKER` stands for the worker."""
    (tmp_path / "worker.py").write_text(WORKER)
    with ExitStack() as stack:

        def start(job, *words, endpoints=cluster.endpoints, has_terminal=False, by=()):
            if isinstance(job, str):
                script = tmp_path / "job.sh"
                script.write_text(f"#!/bin/sh\nulimit -c 0\n{job.replace('WORKER', RUN_WORKER)}\n")
                script.chmod(0o755)
                job = [str(script)]
            words = [*(words or ["lock"]), name, "--", *job]
            started = Job(tmp_path, words, endpoints, has_terminal=has_terminal, by=by)
            stack.callback(started.close)
            started.wait_until_started()
            return started

        yield start


@pytest.fixture
def other(cluster):
    with Client(cluster.endpoints) as client:
        yield client


COMMANDS = {"lock": ["lock"], "once": ["once", "--for", "v1"]}
CAUSES = {"SIGTERM": SIGTERM, "SIGINT": SIGINT, "SIGHUP": SIGHUP, "lost": None}
FORMS = {
    "program": [*shlex.split(RUN_WORKER), "brief"],
    "script": "WORKER brief; echo done",
    "pipeline": "sleep 60 | WORKER brief | tee output",
    "timeout": "timeout 60 WORKER brief; echo done",
}
CELLS = [*map("-".join, itertools.product(COMMANDS, CAUSES, ["terminal", "detached"], FORMS))]
CELLS_IN_CI = (
    "lock-SIGTERM-detached-script",
    "once-SIGTERM-detached-timeout",
    "lock-SIGTERM-terminal-pipeline",
    "once-SIGINT-terminal-script",
    "lock-SIGINT-detached-pipeline",
    "once-SIGHUP-detached-program",
    "lock-SIGHUP-terminal-script",
    "lock-lost-terminal-timeout",
)


@pytest.mark.parametrize("cell", sampled(CELLS, *CELLS_IN_CI))
def test_the_next_holder_starts_after_the_last_process(cluster, run, other, name, cell):
    command, cause, session, form = cell.split("-")
    number = CAUSES[cause]
    words = *COMMANDS[command], "--ttl", "60" if number else "5"
    with Relay(cluster.endpoints) as network:
        has_terminal = session == "terminal"
        job = run(FORMS[form], *words, endpoints=network.endpoints, has_terminal=has_terminal)
        if number:
            job.signal(number)
        else:
            network.cut(Cut.RESET)
        if (number, form) == (SIGINT, "timeout"):  # a shell may wait for its program, and die later
            (job.folder / "finish").touch()

        with other.lock(name, wait=60):
            assert job.running() == []

        status = job.process.wait(60)
    assert status == (76 if number is None else 0 if form == "program" else 128 + number)
    if form != "timeout":  # which signals both its program and its group
        assert job.signals() == [number or SIGTERM]


STARTED = "until [ -e go ]; do sleep 0.01; done"
ENDINGS = {
    "exit": (f"WORKER & {STARTED}", 0),
    "set -e": (f"set -e; WORKER & {STARTED}; false; wait", 1),
    "SIGKILL": (f"WORKER & {STARTED}; kill -KILL $$", 137),
    "timeout": (f"({STARTED}; kill -ALRM $$) & exec timeout 60 sh -c 'WORKER; :'", 124),
}
"""Scripts that end without a signal to kvraft, and their statuses. SIGALRM expires `timeout`."""
ENDING_CELLS = [*map("/".join, itertools.product(COMMANDS, ENDINGS, ["terminal", "detached"]))]
ENDINGS_IN_CI = (
    "lock/exit/terminal",
    "once/set -e/detached",
    "once/SIGKILL/terminal",
    "lock/timeout/detached",
)


@pytest.mark.parametrize("cell", sampled(ENDING_CELLS, *ENDINGS_IN_CI))
def test_the_next_holder_waits_for_the_processes_that_a_command_leaves(run, other, name, cell):
    command, ending, session = cell.split("/")
    script, status = ENDINGS[ending]
    job = run(script, *COMMANDS[command], has_terminal=session == "terminal")
    (job.folder / "go").touch()
    until(lambda: WAITING in job.stderr() or job.process.poll() is not None)
    assert other.describe_lock(name).holders
    assert {*job.signals()} == ({SIGTERM} if ending == "timeout" else set())
    (job.folder / "finish").touch()

    with other.lock(name, wait=60):
        assert job.running() == []
    assert job.process.wait(60) == status


def test_a_process_that_starts_its_session_late_is_left_running(run):
    daemon = "touch started.0; until [ -e leave ]; do sleep 0.01; done; exec setsid sleep 60"
    job = run(f"({daemon}) & {STARTED}")
    (job.folder / "go").touch()
    until(lambda: WAITING in job.stderr())
    (job.folder / "leave").touch()

    assert (job.process.wait(60), len(job.running())) == (0, 1)


def test_a_signal_during_the_wait_ends_the_daemons_too(run):
    job = run(f"setsid WORKER brief & sleep 60 & {STARTED}")
    (job.folder / "go").touch()
    until(lambda: WAITING in job.stderr())
    job.signal(SIGTERM)

    assert (job.process.wait(60), job.signals(), job.running()) == (143, [SIGTERM], [])


@pytest.mark.parametrize(("own_status", "status"), [(0, 129), (3, 3)])
def test_a_job_that_kvraft_ends_after_its_command_has_failed(run, other, name, own_status, status):
    job = run(f"WORKER brief & {STARTED}; exit {own_status}", *COMMANDS["once"])
    (job.folder / "go").touch()
    until(lambda: WAITING in job.stderr())
    job.signal(SIGHUP)

    assert job.process.wait(60) == status
    assert b"exit status %d" % status in other.get(f"kvraft/once/{name}/v1").value


def test_a_job_that_ctrl_c_ends_after_its_command_has_failed(run):
    remaining = "env --default-signal sh -c 'touch started.0; exec sleep 60'"
    job = run(f"{remaining} & {STARTED}", has_terminal=True)
    (job.folder / "go").touch()
    until(lambda: WAITING in job.stderr())
    job.signal(SIGINT)

    assert job.process.wait(60) == 130


def test_a_signal_is_late_although_kvraft_has_not_noticed_the_commands_exit(run):
    job = run(f"WORKER brief & {STARTED}")
    command = next(each for each in job.processes if each.name() == "job.sh")  # parents are first
    job.process.send_signal(signal.SIGSTOP)
    (job.folder / "go").touch()
    until(lambda: not command.is_alive())
    job.signal(SIGTERM)
    job.process.send_signal(signal.SIGCONT)

    assert (job.process.wait(60), job.signals()) == (143, [SIGTERM])


def test_a_graceful_stop_is_a_success(run):
    job = run("trap 'exit 0' TERM; WORKER brief & wait", *COMMANDS["once"])
    job.signal(SIGTERM)

    assert (job.process.wait(60), job.signals()) == (0, [SIGTERM])


def test_a_slow_shutdown_after_sigterm_ends_the_daemons(run):
    job = run("trap 'sleep 0.3; exit 7' TERM; setsid WORKER brief & wait", "lock", "--grace", "0.1")
    job.signal(SIGTERM)

    assert (job.process.wait(60), job.signals(), job.running()) == (7, [SIGTERM], [])


ON_A_TERMINAL = {"has_terminal": True}
BELOW_A_SHELL = {"has_terminal": True, "by": ["sh", "-c", '"$@"; exit', "sh"]}
KILLS_ITS_GROUP = """
trap 'trap "" TERM; kill 0; until [ -s signals ]; do sleep 0.01; done; exit 0' INT
WORKER & wait
"""


@pytest.mark.parametrize(
    ("script", "number", "options", "received", "status"),
    [
        pytest.param("setsid WORKER; :", SIGHUP, {}, [SIGHUP], 129, id="another group"),
        pytest.param(
            "(setsid WORKER &); sleep 60", SIGTERM, ON_A_TERMINAL, [SIGTERM], 143, id="orphan"
        ),
        pytest.param("nohup WORKER; :", SIGHUP, {}, [SIGTERM], 129, id="nohup"),
        pytest.param("WORKER & wait", SIGINT, {}, [SIGTERM], 130, id="background"),
        pytest.param("WORKER & wait", SIGQUIT, ON_A_TERMINAL, [SIGTERM], 131, id="quit key"),
        pytest.param("WORKER deaf; :", SIGHUP, {}, [SIGHUP], 129, id="ignores repetitions"),
        pytest.param("WORKER cleans; :", SIGTERM, {}, [SIGTERM, 0], 143, id="starts a cleanup"),
        pytest.param("trap 'exit 0' TERM; WORKER & wait", SIGTERM, {}, [SIGTERM], 0, id="trap"),
        pytest.param(KILLS_ITS_GROUP, SIGINT, {}, [SIGTERM], 0, id="trap with kill 0"),
    ],
)
@pytest.mark.tier("release")
def test_each_descendant_gets_the_signal_once(
    run, other, name, script, number, options, received, status
):
    job = run(script, **options)
    job.signal(number)
    job.wait_until_waiting()

    assert other.describe_lock(name).holders
    assert (job.finish(), job.signals(), job.running()) == (status, received, [])


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.parametrize("kill", [os.kill, os.killpg], ids=["command", "group"])
@pytest.mark.tier("release")
def test_a_signal_from_another_sender_is_completed_but_not_repeated(run, kill, has_terminal):
    """For example, `kill %1` in a shell, and `kill 0` in a script."""
    job = run("WORKER; :", has_terminal=has_terminal)
    (command,) = [each for each in job.processes if each.name() == "job.sh"]
    kill(command.pid if kill is os.kill else command.group(), SIGTERM)
    job.wait_until_waiting()

    assert (job.finish(), job.signals()) == (143, [SIGTERM])


TIMEOUT_THAT_DOES_NOT_RELAY = """#!/bin/sh
trap : TERM
"$@" &
until [ -e finish ]; do sleep 0.05; done
exit 0
"""


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.tier("release")
def test_a_signal_reaches_the_program_of_a_timeout_that_does_not_relay(run, tmp_path, has_terminal):
    (tmp_path / "timeout").write_text(TIMEOUT_THAT_DOES_NOT_RELAY)
    (tmp_path / "timeout").chmod(0o755)
    job = run("exec ./timeout WORKER", has_terminal=has_terminal)
    job.signal(SIGTERM)

    assert (until(job.signals), job.finish()) == ([SIGTERM], 0)


def test_a_closed_terminal_does_not_count_as_two_signals(run, other, name):
    """The kernel signals the foreground group, and an interactive shell does so too."""
    job = run("WORKER; :", "lock", "--grace", "0", **BELOW_A_SHELL)
    job.signal(SIGHUP)
    job.wait_until_waiting()
    job.processes[0].signal(SIGHUP)
    with pytest.raises(LockTimeout):
        other.lock(name, wait=0.5).acquire()

    assert job.signals() == [SIGHUP]


def test_ctrl_c_reaches_a_command_that_has_left_the_foreground(run):
    job = run(["timeout", "60", *FORMS["program"]], **ON_A_TERMINAL)
    job.signal(SIGINT)

    assert (job.process.wait(30), {*job.signals()}) == (0, {SIGINT})


def test_a_process_that_ignores_ctrl_c_gets_the_grace_period_and_sigterm(run):
    """It cannot be told from a process whose handler has just begun to ignore the signal."""
    script = "env --default-signal --ignore-signal=INT WORKER & wait"
    job = run(script, "lock", "--grace", "0.3", **ON_A_TERMINAL)
    job.signal(SIGINT)
    job.wait_until_waiting()

    assert (job.finish(), job.signals()) == (130, [SIGTERM])


def test_a_further_signal_kills_the_rest(run, other, name):
    job = run("WORKER; :", "once", "--for", "v1", "--grace", "1")
    job.signal(SIGHUP)
    job.wait_until_waiting()
    job.signal(SIGINT)

    with other.lock(name, wait=30):
        assert job.running() == []
    assert (job.process.wait(60), job.signals()) == (129, [SIGHUP, SIGTERM])
    assert b"exit status 129" in other.get(f"kvraft/once/{name}/v1").value


def test_the_wait_renews_the_lock_and_ends_with_it(run, other, name):
    job = run("WORKER; :", "lock", "--ttl", "3", "--grace", "0.3")
    job.signal(SIGHUP)
    job.wait_until_waiting()
    with pytest.raises(LockTimeout):
        other.lock(name, wait=3.5).acquire()
    (worker,) = [each for each in job.running() if "(python" in each]
    assert WAITING + worker in job.stderr()
    other.release_lock(name, other.describe_lock(name).holders[0].token)

    assert (job.process.wait(60), job.signals(), job.running()) == (76, [SIGHUP, SIGTERM], [])


def test_a_reload_does_not_concern_a_daemon(run):
    """The command outlives the grace period, and then ends by itself."""
    script = "trap 'sleep 0.3; exit 7' HUP; setsid WORKER & wait"
    job = run(script, "lock", "--grace", "0.1")
    job.signal(SIGHUP)

    assert (job.process.wait(60), job.signals(), job.stderr()) == (7, [], "")
    assert len(job.running()) == 1


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.tier("release")
def test_the_proc_of_an_outer_namespace_is_translated(run, has_terminal):
    """The shell is process 1, and kvraft's session lies outside the namespace."""
    apart = unshared("--map-root-user", "--pid", "--fork", "--kill-child")
    by = [*apart, "sh", "-c", '"$@"; exit', "sh"]
    job = run("(setsid WORKER &); WORKER; :", has_terminal=has_terminal, by=by)
    until(lambda: len([*job.folder.glob("started.*")]) == 2)
    job.processes[1].signal(SIGTERM)
    until(lambda: WAITING in job.stderr() and len(job.signals()) == 2)

    assert (job.finish(), job.signals()) == (143, [SIGTERM, SIGTERM])
