"""`make release` reports a part as passed only for the commit on which the part ran."""

import subprocess

import pytest

from scripts.release import ROOT, Checkout, Part, parts_of, release

PASSES = Part(["-c", "import os; assert os.environ['CI']"])
FAILS = Part(["-c", "raise SystemExit(1)"])


def commit(root):
    author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    for command in ["init"], ["add", "."], ["commit", "--no-gpg-sign", "--allow-empty", "-m", "x"]:
        subprocess.run(["git", *author, *command], cwd=root, check=True, capture_output=True)
    return Checkout(root)


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / ".gitignore").write_text("build/\n")
    return commit(tmp_path)


def test_a_run_goes_on_after_a_failure_and_the_next_run_repeats_only_that_part(checkout):
    assert release(checkout, {"a": FAILS, "b": PASSES}, []) == 1
    assert (checkout.has_passed("a"), checkout.has_passed("b")) == (False, True)

    assert release(checkout, {"a": PASSES, "b": FAILS}, []) == 0


def test_the_status_fails_until_all_parts_have_passed_on_this_commit(checkout, tmp_path):
    parts = {"a-1": PASSES, "a-2": PASSES, "b": PASSES}
    assert release(checkout, parts, ["a-*"]) == 0
    assert release(checkout, parts, ["status"]) == 1
    assert release(checkout, parts, ["b"]) == 0
    assert release(checkout, parts, ["status"]) == 0

    assert release(commit(tmp_path), parts, ["status"]) == 1


def test_a_failure_replaces_an_earlier_pass(checkout):
    assert checkout.run("a", PASSES)
    assert not checkout.run("a", FAILS)

    assert not checkout.has_passed("a")


def test_a_part_is_not_recorded_if_the_tree_had_changes_at_its_start_or_end(checkout):
    assert checkout.run("a", Part(["-c", "open('new.py', 'w').close()"]))
    assert checkout.run("a", Part(["-c", "import os; os.remove('new.py')"]))

    assert not checkout.has_passed("a")


def test_an_unknown_part_is_refused_before_anything_runs(checkout):
    assert release(checkout, {"a": PASSES}, ["a", "typo"]) == 2
    assert not checkout.has_passed("a")


def test_the_paths_of_all_parts_exist():
    arguments = [each for part in parts_of("abcdef").values() for each in part.arguments]
    paths = [each for each in arguments if each.startswith(("tests", "chaos"))]

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_each_commit_gets_other_seeds():
    assert parts_of("abcdef")["seeds-etcd"] != parts_of("abcdee")["seeds-etcd"]
