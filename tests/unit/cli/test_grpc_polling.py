"""Which of gRPC's ways of polling a process takes."""

import os
import subprocess
import sys

import pytest

from kvraft.node.grpc_polling import choose_polling, is_slow


@pytest.fixture
def environment(monkeypatch):
    """Variables that no other test sees."""
    variables = {}
    monkeypatch.setattr(os, "environ", variables)
    return variables


@pytest.mark.parametrize("version", ["1.80.0", "1.85.1"])
def test_the_event_engine_is_left_out_where_it_is_the_default(environment, version):
    choose_polling(version)
    assert "-event_engine_listener" in environment["GRPC_EXPERIMENTS"]


@pytest.mark.parametrize("version", ["1.71.2", "1.79.9", "1.86.0", "2.80.0"])
def test_other_versions_are_left_alone(environment, version):
    choose_polling(version)
    assert "GRPC_EXPERIMENTS" not in environment


def test_a_setting_by_the_user_is_kept(environment):
    environment["GRPC_EXPERIMENTS"] = "event_engine_fork"
    choose_polling("1.85.1")
    assert environment["GRPC_EXPERIMENTS"] == "event_engine_fork"


@pytest.mark.parametrize(
    ("version", "expected"),
    [("1.71.2", True), ("1.83.2", True), ("1.84.5", False), ("1.85.1", False), ("1.86.1", True)],
)
def test_slow_versions_of_grpc_are_known(version, expected):
    assert is_slow(version) is expected


def test_the_installed_grpc_knows_the_names():
    """It would complain of an unknown one in every process."""
    code = (
        "from kvraft.node.grpc_polling import choose_polling; choose_polling(); import grpc;"
        "grpc.insecure_channel('127.0.0.1:1').close()"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert "Unknown experiment" not in done.stderr
