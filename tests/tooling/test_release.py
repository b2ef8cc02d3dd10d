"""`make release` checks one commit, and `make soak` rotates through its parts with new seeds."""

import re
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from scripts import release, soak
from scripts.parts import CAMPAIGNS, ROOT, Part, collect, files_of, run
from tests.harness import tools
from tests.harness.commands import captured, run_python

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


def python(program, **variables):
    return Part([sys.executable, "-c", program], variables)


PASSES, FAILS = python(""), python("raise SystemExit(1)")
AUTHOR = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
COMMIT = ["git", *AUTHOR, "commit", "--no-gpg-sign", "--allow-empty", "-m", "x"]
TEST_FILES = [str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")]
PARTS = release.parts_of("0.8.0", TEST_FILES, TEST_FILES)
INTERRUPTED = """
import pathlib, sys
from scripts import release, soak
from scripts.parts import Part
ctrl_c = "import os, signal; os.killpg(0, signal.SIGINT)"
parts = {"a": Part(["false"]), "b": Part([sys.executable, "-c", ctrl_c])}
root = pathlib.Path(sys.argv[1])
"""


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / ".gitignore").write_text("build/\n")
    for command in ["git", "init"], ["git", "add", "."], COMMIT:
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    return tmp_path


def results_in(text):
    """Return the result and the name of each part in a summary."""
    rows = (line.split() for line in text.splitlines())
    return [(row[0], row[-1]) for row in rows if row and row[0] in ("passed", "FAILED", "skipped")]


def summary_of(checkout):
    return (checkout / release.SUMMARY).read_text()


def test_a_release_check_continues_after_a_failure_and_keeps_earlier_summaries(checkout):
    assert release.release(checkout, {"a": FAILS, "b": PASSES}, []) == 1
    assert release.release(checkout, {"a": PASSES, "b": FAILS}, ["a"]) == release.PARTS_REMAIN

    assert results_in(summary_of(checkout)) == [("FAILED", "a"), ("passed", "b"), ("passed", "a")]
    assert summary_of(checkout).count(release.clean_commit(checkout)) == 2


@pytest.mark.parametrize("name", [".gitignore", "kvraft/new.py"])
def test_uncommitted_changes_are_refused(checkout, name):
    (checkout / name).parent.mkdir(exist_ok=True)
    (checkout / name).write_text("changed")

    with pytest.raises(SystemExit, match=name):
        release.release(checkout, {"a": PASSES}, [])


def test_a_saved_example_in_the_top_directory_is_no_change(checkout):
    (checkout / "seat.py").touch()

    assert release.release(checkout, {"a": PASSES}, []) == 0


@pytest.mark.parametrize("part", [python("open('.gitignore', 'a').write('x')"), Part(COMMIT)])
def test_a_part_has_no_result_if_the_source_changes_meanwhile(checkout, part):
    with pytest.raises(SystemExit):
        release.release(checkout, {"a": part}, [])

    assert results_in(summary_of(checkout)) == []
    assert not (checkout / release.RECORDS / "a").read_text().startswith("passed")


def test_an_interrupted_release_check_keeps_the_earlier_results(checkout):
    program = f"{INTERRUPTED}release.release(root, parts, [])"
    done = run_python("-c", program, checkout, cwd=ROOT, start_new_session=True)

    assert done.returncode == -signal.SIGINT, done.stderr
    assert results_in(summary_of(checkout)) == [("FAILED", "a")]


@pytest.fixture
def check(checkout, capsys):
    """Return a function that runs the release check, and returns its status and its parts."""

    def run_check(parts, *patterns):
        capsys.readouterr()
        status = release.release(checkout, parts, patterns)
        return status, [name for _, name in results_in(capsys.readouterr().out)]

    return run_check


def commit(checkout, files):
    for name, text in files.items():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).write_text(text)
    for command in ["git", "add", "."], COMMIT:
        subprocess.run(command, cwd=checkout, check=True, capture_output=True)


UNLESS_BROKEN = python("import os; exit(os.path.exists('broken'))")


