"""The split-brain check and the checks of the probes, on constructed runs."""

from dataclasses import replace
from itertools import count
from unittest.mock import MagicMock

import pytest

from kvraft_chaos.checkers import user_histories
from kvraft_chaos.checkers.probes import check_probes
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.cluster.topology import around
from kvraft_chaos.history.events import Event, HistoryError, encode_event, load
from kvraft_chaos.history.run_directory import Mark, Marks, load_marks
from kvraft_chaos.nemesis.plan import Step, execute_plan
from kvraft_chaos.verdict.judge import judge, summary
from kvraft_chaos.verdict.split_brain import minorities, partitions, split_brain
from tests.support.chaos.run_samples import NODES, PLAN, write_run

S = 1_000_000_000
FIVE = (*NODES, "n4", "n5")
CALLS = {
    "get": (None, {"value": None}),
    "cas": ({"value": "a", "expect": {"absent": True}}, {"succeeded": True, "mod_revision": 9}),
    "grant": ({"ttl_ms": 1_000}, {"lease_id": 1}),
    "acquire": ({"wait_ms": 0, "ttl_ms": 1_000}, {"token": 1}),
}
PROCESSES = count(100)


def probe(node, f, begun=12, ended=13, *, error=None, outcome="fail"):
    argument, result = CALLS[f]
    invoke = Event(0, begun * S, next(PROCESSES), "invoke", f, "~probe/k", argument)
    end = replace(invoke, time_ns=ended * S, type="ok", value=result, node=node)
    return [invoke, replace(end, type=outcome, value=None, error=error) if error else end]


def indexed(events):
    return [replace(each, index=index) for index, each in enumerate(events)]


def checked(events, *marks, until=20):
    """Return the finding for a run in which n1 is cut off from second 10."""
    marks = [
        Mark(0, "voters", "", nodes=NODES),
        Mark(10 * S, "links", "cut", value=around("n1")),
        *marks,
        Mark(until * S, "links", "cut", value=[]),
    ]
    (finding,) = split_brain(PLAN, indexed(sorted(events, key=lambda it: it.time_ns)), marks)
    return finding


REFUSED = probe("n1", "get", error="NO_QUORUM: no majority")


def test_a_refusing_minority_is_valid_and_both_sides_are_counted():
    finding = checked(REFUSED + probe("n2", "cas") + probe("n3", "get") + probe("n2", "cas", 1, 2))

    assert finding.verdict is Verdict.VALID
    assert "received 1 read," in finding.sentence
    assert finding.sentence.endswith("committed 1 write")


@pytest.mark.parametrize("f", CALLS)
def test_an_acknowledging_minority_is_invalid(f):
    finding = checked(REFUSED + probe("n1", f, 14, 15))

    assert (finding.verdict, finding.contradiction) == (Verdict.INVALID, [2, 3])


@pytest.mark.parametrize("period", [(9, 11), (19, 21), (9, 21)])
def test_calls_that_overlap_an_end_of_the_partition_do_not_count(period):
    assert checked(REFUSED + probe("n1", "cas", *period)).verdict is Verdict.VALID


@pytest.mark.parametrize("error", ["NO_RESPONSE: timeout", "PERMISSION_DENIED: no right"])
def test_a_minority_that_no_call_reached_is_unknown(error):
    assert checked(probe("n1", "get", error=error) + probe("n2", "cas")).verdict is Verdict.UNKNOWN


def test_a_brief_minority_needs_no_call():
    assert checked([], until=12).verdict is Verdict.VALID


@pytest.mark.parametrize(("back", "verdict"), [(19, Verdict.VALID), (15, Verdict.UNKNOWN)])
def test_a_killed_minority_needs_no_call_until_it_is_back(back, verdict):
    killed = Mark(11 * S, "strike", "kill", 0, nodes=("n1",)), Mark(11 * S, "lost", "n1")
    started = Mark(13 * S, "heal", "kill", 0), Mark(back * S, "back", "n1")

    assert checked([], *killed, *started).verdict is verdict


