"""A client follows its script and records every call."""

import asyncio
import threading
from contextlib import closing, nullcontext

import pytest

from kvraft_chaos.history.events import Recorder, operations
from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.run.clients import Client
from kvraft_chaos.run.event_loops import Loops
from kvraft_chaos.workloads.script import Answer, Call
from tests.harness.waiting import until

PATIENCE_S = 10.0


class Performer:
    """Answers from a list; then `at_the_end` decides."""

    def __init__(self, answers=(), at_the_end=None):
        self.answers, self.at_the_end = list(answers), at_the_end
        self.calls, self.dropped = [], False
        self.asked = threading.Event()

    async def perform(self, call):
        self.calls.append(call)
        self.asked.set()
        if self.answers:
            return self.answers.pop(0)
        if self.at_the_end is not None:
            raise self.at_the_end
        await asyncio.sleep(3_600)
        return None

    async def drop(self):
        self.dropped = True


def puts(count, heard):
    for number in range(count):
        heard.append((yield Call("put", f"k{number}", {"value": "v"})))


@pytest.fixture
def recorder():
    with Recorder() as made:
        yield made


@pytest.fixture
def loop():
    with closing(Loops(own=False)) as made:
        yield made.get()


def client(script, recorder, performer):
    return Client("1", script, recorder, nullcontext, lambda _client: performer)


def events(recorder):
    return [(each.process, each.type, each.f, each.key) for each in recorder.events]


def test_a_client_gets_a_new_process_number_after_an_unknown_outcome(recorder, loop):
    answers = [Answer("ok", 1), Answer("info", error="?"), Answer("fail", error="no")]
    heard, performer = [], Performer(answers)
    asked = client(puts(3, heard), recorder, performer)
    asked.begin(loop)

    assert asked.join(PATIENCE_S)
    assert heard == answers
    assert performer.dropped
    assert events(recorder) == [
        (0, "invoke", "put", "k0"),
        (0, "ok", "put", "k0"),
        (0, "invoke", "put", "k1"),
        (0, "info", "put", "k1"),
        (1, "invoke", "put", "k2"),
        (1, "fail", "put", "k2"),
    ]
    assert [each.error for each in recorder.events if each.error] == ["?", "no"]
    operations(recorder.events)  # a legal history


def test_a_client_stops_between_two_calls(recorder, loop):
    def for_ever():
        while True:
            yield Call("get", "k")

    asked = client(for_ever(), recorder, Performer([Answer("ok")] * 100_000))
    asked.begin(loop)
    asked.end()

    assert asked.join(PATIENCE_S)
    assert len(recorder.events) % 2 == 0


def test_a_call_that_hangs_is_cancelled_and_unknown(recorder):
    performer = Performer()
    with closing(Loops(own=False)) as made:
        asked = client(puts(1, []), recorder, performer)
        asked.begin(made.get())
        assert performer.asked.wait(PATIENCE_S)

        assert not asked.join(0.0)
        until(lambda: len(recorder.events) == 2, PATIENCE_S, "it is broken off")
    assert [each.type for each in recorder.events] == ["invoke", "info"]
    assert performer.dropped


def test_an_unexpected_error_fails_the_run(recorder, loop):
    asked = client(puts(1, []), recorder, Performer(at_the_end=KeyError("f")))
    asked.begin(loop)

    with pytest.raises(RunError, match=r"client 1 failed: KeyError\('f'\)"):
        asked.join(PATIENCE_S)
    assert asked.failed
    assert [each.type for each in recorder.events] == ["invoke", "info"]


def test_only_pausable_clients_have_their_own_event_loops():
    with closing(Loops(own=True)) as own, closing(Loops(own=False)) as shared:
        assert own.get() is not own.get()
        assert shared.get() is shared.get()
