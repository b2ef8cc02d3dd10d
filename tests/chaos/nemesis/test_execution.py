"""Plans are executed on time, and everything is healed at the end."""

import threading
from unittest.mock import Mock

import pytest

from kvraft_chaos.cluster.target import Unsupported
from kvraft_chaos.cluster.topology import NODES
from kvraft_chaos.nemesis.fault import Fault
from kvraft_chaos.nemesis.plan import HealError, Plan, Step, execute_plan
from tests.support.chaos.fake_target import FakeTarget


class Clock(threading.Event):
    """A stop that takes no time to wait for: time passes instead. `at_ms` None: nobody stops."""

    def __init__(self, at_ms=None):
        super().__init__()
        self.ms, self._at_ms = 0, at_ms

    def now_ns(self):
        return self.ms * 1_000_000

    def wait(self, timeout=None):
        end = self.ms + round(timeout * 1_000)
        if self._at_ms is not None and end >= self._at_ms:
            self.ms = self._at_ms
            return True
        self.ms = end
        return False


class Noted(Fault):
    """Writes down what is asked of it, on the clock of the test."""

    name, sentence = "noted", "says what it is asked"
    clock, notes = None, []

    def inject(self, cluster, arguments):
        self.note("strike", arguments)
        self.affected = ("n1",)
        self.clock.ms += arguments.get("takes_ms", 0)
        if arguments.get("raises"):
            raise arguments["raises"]
        return "well struck"

    def heal(self, cluster):
        self.note("heal", {})

    def note(self, what, arguments):
        self.number = arguments.get("number", getattr(self, "number", None))
        self.notes.append((self.clock.ms, what, self.number))


class Beating(Noted):
    name, tick_ms = "beating", 300

    def tick(self, cluster, number):
        self.note(f"tick {number}", {})
        if number == 3:
            raise OSError("out of breath")


class Unhealable(Noted):
    name = "unhealable"

    def heal(self, cluster):
        super().heal(cluster)
        raise OSError("it does not\nheal")


class Lacking(Noted):
    name = "lacking"

    @staticmethod
    def needs():
        return "a moon"


KINDS = {kind.name: kind for kind in (Noted, Beating, Unhealable, Lacking)}


def played(*steps, stop_at_ms=None, cluster=None):
    """(notes of the faults, marks, the cluster) of these (at, for, fault, arguments)."""
    clock, marks, cluster = Clock(stop_at_ms), [], cluster or FakeTarget()
    Noted.clock, Noted.notes = clock, []
    planned = tuple(
        Step(at, length, fault, {"number": number, **more})
        for number, (at, length, fault, more) in enumerate(steps)
    )
    plan = Plan("bank", 1, 60_000, NODES, planned)
    execute_plan(plan, cluster, marks.append, clock, now_ns=clock.now_ns, faults=KINDS)
    return Noted.notes, marks, cluster


def test_faults_start_and_end_on_time_and_are_recorded():
    notes, marks, cluster = played((100, 500, "noted", {}), (200, 100, "noted", {}))
    assert notes == [(100, "strike", 0), (200, "strike", 1), (300, "heal", 1), (600, "heal", 0)]
    assert [(mark.time_ns // 1_000_000, mark.type, mark.stroke) for mark in marks] == notes
    assert (marks[0].name, marks[0].detail, marks[0].nodes) == ("noted", "well struck", ("n1",))
    assert cluster.mended == 1


def test_a_fault_begins_before_its_injection_is_complete():
    _, marks, _ = played((100, 900, "noted", {"takes_ms": 700}))
    assert [mark.time_ns // 1_000_000 for mark in marks] == [100, 1_000]


def test_a_fault_ticks_until_it_ends_and_is_healed_after_a_failed_tick():
    notes, marks, _ = played((0, 700, "beating", {}))
    assert notes == [(0, "strike", 0), (300, "tick 1", 0), (600, "tick 2", 0), (700, "heal", 0)]
    notes, marks, _ = played((0, 5_000, "beating", {}))
    assert [what for _, what, _ in notes] == ["strike", "tick 1", "tick 2", "tick 3", "heal"]
    assert (marks[0].value, marks[1].value) == ("injected", "failed")
    assert marks[1].detail == "failed: out of breath"


def test_a_failed_injection_is_recorded_and_healed():
    notes, marks, _ = played((0, 100, "noted", {"raises": OSError("no such link")}))
    assert [what for _, what, _ in notes] == ["strike", "heal"]
    assert (marks[0].value, marks[0].detail) == ("failed", "failed: no such link")


def test_an_unsupported_fault_is_skipped_with_a_reason():
    _, marks, _ = played(
        (0, 100, "lacking", {}), (0, 100, "noted", {"raises": Unsupported("these are containers")})
    )
    assert [mark.detail for mark in marks[:2]] == [
        "skipped: this machine lacks a moon",
        "skipped: these are containers",
    ]
    assert [mark.value for mark in marks[:2]] == ["skipped", "skipped"]
    assert [(mark.type, mark.stroke) for mark in marks[2:]] == [("heal", 1)]


def test_a_failed_heal_does_not_stop_the_others():
    notes, marks, cluster = played(
        (0, 900, "noted", {}), (1, 900, "unhealable", {}), (2, 900, "noted", {}), stop_at_ms=500
    )
    assert notes[3:] == [(500, "heal", 2), (500, "heal", 1), (500, "heal", 0)]
    assert (marks[4].value, marks[4].detail) == ("failed", "failed: it does not")
    assert cluster.mended == 1


def test_stopping_heals_everything_and_injects_no_more():
    notes, _, _ = played(
        (0, 9_000, "noted", {}), (100, 50, "noted", {}), (600, 9_000, "noted", {}), stop_at_ms=500
    )
    assert notes == [(0, "strike", 0), (100, "strike", 1), (150, "heal", 1), (500, "heal", 0)]


def test_the_cluster_is_repaired_although_no_record_can_be_written():
    plan, cluster = Plan("bank", 1, 9, NODES, (Step(0, 9, "isolate-leader"),)), FakeTarget()
    with pytest.raises(BrokenPipeError):
        execute_plan(plan, cluster, Mock(side_effect=BrokenPipeError), Clock())
    assert cluster.mended == 1


def test_a_failed_repair_is_raised_after_all_faults_were_healed():
    class Beyond(FakeTarget):
        def repair(self):
            raise OSError("Toxiproxy is gone\nfor good")

    with pytest.raises(HealError, match=r"^the cluster could not be healed: Toxiproxy is gone$"):
        played((0, 100, "noted", {}), cluster=Beyond())
    assert [what for _, what, _ in Noted.notes] == ["strike", "heal"]