def test_a_node_that_is_silent_without_a_fault_is_not_excused():
    assert checked([], Mark(10 * S, "lost", "n1")).verdict is Verdict.UNKNOWN


def test_learners_do_not_count_towards_a_majority():
    cut = {*around("n1", FIVE), *around("n2", FIVE)} - {"n1-to-n2", "n2-to-n1"}

    assert minorities(FIVE, FIVE, cut) == {("n1", "n2")}
    assert minorities(FIVE, NODES, cut) == {("n3", "n4", "n5")}


def executed(*faults):
    """Inject overlapping faults; return the partitions, and the times of the proxies' changes."""
    clock, changes, marks = count(), [], []
    cluster = MagicMock(names=NODES, **{"leader.return_value": "n1"})
    cluster.proxies.toxics.return_value.__contains__.return_value = True
    for change in (cluster.proxies.add_toxic, cluster.proxies.remove_toxic):
        change.side_effect = lambda *_arguments, **_options: changes.append(next(clock))
    plan = replace(PLAN, steps=tuple(Step(0, 1, *fault) for fault in faults))
    execute_plan(
        plan, cluster, marks.append, MagicMock(wait=lambda _s: False), now_ns=clock.__next__
    )
    return list(partitions(NODES, NODES, marks, next(clock))), changes


@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        ([("isolate-leader",), ("halves", {"side": ["n1"]})], ["n1"]),
        ([("isolate-leader",), ("isolate-follower",)], ["n1", "n2", "n3"]),
        ([("disconnect", {"node": "n3"})], ["n3"]),
        ([("bridge", {"order": NODES})], []),
        ([("ring", {"order": NODES})], []),
        ([("one-way", {"node": "n2", "direction": "in"})], []),
        ([("one-way", {"node": "n2", "direction": it}) for it in ("in", "out")], ["n2"]),
    ],
)
def test_partitions_follow_from_the_cut_links(faults, expected):
    found, _ = executed(*faults)

    assert sorted("+".join(each.minority) for each in found) == expected


def test_slow_cuts_do_not_shorten_partitions():
    elapsed, marks = [], []
    cluster = MagicMock(names=NODES, **{"leader.return_value": "n1"})
    cluster.proxies.add_toxic.side_effect = lambda *_arguments, **_options: elapsed.append(1)
    plan = replace(PLAN, steps=tuple(Step(at, 4_000, "isolate-leader") for at in (0, 5_000)))

    execute_plan(
        plan, cluster, marks.append, MagicMock(wait=elapsed.append), now_ns=lambda: sum(elapsed) * S
    )

    assert [it.ended_ns - it.begun_ns for it in partitions(NODES, NODES, marks, 0)] == [4 * S] * 2


def test_a_partition_lasts_from_the_last_cut_to_the_first_heal():
    (partition,), changes = executed(("isolate-leader",))

    half = len(changes) // 2
    assert changes[half - 1] < partition.begun_ns < partition.ended_ns < changes[half]


@pytest.mark.parametrize(
    ("first", "second", "checker"),
    [
        ("cas", "get", "linearizability"),
        ("grant", "grant", "lease IDs"),
        ("acquire", "acquire", "tokens"),
    ],
)
def test_probes_are_checked_for_safety(first, second, checker):
    (finding,) = check_probes(indexed(probe("n2", first, 1, 2) + probe("n1", second)))

    assert (finding.checker, finding.verdict) == (checker, Verdict.INVALID)


def run_with(path, events):
    directory = write_run(path / "run")
    events = indexed(load(directory.history) + events)
    directory.history.write_text("".join(f"{encode_event(each)}\n" for each in events))
    return directory


def with_marks(directory, *marks):
    with Marks(directory.faults) as file:
        for mark in marks:
            file.write(mark)
    return directory


def test_probes_do_not_count_as_unknown_outcomes(tmp_path):
    judgement = judge(run_with(tmp_path, probe("n1", "cas", error="NO_RESPONSE", outcome="info")))

    assert (judgement.verdict, judgement.operations, judgement.unknown) == (Verdict.VALID, 2, 0)


