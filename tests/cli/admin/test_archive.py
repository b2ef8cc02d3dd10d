"""`kvraft archive`: its refusals, output and exit statuses."""

import json
import shutil

import pytest

from kvraft.formats.printable import time_text
from kvraft.formats.text_file import BACKUP_MAGIC
from tests.harness.paths import ROOT
from tests.support.core.archives import START_MS

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def archive(tmp_path):
    return shutil.copytree(ROOT / "tests/data/archive_2_1", tmp_path / "archive")


@pytest.mark.parametrize("keep", ["7", "0s", "inf", "-1d"])
def test_a_retention_needs_a_unit_and_a_length(kvraft, tmp_path, keep):
    done = kvraft("archive", "run", str(tmp_path / "new"), "--keep", keep)

    assert (done.exit_code, (tmp_path / "new").exists()) == (1, False)


def test_a_restore_names_its_state_on_stderr_if_the_backup_goes_to_stdout(kvraft, archive):
    done = kvraft("archive", "restore", str(archive), "-")

    assert (done.exit_code, done.stdout_bytes.startswith(BACKUP_MAGIC)) == (0, True)
    assert f"revision 11, as of {time_text(START_MS + 9_000)}" in done.stderr
    assert kvraft("archive", "restore", str(archive), "-", "--json").exit_code == 1


def test_a_restore_replaces_no_file_of_the_archive(kvraft, archive):
    files = {path: path.read_bytes() for path in archive.rglob("*") if path.is_file()}

    statuses = {kvraft("archive", "restore", str(archive), str(path)).exit_code for path in files}

    assert statuses == {1}
    assert {path: path.read_bytes() for path in files} == files


def test_the_check_tells_a_gap_from_damage(kvraft, archive):
    done = kvraft("archive", "check", str(archive))
    assert (done.exit_code, done.stdout.count("restores "), done.stderr) == (2, 2, "")

    path = min(archive.glob("*/*.base"))
    path.write_bytes(path.read_bytes()[:-1])
    done = kvraft("archive", "check", str(archive), "--json")
    (damage,) = json.loads(done.stdout)["damage"]
    assert (done.exit_code, str(path) in damage, damage in done.stderr) == (1, True, True)