def test_a_release_check_runs_only_the_parts_that_remain(checkout, check):
    parts = {"a": PASSES, "b": UNLESS_BROKEN, "c": PASSES}
    (checkout / "broken").touch()

    assert check(parts) == (1, ["a", "b", "c"])
    assert check(parts) == (1, ["b"])
    (checkout / "broken").unlink()
    assert check(parts) == (0, ["b"])
    assert check(parts) == (0, [])
    assert check(parts | {"c": python("pass")}) == (0, ["c"])


def test_a_release_check_names_the_remaining_parts_at_its_start_and_end(checkout, capsys):
    release.release(checkout, dict.fromkeys("abc", PASSES), ["b"])

    assert re.findall(r"remain: (.*)", capsys.readouterr().out) == ["a b c", "a c"]


def test_a_named_part_runs_again_and_a_group_resumes(checkout, check):
    parts = {"g/a": UNLESS_BROKEN, "g/b": PASSES, "h": PASSES}

    assert check(parts, "g/a") == (release.PARTS_REMAIN, ["g/a"])
    assert check(parts, "g") == (release.PARTS_REMAIN, ["g/b"])
    (checkout / "broken").touch()
    assert check(parts, "g/a") == (1, ["g/a"])
    assert check(parts, "h") == (release.PARTS_REMAIN, ["h"])


def test_a_killed_check_loses_only_the_result_of_its_running_part(checkout, check):
    kills = "import os; os.path.exists('broken') and os.killpg(0, 9)"
    parts = {"a": PASSES, "b": python(kills)}
    program = f"{INTERRUPTED}release.release(root, {parts!r}, ['a', 'b'])"
    assert check(parts) == (0, ["a", "b"])
    (checkout / "broken").touch()

    done = run_python("-c", program, checkout, cwd=ROOT, start_new_session=True)

    (checkout / "broken").unlink()
    assert done.returncode == -signal.SIGKILL, done.stderr
    assert check(parts) == (0, ["b"])


def test_a_damaged_record_repeats_its_part(checkout, check):
    check({"a": PASSES, "b": PASSES})
    (checkout / release.RECORDS / "a").write_bytes(b"passed \xff")

    assert check({"a": PASSES, "b": PASSES}) == (0, ["a"])


TREE = {
    "tests/harness/tiers.py": "SUITES = 'tests/one', 'tests/two'",
    "tests/one/test_one.py": "from tests.support.net import relay; Page('tls.md')  # test_four",
    "tests/two/test_two.py": "run('tests/three/test_three.py'); text_of('reference/limits')",
    "tests/two/conftest.py": "from benchmarks.size import churn",
    "benchmarks/size/churn.py": "from tests.support.load.burst import start; open('sizing.md')",
    "tests/three/test_three.py": "from tests.four import programs; ROOT.glob('protos/*')",
    "tests/support/net/relay.py": "import tests.support.disks.full",
    "tests/support/disks/full.py": "",
    "tests/docs/test_pages.py": "FOLDER.glob('*.md'); ROOT.glob('tests/**/*.py')",
}
READERS = {name: f"tests/{name}/test_{name}.py" for name in ("one", "two")}
READERS["all"] = "tests/docs/test_pages.py"
EVERY_PART = "seeds-default platforms one two all"


