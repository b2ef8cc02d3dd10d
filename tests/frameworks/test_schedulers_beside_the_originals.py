"""The differential tests of the schedulers, by default with 500 seeds for each framework."""

import logging
import os

import apscheduler_differential
import beat_differential
import pytest

SEEDS, GROUP = int(os.environ.get("KVRAFT_TEST_HISTORIES", "500")), 20


@pytest.mark.parametrize("first", range(0, SEEDS, GROUP))
@pytest.mark.parametrize(
    "framework", [apscheduler_differential, beat_differential], ids=["apscheduler", "celery"]
)
def test_no_seed_shows_a_difference(framework, first, caplog):
    caplog.set_level(logging.CRITICAL, "apscheduler")
    runs, differences = zip(*map(framework.difference, range(first, first + GROUP)), strict=True)
    assert [each for each in differences if each] == []
    assert sum(runs) > 5 * GROUP
