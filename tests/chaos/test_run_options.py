"""Options of a run: defaults, plans, and errors."""

from itertools import pairwise
from pathlib import Path

import pytest

from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.plan import FAULTS, Plan, Step, unsupported, write_plan
from kvraft_chaos.run_options import DEFAULT_FAULTS, Request, catalogue
from kvraft_chaos.workloads.catalogue import WORKLOADS

FIVE = ("n1", "n2", "n3", "n4", "n5")
STEP = Step(2_000, 1_000, "kill", {"node": "n1"})


def refused(**given):
    with pytest.raises(RunError) as caught:
        Request(**given).build_plan()
    assert "\n" not in str(caught.value)
    return str(caught.value)


def test_the_same_options_give_the_same_plan():
    asked = Request(workload="bank", faults=["kill", "delay"], seconds=30, seed=7)
    plan = asked.build_plan()

    assert plan == asked.build_plan()
    assert (plan.workload, plan.seed, plan.duration_ms, plan.negative) == ("bank", 7, 30_000, None)
    assert {step.fault for step in plan.steps} == {"kill", "delay"}
    assert plan.nodes == ("n1", "n2", "n3")


def test_by_default_there_is_a_mix_of_faults_and_a_random_seed():
    first, second = (Request(workload="register").build_plan() for _ in range(2))

    assert first.duration_ms == 20_000
    assert {step.fault for step in first.steps} <= set(DEFAULT_FAULTS) - set(
        unsupported(DEFAULT_FAULTS)
    )
    assert len({step.fault for step in first.steps}) == 4
    assert set(DEFAULT_FAULTS) <= set(FAULTS)
    assert first.seed != second.seed


def test_a_storm_has_all_faults_of_the_mix_at_once():
    plan = Request(workload="register", storm=True).build_plan()
    mix = set(DEFAULT_FAULTS) - set(unsupported(DEFAULT_FAULTS))

    assert {step.fault for step in plan.steps} == mix
    assert any(
        step.at_ms + step.for_ms > following.at_ms for step, following in pairwise(plan.steps)
    )


def test_no_fault_at_all_can_be_asked_for():
    assert Request(workload="register", faults=[], seconds=1).build_plan().steps == ()


def test_five_nodes_can_be_asked_for():
    assert Request(workload="register", nodes=5).build_plan().nodes == FIVE


def test_a_negative_control_brings_its_plan():
    negative = NEGATIVES["local-reads"]
    plan = Request(negative="local-reads", seed=3).build_plan()

    assert (plan.workload, plan.negative, plan.seed) == (negative.workload, "local-reads", 3)
    assert plan.steps == negative.steps
    assert plan.duration_ms == negative.duration_ms


def test_a_saved_plan_runs_again(tmp_path):
    path = tmp_path / "plan.json"
    plan = Plan("bank", 3, 9_000, ("n1", "n2", "n3"), (STEP,), http=True)
    write_plan(plan, path)

    assert Request(plan=path).build_plan() == plan


@pytest.mark.parametrize("given", [{"workload": "bank"}, {"negative": "no-identity"}])
def test_clients_use_http_if_asked(given):
    assert not Request(**given).build_plan().http
    assert Request(**given, http=True).build_plan().http
    there = {**given, "names": ("a", "b", "c")}
    assert "--http cannot be combined with" in refused(**there, http=True)


def test_a_plan_for_five_nodes_needs_five_nodes(tmp_path):
    path = tmp_path / "plan.json"
    write_plan(Plan("bank", 3, 9_000, FIVE, (STEP,)), path)

    assert "for 5 nodes (n1, n2, n3, n4, n5), but the cluster has 3" in refused(plan=path)
    assert Request(plan=path, nodes=5).build_plan().nodes == FIVE


@pytest.mark.parametrize(
    ("given", "what"),
    [
        ({"workload": "poker"}, "unknown workload 'poker': one of register"),
        ({"workload": "bank", "faults": ["flood"]}, '--faults: unknown fault "flood"; use one of'),
        ({"workload": "bank", "seconds": 0.0}, "--duration: a positive number of seconds, got 0"),
        ({"workload": "bank", "seconds": -1.0}, "--duration: a positive number of seconds, got -1"),
        ({"workload": "bank", "seconds": float("nan")}, "--duration: a positive number of seconds"),
        ({"workload": "bank", "seconds": 1e18}, "--duration: at most 86400, got 1e+18"),
        ({"workload": "bank", "seconds": 1.0}, "a run with faults takes at least 5 s"),
        ({"workload": "bank", "nodes": 4}, "--nodes: 3 or 5, got 4"),
        ({"negative": "good-luck"}, "unknown negative control 'good-luck': one of local-reads"),
        ({"negative": "local-reads", "faults": ["kill"]}, "--negative has its own plan"),
        ({"negative": "local-reads", "storm": True}, "--negative has its own plan"),
        ({"negative": "local-reads", "workload": "bank"}, "local-reads is for --workload register"),
        ({"plan": Path("none.json")}, "none.json: cannot be read"),
        ({"plan": Path("none.json"), "seed": 1}, "--plan excludes options"),
        ({"plan": Path("none.json"), "storm": True}, "--plan excludes options"),
        ({"plan": Path("none.json"), "http": True}, "--plan excludes options"),
        ({"plan": Path("none.json"), "negative": "local-reads"}, "--plan excludes options"),
    ],
)
def test_a_mistake_is_named(given, what):
    assert what in refused(**given)


def test_a_run_needs_no_option():
    plan = Request().build_plan()

    assert plan.workload == "register"
    assert plan.steps


def test_partition_isolates_the_leader_and_lasts_long_enough():
    for seed in range(30):
        whole = Request(faults=["partition"], seed=seed).build_plan().steps
        short = Request(faults=["partition"], seed=seed, seconds=8).build_plan().steps

        assert sorted((step.fault, step.for_ms) for step in whole) == [
            ("halves", 3_500),
            ("isolate-follower", 3_500),
            ("isolate-leader", 10_000),
        ]
        assert [step.fault for step in short] == ["isolate-leader"]
        assert min(step.for_ms for step in (*whole, *short)) >= 3_500


def test_a_storm_of_partitions_keeps_its_duration():
    assert Request(faults=["partition"], storm=True).build_plan().duration_ms == 20_000


def test_partition_is_refused_if_links_cannot_be_cut():
    assert "--on" in refused(faults=["partition"], possible={"kill": FAULTS["kill"]})


@pytest.mark.tier("slow")
def test_the_list_has_a_sentence_for_everything():
    listed = catalogue()

    assert {each["name"] for each in listed["workloads"]} == set(WORKLOADS)
    assert {each["name"] for each in listed["faults"]} == {*FAULTS, "partition"}
    assert {each["name"] for each in listed["negatives"]} == set(NEGATIVES)
    assert all(each["sentence"] for entries in listed.values() for each in entries)
