"""A run reports the faults that failed, were skipped or had no effect."""

import json
from dataclasses import replace

import pytest

from kvraft_chaos.cluster.observer import NodeError, NodeStatus
from kvraft_chaos.history.run_directory import Mark, Marks, certain_cuts, load_marks
from kvraft_chaos.nemesis.plan import Step
from kvraft_chaos.nemesis.random_plans import make_plan
from kvraft_chaos.report.evidence import read
from kvraft_chaos.run.command_effects import CommandEffects, subject_of
from kvraft_chaos.verdict.judge import judge, summary
from kvraft_client._policy.failures import Effect, Failure
from tests.support.chaos.run_samples import NODES, PLAN, write_run


@pytest.mark.parametrize(
    ("results", "stale", "verdict", "counts"),
    [
        (["failed", "failed"], False, "unknown", "2 failed"),
        (["failed", "failed"], True, "invalid", "2 failed"),
        (["failed", "skipped"], False, "unknown", "1 failed, 1 skipped"),
        (["failed"], False, "valid", "1 took effect, 1 failed"),
        (["skipped", "skipped"], False, "valid", "2 skipped"),
    ],
)
def test_each_fault_is_counted_and_must_not_only_fail(tmp_path, results, stale, verdict, counts):
    steps = (*PLAN.steps * 2, Step(0, 1, "snapshot", {"node": "n1"}))
    run = write_run(tmp_path / "run", replace(PLAN, steps=steps, omitted=("ring",)), stale=stale)
    marks = load_marks(run.faults)
    end_ns = marks[-1].time_ns
    marks += [Mark(end_ns, "strike", "kill", n, f"{it}: x", (), it) for n, it in enumerate(results)]
    with Marks(run.faults) as file:
        for mark in marks:
            file.write(mark)
    text = "\n".join(line.plain for line in summary(judge(run), run, verbose=False))

    assert text.startswith(verdict)
    assert f"kill: {counts}; ring: did not fit into the run; snapshot: 1 took effect\n" in text
    assert f"kill {results[0]}: x" in text
    stored = json.loads(run.verdict.read_text())["injections"]["kill"]
    assert (stored["failed"], stored["took_effect"]) == (results.count("failed"), 2 - len(results))
    assert {it.name for it in read(run).fault_periods()} >= {f"kill ({results[0]})", "snapshot"}


def test_a_plan_names_the_faults_that_did_not_fit():
    plan = make_plan("register", ["partition"], 8_000, 1, nodes=NODES)
    assert plan.omitted == ("halves", "isolate-follower")


def test_a_cut_without_effect_is_withdrawn_back_to_its_start():
    cuts = [Mark(0, "links", "cut", value=list(links)) for links in ("a", "", "a", "ab", "", "a")]
    marks = [*cuts[:4], Mark(0, "uncut", "halves", value=["a"]), *cuts[4:]]
    assert ["".join(it.value) for it in certain_cuts(marks)] == ["a", "", "", "b", "", "a"]


def hearing(age_ms=None, *, leads=False):
    ages_ms = {} if age_ms is None else {"n2": age_ms}
    return NodeStatus("n1", leads, 1, None, contact_ages_ms=ages_ms)


CLOSED, SILENT = (
    NodeError(Failure(code, "no", "n1", True), Effect.READ)
    for code in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
)


@pytest.mark.parametrize(
    ("action", "answers", "has_effect"),
    [
        ("kill", [hearing(), hearing(), hearing()], False),
        ("kill", [hearing(), hearing(), SILENT], False),  # only a busy machine
        ("kill", [hearing(), SILENT, SILENT], True),
        ("kill", [hearing(), CLOSED, hearing()], True),  # a supervisor restarts it
        ("pause", [hearing(), SILENT, hearing()], False),
        ("pause", [hearing(), SILENT, SILENT], True),
        ("pause", [SILENT, CLOSED, hearing()], True),  # another fault has restarted it
        ("pause", [hearing(), hearing(), CLOSED], False),
        ("cut", [hearing(0), hearing(900), hearing(900)], False),
        ("cut", [hearing(0), hearing(900), hearing(1_900)], True),
        ("cut", [hearing(0), hearing(), hearing()], True),
        ("cut", [hearing(0), SILENT, hearing(0)], True),  # it reads old messages after a pause
        ("cut", [hearing(), hearing(0), hearing(1_000)], True),  # it has just started
        ("cut", [hearing(0), hearing(900), hearing(0, leads=True)], True),
    ],
)
def test_only_a_response_of_the_node_refutes_a_command(action, answers, has_effect):
    """The command ends at 0 s, and the polls are a second apart."""
    now_s, peer = [0], "n2" if action == "cut" else ""
    effects = CommandEffects(lambda: now_s[0])
    with effects.following(action, "n1", peer):
        pass
    for now_s[0], answer in enumerate(answers):
        effects.on_poll("n1", now_s[0], answer)
    with effects.following("pause" if action == "kill" else "kill", "n1"):
        pass  # an overlapping fault must not erase the evidence

    assert (effects.missing(action, subject_of("n1", peer)) is None) == has_effect
