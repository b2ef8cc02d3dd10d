"""`make release` reports a part as passed only for the source on which the part ran."""

import json
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from scripts.release import (
    RESULTS,
    ROOT,
    Checkout,
    Part,
    ReleaseError,
    parts_of,
    release,
    source_hash,
)
from tests.harness.commands import run_python

PASSES = Part(["-c", "import os; assert os.environ['CI']"])
FAILS = Part(["-c", "raise SystemExit(1)"])
INTERRUPTED_RUN = """
import pathlib, sys
from scripts.release import Checkout, Part, release
ctrl_c = Part(["-c", "import os, signal; os.killpg(0, signal.SIGINT)"])
release(Checkout(pathlib.Path(sys.argv[1])), {"a": Part(["-c", ""]), "b": ctrl_c}, ["*"])
"""


def commit(root):
    author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    for command in ["init"], ["add", "."], ["commit", "--no-gpg-sign", "--allow-empty", "-m", "x"]:
        subprocess.run(["git", *author, *command], cwd=root, check=True, capture_output=True)
    return Checkout(root)


def write(root, name):
    path = root / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("text")
    return path


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / ".gitignore").write_text("build/\n")
    return commit(tmp_path)


def test_a_run_goes_on_after_a_failure_and_the_next_run_repeats_only_that_part(checkout):
    assert release(checkout, {"a": FAILS, "b": PASSES}, []) == 1
    assert (checkout.has_passed("a"), checkout.has_passed("b")) == (False, True)

    assert release(checkout, {"a": PASSES, "b": FAILS}, []) == 0


def test_the_status_fails_until_all_parts_have_passed_on_this_hash(checkout, tmp_path):
    parts = {"a-1": PASSES, "a-2": PASSES, "b": PASSES}
    assert release(checkout, parts, ["a-*"]) == 0
    assert release(checkout, parts, ["status"]) == 1
    assert release(checkout, parts, ["b"]) == 0
    assert release(checkout, parts, ["status"]) == 0

    write(tmp_path, "kvraft/new.py")
    assert release(commit(tmp_path), parts, ["status"]) == 1


def test_a_failure_replaces_an_earlier_pass(checkout):
    assert checkout.run("a", PASSES)
    assert not checkout.run("a", FAILS)

    assert not checkout.has_passed("a")


def test_the_status_distinguishes_four_states(checkout, tmp_path):
    checkout.run("old", PASSES)
    write(tmp_path, "kvraft/new.py")
    later = Checkout(tmp_path)
    release(later, {"good": PASSES, "bad": FAILS}, [])

    assert [later.describe(name).split(" in ")[0] for name in ("good", "old", "bad", "new")] == [
        "passed on this hash",
        f"passed on an earlier hash ({checkout.hash})",
        "failed on this hash",
        "not run",
    ]


@pytest.mark.parametrize(
    "name",
    [
        "kvraft/a.py", "tests/data/a.txt", "constraints.txt", "protos/a.proto", "Dockerfile",
        "deploy/chart/values.yaml", "docs/recipes/examples/a.py",
    ],
)  # fmt: skip
def test_each_change_of_a_source_changes_the_hash(checkout, tmp_path, name):
    path = write(tmp_path, name)
    hashes = [checkout.hash, commit(tmp_path).hash]
    for change in lambda: path.write_text("other"), lambda: path.chmod(0o755), path.unlink:
        change()
        hashes.append(source_hash(tmp_path))
        assert commit(tmp_path).hash == hashes[-1]

    assert (len(set(hashes)), hashes[-1]) == (4, checkout.hash)


def test_the_manual_and_stray_files_void_no_result(checkout, tmp_path):
    assert checkout.run("a", Part(["-c", "open('CHANGELOG.md', 'w').close()"]))
    write(tmp_path, "docs/recipes/index.md")
    assert Checkout(tmp_path).has_passed("a")
    assert commit(tmp_path).has_passed("a")
    write(tmp_path, "nohup.out")
    assert Checkout(tmp_path).has_passed("a")


def test_a_part_is_not_recorded_if_the_source_differs_at_its_end_or_start(checkout):
    for program in "os.rename('.gitignore', 'moved')", "os.rename('moved', '.gitignore')":
        with pytest.raises(ReleaseError):
            checkout.run("a", Part(["-c", f"import os; {program}"]))

    assert checkout.describe("a") == "not run"


def test_a_campaign_records_the_seeds_that_it_runs(checkout, tmp_path):
    campaign = parts_of(checkout.hash)["seeds-etcd"]
    checkout.run("a", replace(campaign, arguments=PASSES.arguments))

    recorded = json.loads((tmp_path / RESULTS).read_text())["a"]
    assert set(recorded) == {"result", "hash", "seconds", "seeds"}
    assert f"--seeds={recorded['seeds']}" in campaign.arguments


def test_an_interrupted_run_keeps_the_earlier_results(checkout, tmp_path):
    checkout.run("b", PASSES)
    done = run_python("-c", INTERRUPTED_RUN, tmp_path, cwd=ROOT, start_new_session=True)

    assert done.returncode == -signal.SIGINT, done.stderr
    assert (checkout.has_passed("a"), checkout.has_passed("b")) == (True, True)


def test_concurrent_runs_keep_all_results(checkout):
    names = [str(number) for number in range(100)]
    result = {"result": "passed", "hash": checkout.hash}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: checkout._record(name, result), names))

    assert [name for name in names if not checkout.has_passed(name)] == []


def test_a_damaged_results_file_is_not_overwritten(checkout, tmp_path):
    path = write(tmp_path, RESULTS)
    with pytest.raises(ReleaseError):
        release(checkout, {"a": PASSES}, [])

    assert path.read_text() == "text"


def test_an_unknown_part_is_refused_before_anything_runs(checkout):
    assert release(checkout, {"a": PASSES}, ["a", "typo"]) == 2
    assert not checkout.has_passed("a")


def test_the_paths_of_all_parts_exist():
    arguments = [each for part in parts_of("abcdef").values() for each in part.arguments]
    paths = [each for each in arguments if each.startswith(("tests", "chaos"))]

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_each_hash_gets_other_seeds():
    assert parts_of("abcdef")["seeds-etcd"] != parts_of("abcdee")["seeds-etcd"]


def test_the_environment_cannot_deselect_the_tests_of_a_part(checkout, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "--collect-only")

    assert checkout.run("a", Part(["-c", "import os; assert not os.getenv('PYTEST_ADDOPTS')"]))
