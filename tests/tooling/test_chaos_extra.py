"""`pytest chaos` and a user's own tests need only the extra `chaos`, which `make up` installs."""

import ast
import os
import sysconfig
import venv
from importlib.metadata import distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.harness.commands import combined
from tests.harness.dependencies import INSTALL
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

IMPORT_ALL = """
import importlib, pkgutil, sys, kvraft_chaos
own = [each.name for each in pkgutil.walk_packages(kvraft_chaos.__path__, "kvraft_chaos.")]
for name in own + sys.argv[1:]:
    importlib.import_module(name)
"""


def installed_by(wanted):
    """Return the installed distributions that pip would install for a requirement."""
    requirements = [Requirement(wanted)]
    for each in requirements:  # the list grows during the loop
        for found in map(Requirement, distribution(each.name).requires or ()):
            is_needed = not found.marker or any(
                found.marker.evaluate({"extra": extra}) for extra in {"", *each.extras}
            )
            if is_needed and found not in requirements:
                requirements.append(found)
    return [distribution(each.name) for each in requirements]


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Return a function that runs Python in an environment that has only `kvraft[chaos]`."""
    folder = tmp_path_factory.mktemp("venv")
    venv.create(folder, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": folder}))
    tops = {
        file.parts[0]: each.locate_file(file.parts[0])
        for each in installed_by("kvraft[chaos]")
        for file in each.files
        if file.parts[0] not in ("..", "__pycache__")
    }
    for name, target in tops.items():
        (packages / name).symlink_to(target)

    def run(*arguments, cwd=ROOT):
        return combined([folder / "bin/python", *arguments], cwd=cwd, env=os.environ | {"CI": "1"})

    assert run("-c", "import pydantic").returncode == 1
    return run


def test_each_chaos_test_is_collected_or_names_the_installation(python):
    options = "--collect-only", "-q", "-m", "long or not long", "-p", "no:cacheprovider"
    done = python("-m", "pytest", *options, "chaos")

    assert done.returncode == 0, done.stdout
    skipped = [line for line in done.stdout.splitlines() if line.startswith("SKIPPED")]
    assert {line.rpartition(": ")[2] for line in skipped} == {INSTALL}


def test_the_chaos_package_and_the_late_imports_of_its_tests_load(python):
    """Collection misses the modules that a function imports, or that only a child process runs."""
    late = set()
    for file in (*ROOT.glob("chaos/*.py"), *ROOT.glob("tests/support/chaos/*.py")):
        assert "importorskip" not in file.read_text(), f"{file}: use import_or_skip"
        module = ast.parse(file.read_text())
        for node in {*ast.walk(module)} - {*module.body}:
            if isinstance(node, ast.Import):
                late |= {each.name for each in node.names}
            elif isinstance(node, ast.ImportFrom):
                late.add(node.module)
    done = python("-c", IMPORT_ALL, *late)

    assert (done.returncode, done.stdout) == (0, "")


def test_a_users_test_starts_a_cluster_without_a_warning(python, tmp_path):
    code = "def test_it(kvraft_cluster):\n    kvraft_cluster.client().put('k', 'v')\n"
    (tmp_path / "test_theirs.py").write_text(code)
    done = python("-m", "pytest", "-q", f"--basetemp={tmp_path / 'tmp'}", cwd=tmp_path)

    assert (done.returncode, "warning" in done.stdout.lower()) == (0, False), done.stdout
