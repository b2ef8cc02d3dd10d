"""The output of drills, and what happens when one is stopped."""

import contextlib
import json
import os
import signal
import threading
from io import StringIO

import pytest

from kvraft_chaos.drills.environment import together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_chaos.drills.run import DRILLS, run
from tests.harness.waiting import own_time


class FakeEnvironment:
    """Keeps what was done with it."""

    def __init__(self):
        self.done = []

    @contextlib.contextmanager
    def __call__(self):
        self.done.append("begun")
        try:
            yield self
        finally:
            self.done.append("ended")

    def end_children(self):
        self.done.append("children")


def told(out, *, naive=True, store=True):
    out.open("last-seat", "How many tickets?")
    out.act("the naive way")
    out.say("alice", "reads [1] seat")
    out.figure("tickets", naive=2, store=1)
    out.figure("until then", naive=1.23456)
    out.check_naive(naive, "two are sold")
    out.check_store(store, "one is sold")
    out.close("Take it in one step.", "kv.txn(...)")
    return out.report


def test_the_output_is_plain_text_without_a_terminal():
    written = StringIO()
    report = told(Output(written))
    text = written.getvalue()

    assert text.startswith("last-seat\nHow many tickets?\n\nAct 1: the naive way\n")
    assert " s  alice        reads [1] seat\n" in text
    assert "measured      naive   store" in text
    assert "tickets           2       1" in text
    assert "until then   1.23 s       -" in text
    assert "ok     store: one is sold\n" in text
    assert text.endswith("Lesson: Take it in one step.\n        kv.txn(...)\n")
    assert "\x1b" not in text
    assert report.passed


def test_long_lines_are_not_broken():
    written = StringIO()
    Output(written).say("alice", "word " * 60)

    assert written.getvalue().count("\n") == 1


def test_each_act_waits_for_a_key():
    written, waited = StringIO(), []
    out = Output(written, lambda: waited.append(written.getvalue()))
    out.act("one")
    out.act("two")

    assert len(waited) == 2
    assert "Act 1" not in waited[0]
    assert "Act 1" in waited[1]
    assert "Act 2" not in waited[1]


@pytest.mark.parametrize(("naive", "store"), [(True, False), (False, True)])
def test_a_failed_check_fails_the_drill(naive, store):
    written = StringIO()
    report = told(Output(written), naive=naive, store=store)

    assert not report.passed
    assert "FAILED" in written.getvalue()
    assert ("NOT AS PROMISED" in written.getvalue()) is not store
    assert ("NOT AS PREDICTED" in written.getvalue()) is not naive


def test_a_drill_without_an_end_or_with_one_side_does_not_pass():
    out = Output(StringIO())
    out.open("half", "?")
    out.check_naive(held=True, what="it goes wrong")
    assert not out.report.passed
    out.close("lesson", "call")
    assert not out.report.passed
    out.check_store(held=True, what="it does not")
    assert out.report.passed
    out.report.interrupted = True
    assert not out.report.passed


def test_the_report_for_programs():
    report = json.loads(json.dumps(told(Output(StringIO())).as_json()))

    assert report["drill"] == "last-seat"
    assert report["figures"] == {
        "tickets": {"naive": 2, "store": 1},
        "until then": {"naive": 1.235, "store": None},
    }
    assert report["checks"][1] == {"side": "store", "what": "one is sold", "held": True}
    assert report["passed"] is True
    assert (report["lesson"], report["call"]) == ("Take it in one step.", "kv.txn(...)")


def test_all_eight_drills_ask_something():
    assert list(DRILLS) == [
        "lost-update",
        "last-seat",
        "paused-worker",
        "retry-storm",
        "deadlock",
        "ambiguous-timeout",
        "split-brain",
        "hold-over-slow-call",
    ]
    assert all(each.question.endswith("?") for each in DRILLS.values())


def test_the_environment_is_removed_after_the_drill():
    environment = FakeEnvironment()
    report = run(Drill("d", "why?", lambda out, _: told(out)), Output(StringIO()), environment)

    assert report.passed
    assert environment.done == ["begun", "children", "ended"]


def test_an_error_of_the_drill_is_raised_after_the_environment_is_removed():
    def drill(_out, _environment):
        raise ValueError("oh")

    environment = FakeEnvironment()
    with pytest.raises(ValueError, match="oh"):
        run(Drill("d", "why?", drill), Output(StringIO()), environment)
    assert environment.done[-1] == "ended"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_the_drill_and_its_environment(number):
    before, release = signal.getsignal(number), threading.Event()

    def drill(_out, _environment):
        os.kill(os.getpid(), number)
        release.wait(10)

    environment, begun = FakeEnvironment(), own_time()
    report = run(Drill("d", "why?", drill), Output(StringIO()), environment)
    release.set()

    assert report.interrupted
    assert not report.passed
    assert environment.done == ["begun", "children", "ended"]
    assert own_time() - begun < 5
    assert signal.getsignal(number) is before


def test_a_signal_during_the_start_takes_effect_after_it():
    class SlowEnvironment(FakeEnvironment):
        @contextlib.contextmanager
        def __call__(self):
            os.kill(os.getpid(), signal.SIGINT)
            self.done.append("all nodes are started")
            with super().__call__():
                yield self

    environment = SlowEnvironment()
    wait = threading.Event().wait
    report = run(Drill("d", "why?", lambda *_: wait(10)), Output(StringIO()), environment)

    assert report.interrupted
    assert environment.done == ["all nodes are started", "begun", "children", "ended"]


def test_concurrent_functions_return_in_order_and_raise_their_error():
    barrier = threading.Barrier(3, timeout=10)

    assert together([lambda each=each: (barrier.wait(), each)[1] for each in range(3)]) == [0, 1, 2]
    with pytest.raises(ZeroDivisionError):
        together([lambda: 1, lambda: 1 // 0])