@pytest.mark.parametrize(
    ("changed", "repeated"),
    [
        ("kvraft/core/machine.py", EVERY_PART),
        ("chaos/kvraft_sim/runs.py", EVERY_PART),
        ("protos/kvraft/v1/kv.proto", EVERY_PART),
        ("constraints.txt", EVERY_PART),
        ("a/new/folder.txt", EVERY_PART),
        ("deploy/chart/values.yaml", "platforms one two all"),
        ("README.md", "platforms one two all"),
        ("docs/examples/go/kv.go", "platforms one two all"),
        ("tests/harness/cluster.py", "platforms one two all"),
        ("tests/data/stored/log.txt", "platforms one two all"),
        ("tests/four/libraries/program.py", "platforms one two all"),
        ("tests/one/test_one.py", "one all"),
        ("tests/one/conftest.py", "platforms one all"),
        ("tests/support/disks/full.py", "platforms one all"),
        ("tests/support/disks/other.py", "platforms all"),
        ("tests/support/load/burst.py", "platforms two all"),
        ("tests/three/test_three.py", "two all"),
        ("tests/four/programs.py", "platforms two all"),
        ("tests/four/test_four.py", "all"),
        ("chaos/test_partition.py", "all"),
        ("docs/tls.md", "one all"),
        ("docs/reference/limits.md", "two all"),
        ("docs/sizing.md", "two all"),
        ("docs/releasing.md", "all"),
        ("CHANGELOG.md", ""),
    ],
)
def test_a_change_repeats_the_parts_that_it_can_affect(checkout, check, changed, repeated):
    parts = dict.fromkeys(["seeds-default", "platforms"], Part(["true"]))
    parts |= {name: Part(["true", file]) for name, file in READERS.items()}
    commit(checkout, TREE)
    assert check(parts) == (0, EVERY_PART.split())

    commit(checkout, {changed: "changed"})

    assert check(parts) == (0, repeated.split())


@pytest.mark.parametrize(
    ("page", "test"),
    [
        ("CHANGELOG.md", 'open("CHANGELOG.md")'),
        ("CHANGELOG.md", 'ROOT.glob("*.md")'),
        ("docs/chaos.md", 'run("pytest", "--collect-only")'),
    ],
)
def test_a_page_repeats_a_part_that_reads_it(checkout, check, page, test):
    parts = {"a": Part(["true", "tests/test_a.py"])}
    commit(checkout, {"tests/test_a.py": test, page: "unreleased"})
    check(parts)

    commit(checkout, {page: "released"})

    assert check(parts) == (0, ["a"])


def test_each_test_file_is_in_the_parts_of_its_suite():
    containers = ["tests/containers/test_a.py", "tests/containers/test_b.py"]
    source = ["tests/chaos/test_c.py", "tests/test_b.py", "tests/x/y/test_d.py"]
    project = ["tests/manual/test_f.py", "tests/tooling/test_g.py"]
    shared = ["chaos/test_a.py", "tests/compat/test_h.py", *source, *project]
    last_client = "tests/previous_release/test_e.py"

    parts = release.parts_of(
        "2.1.0", [*shared, containers[0], last_client], shared[:1] + containers
    )

    files = {name: [it for it in parts[name].command if it.endswith(".py")] for name in parts}
    assert {name: found for name, found in files.items() if found} == {
        "suites/chaos": shared[:1],
        "suites/compat": shared[1:2],
        "suites/source": source,
        "suites/project": project,
        "suites-exclusive/chaos": shared[:1],
        "suites-last-client": [last_client],
        "containers/a": containers[:1],
        "containers/b": containers[1:],
    }


def test_the_files_of_a_tier_come_from_pytest(monkeypatch):
    monkeypatch.setattr("scripts.parts.PYTHON", sys.executable)
    file = "tests/containers/test_docker.py"

    assert files_of(collect("release", file, "tests/formats")) == [file]
    with pytest.raises(SystemExit, match="cannot collect"):
        collect("release", "tests/no_such_folder")


def test_an_unknown_part_is_refused_before_anything_runs(checkout):
    with pytest.raises(SystemExit) as raised:
        release.release(checkout, {"a": PASSES}, ["a", "typo"])

    assert (raised.value.code, (checkout / release.SUMMARY).exists()) == (2, False)


def test_all_missing_programs_are_named_before_anything_runs(
    checkout, tmp_path_factory, monkeypatch
):
    only_git = tmp_path_factory.mktemp("bin")
    (only_git / "git").symlink_to(tools.require("git"))
    monkeypatch.setenv("PATH", str(only_git))
    monkeypatch.delenv("KVRAFT_TEST_LAST_IMAGE", raising=False)
    parts = {"a": PASSES, "suites/compat": PASSES, "containers/docker": PASSES}

    with pytest.raises(SystemExit) as raised:
        release.release(checkout, parts, [])

    named = re.findall(r"^  (.+?):", raised.value.code, re.MULTILINE)
    assert {"mvn", "helm", "a Docker engine", "an image in KVRAFT_TEST_LAST_IMAGE"} <= {*named}
    assert {"nsenter", "the right to create namespaces"} <= {*named}
    assert len(named) == len({*named})
    assert not (checkout / release.SUMMARY).exists()
    assert release.release(checkout, parts, ["a"]) == release.PARTS_REMAIN


