"""The checkers and the reports cope with large histories."""

import time

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.report.timeline import write_timeline
from tests.support.chaos.report_samples import Sample
from tests.unit.chaos.test_replay import call, finish, judged
from tests.unit.chaos.test_report_plots import BYTES_MAX, drawn
from tests.unit.chaos.test_report_timeline import PAGE_BYTES_PER_OPERATION


def test_a_hundred_thousand_events_take_seconds():
    recorder, log = Recorder(), []
    for number in range(25_000):
        key, revision = f"mix/{number // 500}/{number % 7}", number + 2
        value = {"value": f"v{number}"}
        call(recorder, "put", key, value, "ok", {"mod_revision": revision})
        call(recorder, "get", key, None, "ok", {**value, "mod_revision": revision})
        log.append([revision, key, f"v{number}"])
    finish(recorder, log)
    start = time.process_time()
    assert judged(recorder.events).verdict is Verdict.VALID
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
