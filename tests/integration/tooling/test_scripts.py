"""The scripts behind `make up`, with an interpreter and a `kvraft` that only pretend."""

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.harness.commands import captured
from tests.harness.paths import ROOT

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
    assert "3.11 or newer is needed, but was not found at /nowhere/python" in found.stderr


@pytest.mark.parametrize("name", ["python3.11", "python3.15", "python3.42", "python"])
def test_a_new_python_is_found_beside_an_old_default(checkout: Path, name: str) -> None:
    folder = checkout.parent / "some programs"
    folder.mkdir()
    for tool in ("sh", "dirname", "cat", "cksum", "tr", "mkdir", "cp", "tee", "sed"):
        (folder / tool).symlink_to(str(shutil.which(tool)))
    new = PRETENDER.replace("--version*)", "-c*) echo fits ;;\n--version*)")
    old, other = "#!/bin/sh\nexit 1\n", "#!/bin/sh\necho best\n"
    programs = {"python3": old, "python3.10": old, "python3.15-config": other, name: new}
    for program, text in programs.items():
        (folder / program).write_text(text)
        (folder / program).chmod(0o755)
    found = captured(["sh", "scripts/bootstrap.sh", "dev"], cwd=checkout, env={"PATH": str(folder)})
    assert "creating .venv with Python 3.99" in found.stdout, found.stderr


@pytest.mark.parametrize("has_environment", [False, True])
def test_an_old_python_is_named_as_the_cause(checkout: Path, has_environment: bool) -> None:
    python = checkout.parent / "python"
    if has_environment:
        subprocess.run([python, "-m", "venv"], cwd=checkout, check=True)
        python = checkout / ".venv/bin/python"
    python.write_text('#!/bin/sh\n[ "$1" != -P ] || exit 2\necho Python 3.10\n')
    found = bootstrap(checkout)
    assert (found.returncode, "3.11 or newer is needed" in found.stderr) == (1, True)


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


DEPENDENCIES = """
  "Programming Language :: Python :: 3.12",
  "Programming Language :: Python :: 3.13",
  "Programming Language :: Python :: 3.14",
dependencies = ["one>=1.2,<3"]
test = ["two>=4.5.6,<5", "three==7"]
"""
OTHER_PYTHON = """#!/bin/sh
case "$1 $2" in
--version*) echo Python 3.99 ;;
-c*) echo "$0" ;;
"-m venv") for last; do :; done; mkdir -p "$last/bin"; cp "$0" "$last/bin/python" ;;
"-m pip") cp "$0" "$(dirname "$0")/uv" ;;
-m* | "-q pip") echo "$0 $*" >>asked ;;
esac
case "$0 $2" in *newest*pytest) exit "$STATUS" ;; esac
"""
MICROMAMBA = """#!/bin/sh
mkdir -p "$5/bin" && cp "$(command -v python3.12)" "$5/bin/python"
"""


def run_versions(checkout: Path, programs: dict[str, str], status: int = 0):
    """Run the script with only these programs, a compiler and the usual tools on PATH."""
    folder = checkout.parent / "bin"
    folder.mkdir()
    for name in ("dirname", "grep", "sed", "paste", "mkdir", "cp"):
        (folder / name).symlink_to(str(shutil.which(name)))
    for name, text in {"cc": "", **programs}.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    (checkout / "pyproject.toml").write_text(DEPENDENCIES)
    command = [str(shutil.which("sh")), "scripts/versions.sh"]
    return captured(command, cwd=checkout, env={"PATH": str(folder), "STATUS": str(status)})


def test_a_missing_python_is_named_before_any_test_runs(checkout: Path) -> None:
    done = run_versions(checkout, dict.fromkeys(["python3.12", "python3.14"], OTHER_PYTHON))

    assert (done.returncode, "python3.13" in done.stderr) == (1, True)
    assert not (checkout / "asked").exists()


@pytest.mark.parametrize(
    ("name", "status"), [("python3.14", 0), ("micromamba", 0), ("python3.14", 1)]
)
def test_the_oldest_and_the_newest_versions_are_tested(
    checkout: Path, name: str, status: int
) -> None:
    programs = dict.fromkeys(["python3.12", "python3.13"], OTHER_PYTHON)
    programs[name] = MICROMAMBA if name == "micromamba" else OTHER_PYTHON
    assert run_versions(checkout, programs, status).returncode == status

    asked = [line.split() for line in (checkout / "asked").read_text().splitlines()]
    tested = [Path(words[0]).parts[-3] for words in asked if words[2] == "pytest"]
    assert tested == ["python3.14-newest", "python3.13-newest", *["python3.12-oldest"] * 4]
    oldest_runs = " ".join(" ".join(it) for it in asked if "-oldest/" in it[0])
    assert ("chaos/test_partition.py" in oldest_runs, "test_plugin.py" in oldest_runs) == (
        True,
        True,
    )
    bound = [Path(it[it.index("--python") + 1]).parts[-3] for it in asked if "-c" in it]
    assert set(bound) == {"python3.12-oldest"}
    oldest = checkout / "build" / "versions" / "oldest.txt"
    assert oldest.read_text().split() == ["one==1.2", "two==4.5.6"]
