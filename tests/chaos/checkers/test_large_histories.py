"""The checkers and the reports cope with large histories."""

import time

import pytest

from kvraft_chaos.checkers.replay import check_replay
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.report.timeline import write_timeline
from tests.support.chaos.history_builder import HistoryBuilder
from tests.support.chaos.report_samples import Sample, drawn

pytestmark = pytest.mark.tier("slow")

PAGE_BYTES_PER_OPERATION = 140
"""This limit keeps a page of 50,000 operations below 7 MB, which a browser opens quickly."""
BYTES_MAX = 300_000
"""GitHub shows it in a page that a phone loads too."""


def test_a_hundred_thousand_events_take_seconds():
    history, log = HistoryBuilder(), []
    for number in range(25_000):
        key, revision = f"mix/{number // 500}/{number % 7}", number + 2
        value = {"value": f"v{number}"}
        history.ok({"mod_revision": revision}, "put", key, **value)
        history.ok({**value, "mod_revision": revision}, "get", key)
        log.append([revision, key, f"v{number}"])
    history.log("mix/", *log)
    start = time.process_time()
    assert check_replay(history.events, "mix/").verdict is Verdict.VALID
    assert time.process_time() - start < 8


def test_twenty_thousand_operations_make_small_pictures(tmp_path):
    directory = Sample(tmp_path, operations=20_000, clients=10, seconds=60.0).write()
    drawn(directory)
    assert directory.latency.stat().st_size < BYTES_MAX
    assert directory.rate.stat().st_size < BYTES_MAX


def test_five_thousand_operations_make_a_page_of_bounded_size(tmp_path):
    directory = Sample(tmp_path, operations=5_000, clients=10, seconds=60.0).write()
    size = write_timeline(directory).stat().st_size
    assert size < 5_000 * PAGE_BYTES_PER_OPERATION
