"""Phases of a run, and what ends it; cluster, faults and clients are fakes."""

import asyncio
import contextlib
import threading
import time
from unittest.mock import AsyncMock, Mock

import pytest

from kvraft_chaos.cluster.access import PLAIN
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import Marks, RunError, load_marks
from kvraft_chaos.nemesis.plan import Plan, Step
from kvraft_chaos.run import runner
from kvraft_chaos.run.event_loops import Loops
from kvraft_chaos.run.runner import Runner, pauses_clients
from kvraft_chaos.workloads.script import Answer, Call, Workload
from tests.harness.waiting import until

NAMES = ("n1", "n2", "n3")
PHASES = ["setup", "faults", "healed", "finals", "end"]
LONG_MS = 600_000
PATIENCE_S = 20.0


class FakePerformer:
    breaks_at, hangs_at = "", ""

    def __init__(self, _client):
        pass

    async def perform(self, call):
        if call.f == self.breaks_at:
            raise ValueError(f"nobody performs {call.f}")
        if call.f == self.hangs_at:
            await asyncio.sleep(3_600)
        return Answer("ok", {})

    async def drop(self):
        pass


class FakeWorkload(Workload):
    name, sentence, clients = "fake", "asks for ever", 2

    def setup(self):
        yield Call("prepare")

    def script(self, number, chance):
        del chance
        while True:
            yield Call("ask", str(number))

    def finals(self):
        yield Call("read")

    def check(self, events):
        del events
        return []


class FakeRecovery:
    def __init__(self, _cluster, _prefix, _limits):
        pass

    def silent(self):
        return []

    def measure(self):
        return {"leader_ms": 1, "operations_ms": 2}


class FakeCluster:
    names, access = NAMES, PLAIN
    operated_at = on_poll = None

    def __init__(self):
        self.clients = []

    def endpoint(self, name):
        return name

    def direct(self, name):
        return name

    def voters(self):
        return NAMES

    def election_timeout_ms(self):
        return 500

    def pids(self):
        return []


class Run:
    """A play in a thread, so that a test can stop it."""

    def __init__(self, tmp_path, nemesis, duration_ms, steps):
        self.recorder, self.cluster = Recorder(), FakeCluster()
        self.stop, self.nemesis = threading.Event(), nemesis
        self._path = tmp_path / "faults.jsonl"
        self._plan = Plan("fake", 1, duration_ms, NAMES, steps)

    def run(self):
        clients = contextlib.closing(Loops(own=pauses_clients(self._plan)))
        with Marks(self._path) as marks, clients as made:
            Runner(self._plan, self.cluster, self.recorder, marks, made, self.stop).run()

    def phases(self):
        return [mark.name for mark in load_marks(self._path) if mark.type == "phase"]

    def marked(self):
        return {mark.type for mark in load_marks(self._path)} & {"stopped", "unread"}

    def asked(self, f):
        return [event for event in self.recorder.events if (event.type, event.f) == ("invoke", f)]


@pytest.fixture
def run(tmp_path, monkeypatch):
    """`run(nemesis, duration_ms)`: with this in the place of the conductor of faults."""
    monkeypatch.setattr(runner, "WORKLOADS", {"fake": FakeWorkload})
    monkeypatch.setattr(runner, "Performer", FakePerformer)
    monkeypatch.setattr(runner, "ordinary", lambda *_where: contextlib.nullcontext())
    monkeypatch.setattr(runner, "observing", lambda *_whom: contextlib.nullcontext())
    monkeypatch.setattr(runner.probes.ProbeScripts, "for_node", lambda *_where: ())
    monkeypatch.setattr(runner, "Sweeps", lambda *_given: contextlib.nullcontext(Mock()))
    monkeypatch.setattr(runner, "Recovery", FakeRecovery)
    monkeypatch.setattr(runner, "HEALED_SECONDS", 0.1)
    monkeypatch.setattr(runner, "END_SECONDS", 1.0)
    monkeypatch.setattr(
        runner,
        "record_states",
        lambda _cluster, recorder: recorder.record(99, "invoke", "state_hash"),
    )
    monkeypatch.setattr(FakePerformer, "breaks_at", "")
    monkeypatch.setattr(FakePerformer, "hangs_at", "")

    def made(nemesis=lambda *_given: None, duration_ms=300, steps=()):
        monkeypatch.setattr(runner, "execute_plan", nemesis)
        return Run(tmp_path, nemesis, duration_ms, steps)

    return made


