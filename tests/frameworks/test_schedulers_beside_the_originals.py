"""The differential tests of the schedulers: 500 seeds for each framework, of which CI runs 8."""

import logging

import pytest

from tests.harness.tiers import long_cases
from tests.support.frameworks import apscheduler_differential, beat_differential

SEEDS, GROUP = 500, 20
GROUPS = [range(first, first + GROUP) for first in range(0, SEEDS, GROUP)]


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    "seeds", [range(8), *long_cases(GROUPS)], ids=lambda it: f"{it[0]}-{it[-1]}"
)
@pytest.mark.parametrize(
    "framework", [apscheduler_differential, beat_differential], ids=["apscheduler", "celery"]
)
def test_no_seed_shows_a_difference(framework, seeds, caplog):
    caplog.set_level(logging.CRITICAL, "apscheduler")
    runs, differences = zip(*map(framework.difference, seeds), strict=True)
    assert [each for each in differences if each] == []
    assert sum(runs) > 5 * len(seeds)
