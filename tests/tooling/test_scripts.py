"""The scripts behind `make up`, with an interpreter and a `kvraft` that only pretend."""

import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.harness.commands import captured
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SCRIPTS = ROOT / "scripts"
PRETENDER = """#!/bin/sh
case $1 in -P | -I) shift ;; esac
case "$1 $2" in
--version*) echo Python 3.99 ;;
"-m venv")
    mkdir -p .venv/bin
    cp "$0" .venv/bin/python
    echo "$PWD/.venv" >.venv/bin/activate
    ;;
esac
"""
KVRAFT = """#!/bin/sh
case "$*" in
"cluster status -o json") echo '{"nodes": [{"endpoint": "h:1"}, {"endpoint": "h:2"}]}' ;;
*) echo "$KVRAFT_ENDPOINTS" >>asked ;;
esac
case "$*" in *" bob "*) exit 2 ;; esac
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A folder with the script and what it reads, and the interpreter beside it."""
    folder = tmp_path / "a checkout"
    shutil.copytree(SCRIPTS, folder / "scripts")
    for name in ("pyproject.toml", "constraints.txt"):
        (folder / name).touch()
    (tmp_path / "python").write_text(PRETENDER)
    (tmp_path / "python").chmod(0o755)
    return folder


def bootstrap(checkout: Path, python: str | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PYTHON": python or str(checkout.parent / "python")}
    return captured(["sh", "scripts/bootstrap.sh", "dev"], cwd=checkout, env=environment)


def test_the_environment_is_created_once(checkout: Path) -> None:
    first, second = bootstrap(checkout), bootstrap(checkout)
    assert "creating .venv with Python 3.99" in first.stdout, first.stderr
    assert (first.returncode, second.returncode, second.stdout) == (0, 0, "")


@pytest.mark.parametrize("state", ["new", "outdated", "current"])
def test_a_read_only_checkout_is_named_if_it_needs_an_installation(checkout: Path, state) -> None:
    if state != "new":
        bootstrap(checkout)
        (checkout / ".venv").chmod(0o555)
    if state == "outdated":
        (checkout / "constraints.txt").write_text("one==1")
    checkout.chmod(0o555)
    # Without its capabilities, root is subject to a file's mode too.
    limited = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []

    found = captured([*limited, "sh", "scripts/bootstrap.sh", "dev"], cwd=checkout)

    is_refused = state != "current"
    assert (found.returncode, f"write to {checkout}" in found.stderr) == (is_refused, is_refused)


def test_without_extras_the_script_prints_its_usage(checkout: Path) -> None:
    command = ["sh", str(checkout / "scripts" / "bootstrap.sh")]
    found = captured(command)
    assert (found.returncode, found.stderr.count("\n")) == (1, 1)
    assert "usage: scripts/bootstrap.sh EXTRAS" in found.stderr


def test_the_environment_is_recreated_if_its_python_is_gone(checkout: Path) -> None:
    bootstrap(checkout)
    (checkout / ".venv" / "bin" / "python").unlink()
    assert "creating .venv with" in bootstrap(checkout).stdout
    assert (checkout / ".venv" / "bin" / "python").exists()


@pytest.mark.parametrize("status", [0, 1])
def test_an_environment_without_pip_gets_pip_or_advice(checkout: Path, status: int) -> None:
    without_pip = f"""*" pip") test -e has-pip ;;
"-m ensurepip") touch has-pip; exit {status} ;;
esac"""
    (checkout.parent / "python").write_text(PRETENDER.removesuffix("esac\n") + without_pip)
    found = bootstrap(checkout)
    assert (found.returncode, "make clean" in found.stderr) == (status, bool(status))


def test_a_copied_checkout_does_not_run_the_code_of_the_first(checkout: Path) -> None:
    bootstrap(checkout)
    copy = Path(shutil.copytree(checkout, checkout.parent / "copy"))
    assert "creating .venv with" in bootstrap(copy).stdout


def test_a_folder_with_a_space_is_no_trouble(checkout: Path) -> None:
    spaced = shutil.copy(checkout.parent / "python", checkout / "its python")
    found = bootstrap(checkout, spaced)
    assert ("creating .venv with Python 3.99" in found.stdout, found.stderr) == (True, "")


def test_another_python_is_not_taken_than_the_one_that_was_named(checkout: Path) -> None:
    found = bootstrap(checkout, "/nowhere/python")
    assert found.returncode == 1
    assert "3.15 or newer is needed, but was not found at /nowhere/python" in found.stderr


@pytest.mark.parametrize("name", ["python3.15", "python3.42", "python"])
def test_a_new_python_is_found_beside_an_old_default(checkout: Path, name: str) -> None:
    folder = checkout.parent / "some programs"
    folder.mkdir()
    for tool in ("sh", "dirname", "cat", "cksum", "tr", "mkdir", "cp", "tee", "sed"):
        (folder / tool).symlink_to(str(shutil.which(tool)))
    new = PRETENDER.replace("--version*)", "-c*) echo fits ;;\n--version*)")
    old, other = "#!/bin/sh\nexit 1\n", "#!/bin/sh\necho best\n"
    programs = {"python3": old, "python3.14": old, "python3.15-config": other, name: new}
    for program, text in programs.items():
        (folder / program).write_text(text)
        (folder / program).chmod(0o755)
    found = captured(["sh", "scripts/bootstrap.sh", "dev"], cwd=checkout, env={"PATH": str(folder)})
    assert "creating .venv with Python 3.99" in found.stdout, found.stderr


OLD_PYTHON = '#!/bin/sh\n[ "$1" != -P ] || exit 1\necho Python 3.11\n'


@pytest.mark.parametrize("has_new_python", [False, True])
def test_an_environment_of_an_old_python_is_replaced(checkout: Path, has_new_python: bool) -> None:
    bootstrap(checkout)
    (checkout / ".venv/bin/python").write_text(OLD_PYTHON)
    (checkout / "pyproject.toml").write_text("# the next release")
    (checkout / ".kvraft").mkdir()
    if not has_new_python:
        (checkout.parent / "python").write_text(OLD_PYTHON)

    found = bootstrap(checkout)

    assert (found.returncode, "install 3.15" in found.stderr) == (not has_new_python,) * 2
    assert (checkout / ".venv/bin/python").read_text() == (
        PRETENDER if has_new_python else OLD_PYTHON
    )
    assert (checkout / ".kvraft").exists()


@pytest.mark.tier("release")
def test_a_users_files_replace_no_standard_module(checkout: Path, monkeypatch) -> None:
    """A real Python adds pip, which then rejects the incomplete pyproject.toml."""
    venv.create(checkout / ".venv", symlinks=True)
    for name in ("secrets", "random", "sysconfig", "logging", "pip"):
        (checkout / f"{name}.py").write_text("open('imported', 'w').close()")
    (checkout / "pyproject.toml").write_text("[build-system]\n")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    found = bootstrap(checkout)
    assert ("pip failed" in found.stderr, (checkout / "imported").exists()) == (True, False)


def test_the_walkthrough_writes_to_the_cluster_of_this_checkout(checkout: Path) -> None:
    programs = checkout / ".venv" / "bin"
    programs.mkdir(parents=True)
    (programs / "python").symlink_to(sys.executable)
    (programs / "kvraft").write_text(KVRAFT)
    (programs / "kvraft").chmod(0o755)
    environment = os.environ | {"KVRAFT_ENDPOINTS": "production:4379"}
    subprocess.run(["sh", "scripts/walkthrough.sh"], check=True, cwd=checkout, env=environment)
    assert set((checkout / "asked").read_text().split()) == {"h:1,h:2"}


@pytest.mark.parametrize("failing", ["nothing", "tests/client/", "chaos/test_partition.py"])
def test_the_newest_libraries_are_tested_without_the_pins(checkout: Path, failing: str) -> None:
    python = checkout / ".venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text(f"""#!/bin/sh
echo "$*" >>asked
case "$*" in
"-m venv"*) mkdir -p "$4/bin" && cp "$0" "$4/bin/python" ;;
*freeze*) printf '%s\\n' Pinned_One==1 newer==2 ;;
*{failing}*) exit 1 ;;
esac
""")
    python.chmod(0o755)
    (checkout / "constraints.txt").write_text("pinned-one==1\nnewer==1\n")

    done = captured(["sh", "scripts/versions.sh"], cwd=checkout)

    asked = (checkout / "asked").read_text()
    assert (done.returncode, asked.count("-m pytest")) == (failing != "nothing", 2)
    assert "constraints.txt" not in asked
    assert [line for line in done.stdout.splitlines() if line[0] != "="] == ["newer==2"]


def test_the_check_of_the_newest_libraries_names_existing_tests() -> None:
    names = re.findall(
        r"^(?:tests|chaos)/[^:\n]+", (SCRIPTS / "versions.sh").read_text(), re.MULTILINE
    )
    assert names
    assert [name for name in names if not (ROOT / name).exists()] == []
