"""The checks of every run, whatever its workload."""

import pytest

from kvraft_chaos.checkers.probes import STATE_HASH
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.verdict import judge

NODES = ("n1", "n2", "n3")
QUIET = ["2026-11-21 08:00:00,000 n1 INFO serving clients on 127.0.0.1:1, peers on 127.0.0.1:2"]
LED = ["2026-11-21 08:00:01,000 n1 INFO leads term 1: elected by n1, n2"]
ENDED = ["2026-11-21 08:00:02,000 n3 CRITICAL stopping: log: no space left"]
SURPRISED = ["Traceback (most recent call last):", '  File "x.py", line 1, in <module>']


def logs(**given):
    return {name: given.get(name, QUIET) for name in NODES}


def leader(node, term):
    return Mark(0, "leader", node, value=term)


def strike(name, *nodes):
    return Mark(0, "strike", name, nodes=nodes)


def hashes(**digests):
    return [
        Event(index, 0, 9, "ok", STATE_HASH, value={"digest": digest}, node=node)
        for index, (node, digest) in enumerate(digests.items())
    ]


def test_leaders_are_taken_from_logs_and_status():
    assert judge.leaders(logs(n1=LED), [leader("n1", 1)]).verdict is Verdict.VALID
    assert judge.leaders(logs(n1=LED), [leader("n2", 1)]).verdict is Verdict.INVALID
    assert judge.leaders(logs(n1=LED, n2=LED), []).verdict is Verdict.INVALID
    assert judge.leaders(logs(), []).verdict is Verdict.UNKNOWN


def test_a_node_that_ended_by_itself_is_a_crash():
    found = judge.crashes(logs(n3=ENDED), [strike("kill", "n3")])

    assert found.verdict is Verdict.INVALID
    assert "n3, line 1 of its log" in found.sentence
    assert judge.crashes(logs(), []).verdict is Verdict.VALID


def test_a_node_with_a_full_disk_must_stop():
    assert judge.crashes(logs(n3=ENDED), [strike("full-disk", "n3")]).verdict is Verdict.VALID
    assert judge.crashes(logs(n3=ENDED), [strike("full-disk", "n2")]).verdict is Verdict.INVALID


def test_a_traceback_in_a_log_is_a_crash():
    found = judge.crashes(logs(n3=SURPRISED), [strike("full-disk", "n3")])

    assert found.verdict is Verdict.INVALID


def test_states_are_equal_different_or_unknown():
    assert judge.states(hashes(n1="a", n2="a", n3="a"), NODES).verdict is Verdict.VALID
    different = judge.states(hashes(n1="a", n2="b", n3="a"), NODES)
    assert different.verdict is Verdict.INVALID
    assert different.sentence == "the nodes hold different states: n1+n3 a, n2 b"
    assert list(different.contradiction) == [0, 1, 2]
    missing = judge.states(hashes(n1="a", n3="a"), NODES)
    assert (missing.verdict, missing.sentence) == (Verdict.UNKNOWN, "no state hash of n2")
    assert judge.states(hashes(n1="a", n2="b"), NODES).verdict is Verdict.INVALID


@pytest.mark.parametrize(
    ("phases", "verdict"),
    [
        (("setup", "faults", "healed", "finals", "end"), Verdict.VALID),
        (("setup", "faults", "healed", "finals"), Verdict.UNKNOWN),
        (("setup",), Verdict.UNKNOWN),
        ((), Verdict.UNKNOWN),
    ],
)
def test_an_incomplete_run_is_unknown(phases, verdict):
    found = judge.complete([Mark(0, "phase", each) for each in phases])

    assert found.verdict is verdict
    if verdict is Verdict.UNKNOWN:
        assert found.sentence.endswith(phases[-1] if phases else "starting")


@pytest.mark.parametrize(
    ("result", "verdict"),
    [
        ("injected", Verdict.VALID),
        ("skipped", Verdict.UNKNOWN),
        ("failed", Verdict.UNKNOWN),
        (None, Verdict.UNKNOWN),
    ],
)
def test_a_run_without_any_effective_fault_is_unknown(result, verdict):
    """It was stopped before the first one, or none is possible on this machine."""
    faults = [] if result is None else [Mark(1, "strike", "kill", 0, value=result)]

    assert judge.complete([*faults, Mark(2, "phase", "end")], planned=3).verdict is verdict


@pytest.mark.parametrize(
    ("operations", "unknown", "verdict"),
    [
        (100, 10, Verdict.VALID),
        (100, 11, Verdict.UNKNOWN),
        (0, 0, Verdict.UNKNOWN),
    ],
)
def test_too_many_unknown_operations_make_the_run_unknown(operations, unknown, verdict):
    assert judge.share(operations, unknown).verdict is verdict
