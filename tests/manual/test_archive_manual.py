"""Follows the manual's commands and the systemd unit of the archive."""

import re
import shlex
import shutil
import sys
import time

import pytest

from kvraft.formats.printable import time_text
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.support.manual.doc_examples import blocks
from tests.support.manual.guide import Page, Shell
from tests.support.manual.reader import section
from tests.support.processes.archiver import ArchiverProcess
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

RUN, RESTORE = Page("backup.md").take("Continuous archive")
(IN_README,) = blocks(section("README.md", "Undo a mistake"), "sh")
README_RUN, README_RESTORE = IN_README.splitlines()
(COPY,) = Page("reference/archive.md").take("Copying an archive")
(UNIT,) = re.findall(r"```ini\n(.*?)```", Page("reference/archive.md").text, re.DOTALL)


@pytest.mark.tier("release")
def test_an_archive_is_checked_and_restored(tmp_path):
    for command in RUN, README_RUN:
        assert shlex.split(command, comments=True)[-3:] == ["archive", "run", "archive"]
    with Cluster(tmp_path, 1) as cluster, ArchiverProcess(cluster.start()) as archiver:
        archiver.catch_up()
        with cluster.client() as kv:
            kv.put("seat", "alice")
            moment = time_text(int(time.time() * 1000) + 1)
            archiver.catch_up()
            kv.put("seat", "mistake")
        archiver.stop()

    shell = Shell(tmp_path, {"2027-01-09T14:02+01:00": moment, "2027-01-09T14:02:30Z": moment})
    for commands in RESTORE, README_RESTORE:
        shell.run(commands)
        assert kvraft("snapshot", "read", tmp_path / "backup.kvraft", "seat").stdout == "alice"
        (tmp_path / "backup.kvraft").unlink()


@pytest.mark.tier("release")
@pytest.mark.skipif(shutil.which("rsync") is None, reason="no rsync")
def test_the_copy_of_a_running_archive_is_restored(tmp_path):
    copy, file = tmp_path / "copy", tmp_path / "backup"
    with Cluster(tmp_path, 1) as cluster, ArchiverProcess(cluster.start()) as archiver:
        places = {"/var/lib/kvraft-archive": archiver.directory, "/mnt/offsite/archive": copy}
        for value in ("first", "second"):
            with cluster.client() as kv:
                kv.put("seat", value)
            archiver.catch_up()
            Shell(tmp_path, places).run(COPY)
            assert kvraft("archive", "restore", copy, file).exit_code == 0
            assert kvraft("snapshot", "read", file, "seat").stdout == value
    assert [each for each in (copy, *copy.rglob("*")) if each.stat().st_mode & 0o077] == []


def test_the_command_of_the_guide_and_of_the_unit_exists():
    (command,) = re.findall(r"^ExecStart=/opt/kvraft/bin/kvraft (.*)", UNIT, re.MULTILINE)

    for words in (shlex.split(command), shlex.split(RUN)[1:]):
        assert kvraft(*words, "--help").exit_code == 0


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd")
def test_systemd_finds_no_mistake_in_the_unit(tmp_path):
    unit = tmp_path / "kvraft-archive.service"
    unit.write_text(
        UNIT.replace("# Assert", "Assert").replace("/opt/kvraft/bin/kvraft", sys.executable)
    )

    found = captured(["systemd-analyze", "verify", str(unit)])

    assert (found.returncode, found.stdout + found.stderr) == (0, "")