def test_every_program_that_a_test_looks_for_is_a_prerequisite():
    files = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("chaos/*.py")]
    texts = "".join(file.read_text() for file in files)
    wanted = set(re.findall(r'\b(?:which|require)\("([\w-]+)"\)', texts))
    listed = {each.name for needs in release.PREREQUISITES.values() for each in needs}
    checked_otherwise, only_for_soak = {"git", "initdb"}, {"redis-server"}

    assert wanted - listed == {*checked_otherwise, *only_for_soak, "true", "no-such-program"}
    assert release.PREREQUISITES.keys() <= {name.partition("/")[0] for name in PARTS}


def test_the_environment_cannot_deselect_the_tests_of_a_part(checkout, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "--collect-only")
    part = python("import os; assert not os.getenv('PYTEST_ADDOPTS')")

    assert release.release(checkout, {"a": part}, []) == 0


def test_the_seeds_of_a_release_follow_from_its_version():
    versions = "0.8.0", "0.8.0", "0.8.1", "0.9.0", "1.8.0"

    assert len({str(release.parts_of(it, [], [])["seeds-members"]) for it in versions}) == 4


@pytest.mark.parametrize("parts", [PARTS, soak.parts_of([], seed=1)])
def test_every_campaign_is_a_part_and_every_path_exists(parts):
    words = [word for part in parts.values() for word in part.command]
    paths = [word for word in words if word.startswith(("tests", "chaos", "scripts"))]

    assert parts.keys() >= {f"seeds-{name}" for name in CAMPAIGNS}
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_short_soaks_continue_the_rotation_and_named_parts_do_not_move_it(tmp_path, capsys):
    for patterns in [], [], ["c", "*"], [], []:
        assert soak.soak(tmp_path, lambda _: dict.fromkeys("abc", PASSES), patterns, 0) == 0

    assert [name for _, name in results_in(capsys.readouterr().out)] == list("abcca")


def test_a_soak_draws_new_seeds_until_its_time_ends_and_prints_how_to_repeat_a_failure(
    tmp_path, capsys, monkeypatch
):
    def parts(seed):
        program = "import os; print(os.environ['SEED'], file=open('seeds', 'a')); exit(1)"
        return {"a": python(program, SEED=str(seed))}

    seeds = tmp_path / "seeds"
    seeds.touch()
    monkeypatch.setattr(soak.time, "monotonic", lambda: 25 * len(seeds.read_text().split()))

    assert soak.soak(tmp_path, parts, [], 1) == 1

    drawn = seeds.read_text().split()
    assert len(set(drawn)) == 3
    for line in capsys.readouterr().out.splitlines():
        captured(["sh", "-c", line.partition("repeat: ")[2]], cwd=tmp_path)
    assert seeds.read_text().split() == drawn * 2


def test_a_soak_skips_the_container_tests_on_a_machine_without_kubernetes(monkeypatch):
    monkeypatch.delenv("KVRAFT_TEST_KUBE_CONTEXT", raising=False)
    part = soak.long_tests_of("tests/containers/test_kubernetes.py")
    part = replace(part, command=[sys.executable, *part.command[1:]])

    assert run("a", part, ROOT).state == "skipped"
    assert run("a", replace(FAILS, is_optional=True), ROOT).state == "FAILED"


def test_an_interrupted_soak_reports_its_failures(tmp_path):
    program = f"{INTERRUPTED}sys.exit(soak.soak(root, lambda _: parts, [], 60))"
    done = run_python("-c", program, tmp_path, cwd=ROOT, start_new_session=True)

    assert (done.returncode, results_in(done.stdout)) == (1, [("FAILED", "a")]), done.stderr