def test_probes_do_not_hide_an_outage(tmp_path):
    directory = run_with(tmp_path, probe("n1", "get", -6, -5))
    phases = (
        Mark(-10 * S, "phase", "faults"),
        Mark(0, "phase", "healed"),
        Mark(0, "phase", "finals"),
    )

    judgement = judge(with_marks(directory, Mark(-10 * S, "back", "n1"), *phases))

    assert (judgement.silent_ms, judgement.outage_ms) == (10_000, 10_000)


def test_a_run_without_probes_keeps_its_verdict(tmp_path):
    plan = replace(PLAN, steps=(Step(0, 9_000, "isolate-leader"),))
    judgement = judge(write_run(tmp_path / "run", plan))

    assert judgement.verdict is Verdict.VALID
    assert not {"split-brain", "probes"} & {each.checker for each in judgement.findings}


def test_a_violation_lists_the_conflicting_calls_with_their_nodes(tmp_path):
    directory = run_with(tmp_path, probe("n2", "cas", 0, 1) + probe("n1", "get"))

    lines = [each.plain.strip() for each in summary(judge(directory), directory, verbose=False)]

    assert lines[3].startswith('0.000-1.000 s  n2  cas ~probe/k value="a"')
    assert lines[4] == "12.000-13.000 s  n1  get ~probe/k -> value=null  (event 13)"
    assert "linearizability" not in lines[5]


def test_a_malformed_record_of_links_is_refused(tmp_path):
    directory = with_marks(write_run(tmp_path / "run"), Mark(0, "links", "cut", value=7))

    with pytest.raises(HistoryError, match=r"faults\.jsonl:1"):
        load_marks(directory.faults)


def test_probes_do_not_make_a_history_fit_the_wrong_model():
    workload = [replace(each, key="k") for each in probe("n1", "get", 1, 2)]
    events = indexed(workload + probe("n1", "acquire"))

    assert {each.verdict for each in user_histories.judge(events, "register")} == {Verdict.VALID}
    with pytest.raises(HistoryError):
        user_histories.judge(events, "lock")


def judged_with(path, events, *marks):
    """Judge the sample run with more events and marks; return the judgement and its summary."""
    directory = run_with(path, events)
    recorded = [replace(each, time_ns=0) for each in load_marks(directory.faults)]
    judgement = judge(with_marks(directory, *recorded, *marks))
    return judgement, [each.plain for each in summary(judgement, directory, verbose=False)]


def test_the_summary_says_what_happened(tmp_path):
    judgement, lines = judged_with(
        tmp_path,
        REFUSED + probe("n1", "cas", error="NO_RESPONSE", outcome="info"),
        Mark(0, "voters", "", nodes=NODES),
        Mark(0, "note", "probes", detail="skipped Lock.Acquire"),
        Mark(0, "leader", "n2", value=1),
        Mark(S, "leader", "n3", value=2),
        Mark(9 * S, "stopped", "early"),
    )

    assert lines[0] == (
        "valid    register, seed 7, stopped after 9 of 20 s and 1 of 1 faults: "
        "7 operations, 1 unknown, 1 leader change"
    )
    assert lines[1].startswith("  valid    no split brain: ")
    assert "  note    probes: skipped Lock.Acquire" in lines
    assert judgement.as_json()["findings"][0]["checker"] == "split-brain"


@pytest.mark.parametrize(
    ("ended", "stalled_ms", "verdict"),
    [(61, 0, "invalid"), (61, 58_000, "unknown"), (2, 0, "unknown")],
)
def test_a_final_read_that_hangs_is_a_finding(tmp_path, ended, stalled_ms, verdict):
    read = [replace(it, key="k") for it in probe("n1", "get", 1, ended, error="DeadlineExceeded")]
    marks = Mark(ended * S, "stall", "", value=stalled_ms), Mark(ended * S, "unread", "finals")

    judgement, _ = judged_with(tmp_path, read, *marks)

    verdicts = {each.checker: each.verdict.value for each in judgement.findings}
    assert (verdicts["recovery"], verdicts["linearizability"]) == (verdict, "valid")
