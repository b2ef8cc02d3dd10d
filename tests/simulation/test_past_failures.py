"""Failures of the past do not recur."""

import pytest

from kvraft_sim import failure_file
from kvraft_sim.runs import run_seed
from tests.harness.paths import DATA

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

KEPT = sorted((DATA / "failure_files").glob("*.json"))


@pytest.fixture(params=KEPT, ids=[path.stem for path in KEPT])
def failure(request):
    return failure_file.load(request.param)


def violations(failure, mutant):
    return run_seed(
        failure.seed, size=failure.size, workload=failure.workload, plan=failure.plan, mutant=mutant
    ).violations


def test_there_are_kept_failures():
    assert KEPT


@pytest.mark.usefixtures("_whole_runs")
def test_a_kept_failure_does_not_recur(failure):
    assert violations(failure, mutant=None) == []


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.tier("release")
def test_a_kept_failure_occurs_with_its_bug(failure):
    """A file whose plan no longer meets the bug shows nothing: record it again, or remove it."""
    assert failure.kinds[0] in {each.kind for each in violations(failure, failure.mutant)}


def test_a_kept_failure_explains_its_bug(failure):
    assert failure.note
