"""The bounds within which the race finder checks the recipes."""

import logging
from typing import get_args

import pytest

from kvraft_client.testing import find_races
from kvraft_client.testing.races.faults import FaultName

FAULTS = get_args(FaultName)


@pytest.fixture(params=["quick", pytest.param("all_faults", marks=pytest.mark.long)])
def explore(request, caplog):
    """A function that checks a scenario with the race finder.

    The quick variant runs the orders with one switch, and injects the faults that the test names.
    The long variant injects every fault. A stall or a crash also lets the other functions run.
    """
    caplog.set_level(logging.ERROR, "kvraft_client")  # handlers fail on purpose in every run

    def explore(scenario, *quick_faults):
        is_quick = request.param == "quick"
        if is_quick:
            assert find_races(scenario, max_switches=1).runs > 1
        if faults := quick_faults if is_quick else FAULTS:
            assert find_races(scenario, faults=faults, max_switches=0).faults[faults[0]]

    return explore
