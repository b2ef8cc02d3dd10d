"""Failure files: saved, loaded, shrunk and replayed exactly."""

import json
import os
from dataclasses import replace

import pytest

from kvraft_sim import failure_file
from kvraft_sim.__main__ import main
from kvraft_sim.cluster.invariants import Violation
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios import campaign, liveness
from tests.harness.commands import run_python
from tests.harness.releases import LAST_RELEASE, folder_of

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]

MUTANT, SEED = "hold_acks_for_disk", 1


@pytest.fixture(scope="module")
def failure(played):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failure_file, "run_seed", played)
        run = played(SEED, mutant=MUTANT)
        return failure_file.describe(run, MUTANT, note="found on purpose", runs_max=6)


@pytest.fixture
def _remembered(played, monkeypatch):
    """What is told of a replay is tested, not the replay."""
    monkeypatch.setattr(failure_file, "run_seed", played)


@pytest.fixture
def path(failure, tmp_path):
    return failure_file.save(failure, tmp_path / "found")


def test_a_failure_survives_saving_and_loading(failure, path):
    assert failure_file.load(path) == failure
    assert path.name == f"{MUTANT}-{failure.seed}.json"


def test_the_shrunk_plan_is_a_part_of_the_plan_and_still_fails(failure):
    assert len(failure.shrunk) < len(failure.plan)
    assert [fault for fault in failure.plan if fault in failure.shrunk] == failure.shrunk
    whole, shrunk = failure_file.replay(failure)
    assert failure.kinds[0] in {violation.kind for violation in whole.violations}
    assert [violation.kind for violation in shrunk.violations] == failure.kinds
    assert failure_file.repeats(failure, [whole, shrunk])


def test_a_replay_repeats_exactly_whatever_the_hash_seed(path):
    other = "4242" if os.environ.get("PYTHONHASHSEED") == "0" else "0"
    program = (
        "import sys; from kvraft_sim import __main__;"
        "from kvraft_sim.scenarios import campaign;"
        f"campaign.HORIZON = {campaign.HORIZON}; sys.exit(__main__.main(sys.argv[1:]))"
    )
    done = run_python(
        "-c", program, "--replay", str(path), "--json", env={**os.environ, "PYTHONHASHSEED": other}
    )
    assert done.returncode == 1, done.stderr
    told = json.loads(done.stdout)
    assert (told["same_code"], told["exact"]) == (True, True)
    assert told["violations"]


@pytest.mark.parametrize("option", ["liveness", "released"])
def test_a_failure_file_repeats_its_run_with_all_options(option, tmp_path, monkeypatch):
    monkeypatch.setattr(campaign, "HORIZON", 1.0)
    monkeypatch.setattr(liveness, "ALONE", 1.0)
    given = {option: option == "liveness" or folder_of(LAST_RELEASE)}
    run = run_seed(SEED, mutant=MUTANT, **given)
    run = replace(run, violations=[Violation("planted", 0.0, "")])

    saved = failure_file.describe(run, MUTANT, runs_max=0)
    loaded = failure_file.load(failure_file.save(saved, tmp_path))

    assert loaded == saved
    assert loaded.shrunk_trace == run.trace != run_seed(SEED, mutant=MUTANT).trace


def test_a_missing_older_release_is_refused_with_its_name(path, tmp_path, capsys):
    gone = str(tmp_path / "gone")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"released": gone}))
    for words in ["--replay", str(path)], ["--upgrade-from", gone]:
        assert main(words) == 2
        assert gone in capsys.readouterr().err


@pytest.mark.usefixtures("_remembered")
def test_a_different_trace_with_the_same_code_is_reported(path, capsys):
    content = json.loads(path.read_text())
    content["shrunk_trace"] += 1
    path.write_text(json.dumps(content))
    assert main(["--replay", str(path)]) == 3
    assert "the same trace: no" in capsys.readouterr().out


@pytest.mark.usefixtures("_remembered")
def test_a_different_trace_with_other_code_is_accepted(path, capsys):
    content = json.loads(path.read_text())
    content["shrunk_trace"] += 1
    content["versions"]["code"] = "another"
    path.write_text(json.dumps(content))
    assert main(["--replay", str(path)]) == 1
    assert "other code" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("{", "no failure file"),
        ("{}", "no failure file"),
        ("[]", "no failure file"),
        ('{"format": 99}', "format 99"),
        ('{"format": 1, "seed": 3}', "no failure file"),
    ],
)
def test_a_bad_file_is_refused_with_its_name(text, says, tmp_path, capsys):
    path = tmp_path / "bad.json"
    path.write_text(text)
    assert main(["--replay", str(path)]) == 2
    told = capsys.readouterr().err
    assert str(path) in told
    assert says in told


def test_a_missing_file_is_refused_with_its_name(tmp_path, capsys):
    assert main(["--replay", str(tmp_path / "none.json")]) == 2
    assert "none.json" in capsys.readouterr().err
