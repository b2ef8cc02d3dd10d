"""The differential tests of the schedulers: 500 seeds for each framework, of which CI runs 20."""

import logging

import pytest

from tests.support.frameworks import apscheduler_differential, beat_differential

SEEDS, GROUP = 500, 20
LATER_GROUPS = [pytest.param(first, marks=pytest.mark.long) for first in range(GROUP, SEEDS, GROUP)]


@pytest.mark.parametrize("first", [0, *LATER_GROUPS])
@pytest.mark.parametrize(
    "framework", [apscheduler_differential, beat_differential], ids=["apscheduler", "celery"]
)
def test_no_seed_shows_a_difference(framework, first, caplog):
    caplog.set_level(logging.CRITICAL, "apscheduler")
    runs, differences = zip(*map(framework.difference, range(first, first + GROUP)), strict=True)
    assert [each for each in differences if each] == []
    assert sum(runs) > 5 * GROUP
