"""The race finder reaches exactly the outcomes of an independent model of its steps and faults."""

import pytest

from kvraft_client.testing import SearchError, find_races
from kvraft_client.testing.races import search
from tests.support.client.race_model import outcomes_of, random_program, scenario_of

MAX_RUNS = 200_000
SHORT = 7, 26, 29, 34, 39, 41, 48, 65, 73, 142
"""Seeds of cheap programs that together have locks, TTLs, sleeps, effects and every fault."""


def outcomes_by(program, **options):
    outcomes, faults = set(), set()
    record = scenario_of(program, outcomes)

    def scenario(race):
        record(race)
        faults.add(race.fault)

    try:
        found = find_races(scenario, faults=program.faults, max_runs=MAX_RUNS, **options)
    except SearchError as error:
        if faults != {None} or "no fault could be injected" not in str(error):
            raise
    else:
        assert found.is_complete_for_store
    return outcomes


def compare(program, monkeypatch):
    expected = outcomes_of(program)
    assert outcomes_by(program) == expected
    if program.shares_only_the_store:
        monkeypatch.setattr(search, "FIRST_RUNS", 1)
        assert outcomes_by(program, reduce=True) == expected


@pytest.mark.parametrize("seed", SHORT)
def test_a_small_program_has_the_outcomes_of_the_model(seed, monkeypatch):
    compare(random_program(seed, size=2), monkeypatch)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("seed", range(1_000))
def test_a_program_has_the_outcomes_of_the_model(seed, monkeypatch):
    compare(random_program(seed, size=2 + seed % 3), monkeypatch)