def until_told(_plan, _cluster, _mark, stop):
    """A nemesis that heals only when it is told to."""
    assert stop.wait(PATIENCE_S)


def test_the_phases_of_a_run(run):
    def until_both_ask(*_given):
        until(lambda: len({event.key for event in made.asked("ask")}) == 2)

    made = run(until_both_ask)
    begun = time.monotonic()
    made.run()

    assert time.monotonic() - begun >= 0.3
    assert made.phases() == PHASES
    order = [event.f for event in made.recorder.events if event.type == "invoke"]
    assert (order[0], order[-2:]) == ("prepare", ["read", "state_hash"])
    assert {event.key for event in made.asked("ask")} == {"0", "1"}
    assert set(order[1:-2]) == {"ask"}
    assert made.marked() == set()


def test_recovery_is_measured_right_after_the_last_heal(run, monkeypatch):
    """It does not wait for the end of the plan, while clients continue."""
    made = run(duration_ms=30_000)
    monkeypatch.setattr(FakeRecovery, "measure", lambda _self: made.stop.set())
    begun = time.monotonic()
    made.run()

    assert time.monotonic() - begun < 30


def test_a_stop_heals_all_faults_and_does_the_final_reads(run):
    made = run(until_told, LONG_MS)
    threading.Timer(0.3, made.stop.set).start()
    made.run()

    assert made.phases() == PHASES
    assert made.asked("read")
    assert made.marked() == {"stopped"}


def test_a_nearly_full_history_ends_the_run_in_time(run, monkeypatch):
    monkeypatch.setattr(Recorder, "is_nearly_full", True)
    made = run(duration_ms=60_000)
    made.run()

    assert made.phases() == PHASES


def test_a_failed_client_ends_the_run_after_healing(run, monkeypatch):
    monkeypatch.setattr(FakePerformer, "breaks_at", "ask")
    healed = []

    def nemesis(*given):
        until_told(*given)
        healed.append(True)

    made = run(nemesis, LONG_MS)
    with pytest.raises(RunError, match=r"client [01] failed: .*nobody performs ask"):
        made.run()
    assert healed
    assert "end" not in made.phases()


def test_a_failed_nemesis_ends_the_run(run):
    def nemesis(*_given):
        raise RuntimeError("the cluster could not be healed")

    with pytest.raises(RunError, match="fault injection failed: the cluster could not be healed"):
        run(nemesis, LONG_MS).run()


def test_the_setup_has_a_time_limit(run, monkeypatch):
    monkeypatch.setattr(FakePerformer, "hangs_at", "prepare")
    monkeypatch.setattr(runner, "SETUP_SECONDS", 0.2)

    with pytest.raises(RunError, match=r"setup: not done within 0\.2 s"):
        run().run()


def test_a_final_read_that_hangs_is_recorded_and_the_run_continues(run, monkeypatch):
    monkeypatch.setattr(FakePerformer, "hangs_at", "read")
    monkeypatch.setattr(runner, "FINALS_SECONDS", 0.2)
    made = run()
    made.run()

    assert (made.phases(), made.marked()) == (PHASES, {"unread"})


def test_a_final_read_that_fails_is_repeated_and_then_recorded(run, monkeypatch):
    monkeypatch.setattr(FakePerformer, "perform", AsyncMock(return_value=Answer("fail")))
    finals = ("put", "list", "log")
    monkeypatch.setattr(FakeWorkload, "finals", lambda _self: (Call(f) for f in finals))
    made = run()
    made.run()

    assert [len(made.asked(f)) for f in finals] == [1, runner.FINAL_ATTEMPTS, 1]
    assert made.marked() == {"unread"}


def test_a_call_that_hangs_does_not_keep_the_run_from_ending(run, monkeypatch):
    monkeypatch.setattr(FakePerformer, "hangs_at", "ask")
    made = run()
    made.run()

    assert made.phases() == PHASES
    assert [event.f for event in made.recorder.events if event.type == "info"] == ["ask", "ask"]


def test_clients_can_be_paused_only_if_the_plan_needs_it(run):
    seen = []

    def nemesis(_plan, cluster, _mark, _stop):
        seen.append([client.name for client in cluster.clients])

    run(nemesis).run()
    pausing = run(nemesis, steps=(Step(0, 1, "pause-client", {"client": 0}),))
    pausing.run()

    assert seen == [[], ["0", "1"]]
    assert pausing.cluster.clients == []  # their loops are gone
