"""The finding whether a healed cluster recovered in time."""

import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.verdict.judge import recovered, recovery
from kvraft_chaos.verdict.time_limits import DEFAULT_LIMITS

MS = 1_000_000
HEALED_MS, FINALS_MS = 10_000, 18_000


def marks(leader_ms=300, operations_ms=400, silent=(), percent=None):
    value = {"leader_ms": leader_ms, "operations_ms": operations_ms, "processor_percent": percent}
    return [
        Mark(0, "phase", "faults"),
        Mark(HEALED_MS * MS, "phase", "healed"),
        Mark((HEALED_MS + 500) * MS, "recovered", "", nodes=silent, value=value),
        Mark(FINALS_MS * MS, "phase", "finals"),
    ]


def operation(asked_ms, told_ms, completion="ok", error=None):
    return [
        Event(0, asked_ms * MS, 1, "invoke", "put", "k"),
        Event(1, told_ms * MS, 1, completion, "put", "k", error=error),
    ]


def judged(events, given):
    return recovered(recovery(events, given), given)


def test_in_time_is_valid():
    found = judged(operation(HEALED_MS, HEALED_MS + 100), marks())

    assert found.verdict is Verdict.VALID
    assert found.sentence == (
        "a leader 300 ms after the last heal (2000 allowed); "
        "all new operations succeed 400 ms after the last heal (5000 allowed)"
    )


@pytest.mark.parametrize(
    "late",
    [
        {"leader_ms": DEFAULT_LIMITS.leader_ms + 1},
        {"leader_ms": None},
        {"operations_ms": DEFAULT_LIMITS.operations_ms + 1},
        {"operations_ms": None},
    ],
)
def test_too_late_is_invalid(late):
    assert judged([], marks(**late)).verdict is Verdict.INVALID


@pytest.mark.parametrize(
    "late",
    [{"leader_ms": None}, {"operations_ms": DEFAULT_LIMITS.operations_ms + 1}, {"silent": ("n2",)}],
)
def test_a_late_recovery_on_a_busy_machine_is_unknown(late):
    found = judged([], marks(**late, percent=5))

    assert found.verdict is Verdict.UNKNOWN
    assert " 5 % " in found.sentence
    assert judged([], marks(**late, percent=60)).verdict is Verdict.INVALID
    assert judged([], marks(percent=5)).verdict is Verdict.VALID


def test_a_node_that_did_not_come_back_is_named():
    found = judged([], marks(silent=("n2",)))

    assert found.verdict is Verdict.INVALID
    assert found.sentence.startswith("no response from n2")


@pytest.mark.parametrize(
    ("completion", "error"),
    [
        ("info", "OutcomeUnknown: deadline"),
        ("fail", "NoQuorum: nobody leads"),
        ("fail", "Unreachable: no endpoint"),
        ("info", "DeadlineExceeded: time is up"),
    ],
)
def test_operations_that_failed_after_the_heal_count(completion, error):
    late = operation(HEALED_MS + 3_500, HEALED_MS + 5_600, completion, error)
    early = operation(HEALED_MS + 100, HEALED_MS + 900, completion, error)

    assert judged(late, marks()).verdict is Verdict.INVALID
    assert judged(early, marks()).verdict is Verdict.VALID
    assert recovery(early, marks())["operations_ms"] == 900


def test_operations_before_the_heal_or_during_the_finals_do_not_count():
    before = operation(HEALED_MS - 100, HEALED_MS + 6_000, "info", "OutcomeUnknown: broken")
    at_the_end = operation(FINALS_MS + 100, FINALS_MS + 200, "fail", "NoQuorum: x")

    assert recovery(before, marks())["operations_ms"] == 400
    assert recovery(at_the_end, marks())["operations_ms"] == 400


def test_a_refusal_by_the_state_machine_counts_as_served():
    refused = operation(HEALED_MS, HEALED_MS + 6_000, "fail", "LockTimeout: not had within 1 s")

    assert recovery(refused, marks())["operations_ms"] == 400


def test_a_run_without_the_measurement_is_unknown():
    found = judged([], [Mark(0, "phase", "faults")])

    assert found.verdict is Verdict.UNKNOWN


@pytest.mark.parametrize(("waited", "verdict"), [(5, "invalid"), (60, "unknown")])
def test_a_busy_machine_does_not_excuse_dead_nodes(waited, verdict):
    never = {"leader_ms": None, "operations_ms": None}
    value = {**never, "processor_percent": 25, "waited_percent": waited}

    assert recovered(never, [Mark(0, "recovered", "", value=value)]).verdict.value == verdict


@pytest.mark.parametrize(
    ("kind", "ms", "verdict"),
    [
        ("timing", 1_000, "valid"),
        ("timing", 0, "unknown"),
        ("stall", 1_500, "unknown"),
        ("stall", 500, "invalid"),
    ],
)
def test_an_election_timeout_or_a_stall_can_explain_a_late_recovery(kind, ms, verdict):
    late = {"leader_ms": 3_000, "operations_ms": 6_000}
    given = [Mark(2 * 10**9, kind, "", value=ms), Mark(0, "recovered", "", value=late)]

    assert recovered(late, given).verdict.value == verdict
