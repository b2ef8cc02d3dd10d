"""The source package has no tests, and yields the same wheel as the repository."""

import subprocess
from zipfile import ZipFile

import pytest

from tests.harness.commands import run_python
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def build(target, source, folder):
    done = run_python("-P", "-m", "hatchling", "build", "-t", target, "-d", folder, cwd=source)
    assert done.returncode == 0, done.stderr
    [package] = folder.iterdir()
    return package


def checksums(wheel):
    with ZipFile(wheel) as archive:
        return {each.filename: each.CRC for each in archive.infolist()}


@pytest.mark.tier("release")
def test_the_source_package_has_no_tests_and_builds_the_whole_wheel(tmp_path):
    subprocess.run(
        ["tar", "-xf", build("sdist", ROOT, tmp_path / "sdist")], cwd=tmp_path, check=True
    )
    [source] = tmp_path.glob("kvraft-*")
    assert [it for name in ("tests", "test_*.py", "conftest.py") for it in source.rglob(name)] == []

    files = checksums(build("wheel", source, tmp_path / "indirect"))
    assert "kvraft_client/py.typed" in files
    assert [name for name in files if "kvraft_sim" in name] == []
    protos = {str(it.relative_to(ROOT / "protos")) for it in ROOT.glob("protos/**/*.proto")}
    assert {"kvraft/v1/kv.proto", "kvraft/v1/kv_pb2.py", *protos} <= files.keys()
    assert files == checksums(build("wheel", ROOT, tmp_path / "direct"))
