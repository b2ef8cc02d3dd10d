"""The `repeat` line of a chaos run reproduces the run, whatever options the run had."""

import json
import os
import shlex
import stat
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.history.run_directory import RunDirectory
from kvraft_chaos.nemesis.plan import Plan, write_plan
from kvraft_chaos.run import external_cluster, session
from tests.harness.commands import captured
from tests.support.chaos.run_samples import write_run

pytestmark = pytest.mark.tier("slow")

SECRET = "s3cret"
DRAWN = "--workload register --faults kill,delay --duration 9 --seed 7"
EXTERNAL = (
    "--workload register --faults pause --endpoints a:1,b:1,c:1 "
    f"""--on 'pause=ssh {{host}} "it'"'"'s $HOME" {SECRET}' --on resume=true"""
)
RUNS = [
    f"{DRAWN} --nodes 5 --storm --http",
    "--negative check-then-set",
    f"{EXTERNAL} --cluster shop --ca 'my ca.pem' --cert c.pem --key k.pem --token-file secret",
    f"{EXTERNAL} --user ann --password-file secret --allow-cleartext",
]
NOT_OF_THE_RUN = {"--out", "--list", "--verbose", "--output", "--json", "--help"}
"""These options choose only where and how the results are shown."""


@pytest.fixture
def played(monkeypatch, tmp_path):
    """Replace the cluster, and collect everything that reaches it."""
    found, reached = [], []

    @contextmanager
    def opened(endpoints, commands, access):
        reached.append((endpoints, vars(commands), access))
        possible = external_cluster.possible(commands)
        yield SimpleNamespace(names=("a", "b", "c"), possible=lambda: possible, scope=nullcontext)

    def play(plan: Plan, directory, *_given, **_named):
        found.append((plan, reached.pop() if reached else None))
        sample = write_run(tmp_path / f"sample-{len(found)}", replace(plan, workload="register"))
        for each in (sample.history, sample.faults):
            each.rename(directory.path / each.name)
        write_plan(plan, directory.plan)

    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("kvraft_token\n")
    monkeypatch.setattr(session, "opened", opened)
    monkeypatch.setattr(session, "found_server", lambda _environment: nullcontext())
    monkeypatch.setattr(session, "_play", play)
    return found


def repeat_line(*words):
    result = CliRunner().invoke(app, words)
    assert result.exit_code < 3, result.output
    _, found, line = result.stdout.partition("  repeat  ")
    assert found
    assert line.count("\n") == 1
    return shlex.split(line)


def test_every_option_is_in_one_of_the_runs():
    """A new option fails here until it is in RUNS, where the next test needs it to be repeated."""
    context = app.make_context("kvraft", [], resilient_parsing=True)
    command = app.get_command(context, "chaos").get_command(context, "run")
    used = {word for each in RUNS for word in shlex.split(each)}

    assert {each.opts[0] for each in command.params} - used - NOT_OF_THE_RUN == {"--plan"}


@pytest.mark.parametrize("options", RUNS)
def test_the_repeat_line_reproduces_the_run(played, options):
    given = shlex.split(options)
    line = repeat_line("chaos", "run", *given, "--out", "first run")
    again = repeat_line(*line[1:], "--out", "second")

    assert played[0] == played[1]
    assert repeat_line("chaos", "check", "first run") == line
    assert again[5:] == line[5:]
    in_the_plan = {"--workload", "--faults", "--duration", "--seed", "--storm", "--http"}
    assert {word for word in given if word[:2] == "--"} - {*line} <= {*in_the_plan, "--negative"}


def test_options_before_the_command_are_repeated(played):
    line = repeat_line("--cluster", "shop", "chaos", "run", *shlex.split(EXTERNAL))

    assert "--cluster shop" in shlex.join(line)


def test_only_a_private_script_holds_the_commands(played, tmp_path):
    line = repeat_line("chaos", "run", *shlex.split(EXTERNAL), "--out", "a run")
    run = RunDirectory(tmp_path / "a run")
    (tmp_path / "kvraft").write_text('#!/bin/sh\nprintf "%s\\n" kvraft "$@"\n')
    (tmp_path / "kvraft").chmod(0o700)
    path = {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
    public = json.loads(run.verdict.read_text())["command"]
    done = captured(shlex.split(public), env=path, check=True)

    assert done.stdout.splitlines() == line
    assert [each for each in run.path.iterdir() if SECRET in each.read_text()] == [run.repeat]
    assert stat.S_IMODE(run.repeat.stat().st_mode) == 0o700


def test_a_changed_script_is_reported(played, tmp_path):
    repeat_line("chaos", "run", *shlex.split(EXTERNAL), "--out", "run")
    (tmp_path / "run/repeat.sh").write_text("something else")
    result = CliRunner().invoke(app, ["chaos", "check", "run"])

    assert (result.exit_code, "repeat.sh was changed" in result.stderr) == (3, True)
