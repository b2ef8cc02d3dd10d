"""Fixtures that run the command line against a fake node."""

import subprocess
import sys

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft.cli.ui import reachability
from tests.harness.waiting import be_patient
from tests.support.client.fake_node import FakeNode
from tests.support.client.few_tries import few_tries  # noqa: F401 - a fixture


@pytest.fixture
def node():
    started = FakeNode()
    yield started
    started.stop()


@pytest.fixture
def kvraft(node, monkeypatch):
    """Run a command against the node; return its result."""
    monkeypatch.setenv("KVRAFT_ENDPOINTS", node.endpoint)
    monkeypatch.setenv("NO_COLOR", "1")
    be_patient(monkeypatch)

    def run(*arguments, stdin=None):
        return CliRunner().invoke(app, list(arguments), input=stdin)

    return run


@pytest.fixture
def begin(node, monkeypatch):
    """Start a command as a process; `by` is a command that runs it."""
    monkeypatch.setenv("KVRAFT_ENDPOINTS", node.endpoint)
    begun = []

    def run(*arguments, by=(), stdin=subprocess.DEVNULL):
        command = [*by, sys.executable, "-m", "kvraft.cli.main", *arguments]
        begun.append(
            subprocess.Popen(
                command, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
            )
        )
        return begun[-1]

    yield run
    for process in begun:
        process.kill()
        process.communicate(timeout=10)


@pytest.fixture
def patient_probe(monkeypatch):
    """Wait for the probe of the endpoints. A late probe leaves the diagnosis to the client."""
    monkeypatch.setattr(reachability, "PROBE_TIMEOUT_S", 60.0)
