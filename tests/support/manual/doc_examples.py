"""Extracts the examples of a manual page, and runs them against a cluster."""

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.processes.command_line import kvraft

DEFAULT_ENDPOINTS = "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399"


def blocks(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL)


def commands(text: str, program: str) -> list[list[str]]:
    lines = [line for block in blocks(text, "console") for line in block.splitlines()]
    return [
        shlex.split(line.removeprefix("$ "), comments=True)
        for line in lines
        if line.startswith(f"$ {program}")
    ]


def run_shell(words, cluster, folder):
    """Run a command and return its output. A benchmark is shortened to a moment."""
    little = ["--workload", "put", "--seconds", "0.1"]  # all: `test_bench_on_real_nodes.py`
    arguments = [*words[1:], *(little if words[1] == "bench" else [])]
    programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = kvraft(*arguments, folder=folder, KVRAFT_ENDPOINTS=cluster.endpoints, PATH=programs)
    halted = words[1] == "bench" and "callers" in done.stdout  # status 1: nothing was done
    assert done.exit_code == 0 or halted, (words, done.output)
    return done.stdout


def run_watch(words, cluster):
    """Start a watch command, wait until it is watching, and interrupt it."""
    with subprocess.Popen(
        [sys.executable, "-m", "kvraft", *words[1:]], stderr=subprocess.PIPE, text=True,
        env={**os.environ, "KVRAFT_ENDPOINTS": cluster.endpoints},
    ) as process:  # fmt: skip
        assert process.stderr.readline().startswith("watching from revision ")
        process.send_signal(signal.SIGINT)
        _, error = process.communicate(timeout=60)
    assert process.returncode == 0, error


def run_python(code, cluster):
    assert DEFAULT_ENDPOINTS in code
    assert "\n\n " not in code  # pasted into Python, an empty line would end the block
    code = code.replace(DEFAULT_ENDPOINTS, cluster.endpoints)
    run = subprocess.run(
        [sys.executable, "-W", "error", "-c", code], check=False, capture_output=True, text=True
    )
    assert run.returncode == 0, run.stderr
    return run.stdout
