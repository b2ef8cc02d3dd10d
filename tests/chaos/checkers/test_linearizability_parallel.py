"""Checking on several processes: same verdicts, and a dead process loses only its key."""

import os
import sys

import pytest

from kvraft_chaos.checkers.linearizability import check
from kvraft_chaos.checkers.parallel import spread
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import HistoryError, Recorder

pytestmark = pytest.mark.tier("slow")


def history(keys, stale=()):
    recorder = Recorder()

    def did(f, key, argument, result):
        process = recorder.process()
        recorder.record(process, "invoke", f, key=key, value=argument)
        recorder.record(process, "ok", f, key=key, value=result)

    for number in range(keys):
        key = f"k{number}"
        did("put", key, {"value": "a"}, {})
        did("put", key, {"value": "b"}, {})
        did("get", key, None, {"value": "a" if number in stale else "b"})
    return recorder.events


def dies_of_seven(number):
    if number == 7:
        os._exit(9)
    return os.getpid()


def test_several_processes_give_the_same_reports_as_one():
    events = history(9, stale={3, 5})
    alone, spread_out = check(events, jobs=1), check(events, jobs=2)

    assert [report.verdict for report in alone.keys].count(Verdict.INVALID) == 2
    assert spread_out == alone


def test_two_processes_share_the_work():
    done = dict(spread(dies_of_seven, iter(range(7)), 2))

    assert os.getpid() not in done.values()
    assert set(done) == set(range(7))
    assert 1 <= len(set(done.values())) <= 2


def test_a_process_that_dies_loses_only_its_own_task():
    done = dict(spread(dies_of_seven, iter(range(20)), 2))

    assert [number for number in done if done[number] is None] == [7]
    assert set(done) == set(range(20))


def test_a_key_that_kills_every_process_is_unknown(monkeypatch):
    monkeypatch.setattr(
        "kvraft_chaos.checkers.linearizability.spread",
        lambda function, tasks, jobs: spread(
            function, tasks, jobs, command=(sys.executable, "-c", "")
        ),
    )

    assert check(history(4), jobs=2).verdict is Verdict.UNKNOWN


def test_a_key_gets_the_time_left_when_its_turn_comes(monkeypatch):
    given = []
    monkeypatch.setattr(
        "kvraft_chaos.checkers.linearizability.spread",
        lambda function, tasks, _jobs: [(t, given.append(t.seconds) or function(t)) for t in tasks],
    )
    ticks = iter(range(100))
    check(history(4), jobs=2, seconds=10.0, seconds_per_key=9.0, now=lambda: float(next(ticks)))

    assert [round(seconds, 1) for seconds in given] == [9.0, 8.0, 7.0, 6.0]


def test_an_error_in_the_history_is_raised_as_with_one_process():
    recorder = Recorder()
    for key in ("good", "bad"):
        recorder.record(0, "invoke", "put", key=key, value={"value": "a"} if key == "good" else {})
        recorder.record(0, "ok", "put", key=key)

    for jobs in (1, 2):
        with pytest.raises(HistoryError, match="event 2: malformed put"):
            check(recorder.events, jobs=jobs)
