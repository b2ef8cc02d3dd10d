"""docs/chaos.md and its reference page list all files, options and limits."""

import json
import os
import re
import shlex
from dataclasses import fields
from pathlib import Path

import pytest

from kvraft.cli.testing.chaos import NO_VERDICT, STATUS
from kvraft_chaos.history.events import MAX_EVENTS
from kvraft_chaos.history.run_directory import RunDirectory
from kvraft_chaos.nemesis.plan import DEFAULT_FAULTS, FAULTS, Plan, Step, parse_plan
from kvraft_chaos.run import command_effects, probes
from kvraft_chaos.run.external_cluster import ACTIONS, UNDONE_BY, Commands, possible
from kvraft_chaos.verdict import availability, split_brain, starvation
from kvraft_chaos.verdict.time_limits import DEFAULT_LIMITS
from kvraft_chaos.workloads.perform import CALL_SECONDS
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks
from tests.support.manual.figures import missing_figures

PAGE = (ROOT / "docs/chaos.md").read_text()
REFERENCE = (ROOT / "docs/reference/chaos-checks.md").read_text()


def table(head: str) -> list[list[str]]:
    """Cells of the table that begins with this column."""
    _, _, rest = PAGE.partition(f"| {head} |")
    rows = rest.split("\n\n")[0].splitlines()[2:]
    return [[cell.strip() for cell in row.strip("|").split("|")] for row in rows]


def test_every_file_of_a_run_is_explained() -> None:
    named = set(re.findall(r"`([\w.]+?)/?`", " ".join(row[0] for row in table("file"))))
    run = RunDirectory(Path("run"))
    files = (run.history, run.faults, run.plan, run.verdict, run.logs, run.timeline)

    assert named == {path.name for path in (*files, run.latency, run.rate, run.repeat)}


def documented(endpoints: str) -> list[str]:
    """The words of the command for these endpoints."""
    _, _, rest = PAGE.partition(f"--endpoints {endpoints}")
    return shlex.split(rest.split("```")[0].replace("\\\n", " "))


@pytest.mark.parametrize(
    ("endpoints", "asked"),
    [
        ("db1:4379,db2:4379,db3:4379", "ssh db2 iptables -I INPUT -s db3 -j DROP"),
        (
            "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399",
            'curl -sf -d {"enabled":false} http://127.0.0.1:8474/proxies/n3-to-n2',
        ),
    ],
)
def test_the_commands_for_your_own_cluster_do_what_the_page_says(
    endpoints: str, asked: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Stand-ins for ssh, docker and curl write down how they are called."""
    for program in ("ssh", "docker", "curl"):
        path = tmp_path / program
        path.write_text(f'#!/bin/sh\necho {program} "$@" >> {tmp_path}/asked\n')
        path.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    words = documented(endpoints)
    commands = Commands([word for word in words if word != "--on"])
    values = {"node": "n2", "host": "db2", "peer": "n3", "peer_host": "db3"}
    for action in ACTIONS:
        commands.run(action, values)

    lines = (tmp_path / "asked").read_text().splitlines()
    assert len(lines) == len(ACTIONS)
    assert asked in lines
    assert set(possible(commands)) >= set(DEFAULT_FAULTS)


def test_the_actions_allow_the_faults_of_their_row() -> None:
    rows = {row[0]: row[2] for row in table("action")}

    assert rows == {
        f"`{action}`, `{undo}`": ", ".join(
            f"`{name}`" for name, fault in FAULTS.items() if action in (fault.on_actions or ())
        )
        for action, undo in UNDONE_BY.items()
    }


def test_the_exit_statuses_are_those_of_the_command() -> None:
    rows = {int(status): words.split(":")[0] for status, words in table("exit status")}

    assert rows == {**{status: word for word, status in STATUS.items()}, NO_VERDICT: "no verdict"}


def test_the_plan_of_the_reference_is_accepted_and_every_field_is_explained() -> None:
    (example,) = blocks(REFERENCE, "json")
    names = {each.name for each in (*fields(Plan), *fields(Step))}

    assert [step.fault for step in parse_plan(json.loads(example), "the page").steps] == ["kill"]
    assert names - set(re.findall(r'[`"](\w+)[`"]', REFERENCE)) == set()


def test_the_bounds_are_those_of_the_code() -> None:
    assert not missing_figures(
        f"{PAGE}\n{REFERENCE}",
        ("election", f"{DEFAULT_LIMITS.leader_ms // 1_000} s"),
        ("operations", f"{DEFAULT_LIMITS.operations_ms // 1_000} s"),
        ("succeed", f"{availability.SILENT_MS // 1_000} s"),
        ("deadline", f"{CALL_SECONDS:g} s"),
        ("minority", f"{split_brain.LONG_ENOUGH_MS / 1_000:g} s"),
        ("timeout", f"{probes.SHORTEST_TIMEOUT_SECONDS:g} s"),
        ("command", f"{command_effects.GRACE_SECONDS:g} s"),
        ("cut", f"{command_effects.GRACE_SECONDS + command_effects.REPORT_SECONDS:g} s"),
        ("events", f"{MAX_EVENTS:,}"),
        ("lost", f"{starvation.LOST_PERCENT} %"),
        ("lost", f"{starvation.LOADED_PERCENT} %"),
    )
