"""Parts of a node whose tests need a process or a user of their own."""

import os
import subprocess
import sys
from tempfile import gettempdir

import pytest

from kvraft.config import load
from kvraft.config.table import SETTINGS
from kvraft.config.values import ConfigError
from kvraft.node.driver import GOES_ON

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

STARTS_AGAIN = f"""
import os, sys
from unittest.mock import Mock
from kvraft.node.driver import Driver

print(os.getpid(), sys.argv[1:], os.environ.pop("{GOES_ON}", "begins"), flush=True)
Driver.start_again(Mock())
"""
"""Says who it is, and starts again, for ever."""


def test_a_process_that_replaces_itself_keeps_its_id_and_arguments():
    command = [sys.executable, "-c", STARTS_AGAIN, "--name", "n1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        lines = [process.stdout.readline().decode() for _ in range(3)]
        process.kill()

    assert lines[0] == f"{process.pid} ['--name', 'n1'] begins\n"
    assert lines[1:] == [f"{process.pid} ['--name', 'n1'] 1\n"] * 2


PATH_FLAGS = [each.flag for each in SETTINGS.values() if each.type.name in ("file", "directory")]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs another user")
def test_a_path_that_the_user_may_not_enter_is_named(tmp_path, monkeypatch):
    """As the manual says, a restore is run by hand, as the node's user: root's folder is closed."""
    closed = tmp_path / "root"
    closed.mkdir(mode=0o700)
    (closed / "file").touch()
    open_to_all(tmp_path)
    monkeypatch.chdir(tmp_path)  # the checkout may be closed to others
    flags = ["--name", "n1", "--data-dir", "d", "--peers", "n1=127.0.0.1:4380"]
    os.seteuid(12345)
    try:
        for flag in PATH_FLAGS:
            with pytest.raises(ConfigError, match=f"{flag}: .* 12345, who cannot access {closed}:"):
                load([*flags, flag, str(closed / "file")], {})
    finally:
        os.seteuid(0)


def open_to_all(folder):
    """Let every user reach a folder of pytest, whose own are closed."""
    for each in (folder, *folder.parents):
        if each.stat().st_uid == os.getuid() and str(each).startswith(gettempdir()):
            each.chmod(each.stat().st_mode | 0o055)
