"""Fault plans: repeatable, saved and loaded, and refused with one line."""

import json
import zlib
from collections import defaultdict
from dataclasses import asdict
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft_chaos.cluster.topology import NODES
from kvraft_chaos.nemesis.fault import LONGEST_MS, Cost
from kvraft_chaos.nemesis.plan import (
    FAULTS,
    PlanError,
    parse_plan,
    read_plan,
    write_plan,
)
from kvraft_chaos.nemesis.random_plans import LEADER_CUT_MS, QUIET_MS, SETTLE_MS, make_plan
from kvraft_chaos.run_options import DEFAULT_FAULTS

ALL = tuple(FAULTS)
FIVE = ("n1", "n2", "n3", "n4", "n5")


@pytest.mark.tier("slow")
@given(
    seed=st.integers(0, 1 << 40),
    faults=st.lists(st.sampled_from(ALL), min_size=1, unique=True),
    duration_ms=st.integers(5_000, 90_000),
    nodes=st.sampled_from([NODES, FIVE]),
    storm=st.booleans(),
)
def test_a_random_plan_is_valid_and_quiet_at_both_ends(
    tmp_path_factory, seed, faults, duration_ms, nodes, storm
):
    plan = make_plan("register", faults, duration_ms, seed, nodes=nodes, storm=storm)
    path = tmp_path_factory.mktemp("plan") / "plan.json"
    write_plan(plan, path)
    assert read_plan(path, nodes) == plan
    assert plan == make_plan("register", faults, duration_ms, seed, nodes=nodes, storm=storm)
    assert plan.steps
    for step in plan.steps:
        assert step.at_ms >= QUIET_MS
        assert step.at_ms + step.for_ms <= duration_ms - QUIET_MS
        may_be_long = not storm and FAULTS[step.fault].cuts_leader(step.arguments)
        assert step.for_ms <= (LEADER_CUT_MS if may_be_long else LONGEST_MS)
    assert list(plan.steps) == sorted(plan.steps, key=lambda step: step.at_ms)


def cost(step):
    return FAULTS[step.fault].cost(step.arguments)


@pytest.mark.tier("slow")
@given(
    seed=st.integers(0, 1 << 40),
    faults=st.lists(st.sampled_from(ALL), min_size=1, unique=True),
    duration_ms=st.integers(5_000, 90_000),
    nodes=st.sampled_from([NODES, FIVE]),
)
def test_a_majority_can_serve_at_any_time(seed, faults, duration_ms, nodes):
    plan = make_plan("register", faults, duration_ms, seed, nodes=nodes)
    costly = [step for step in plan.steps if cost(step) is not Cost.NOTHING]
    for step, following in pairwise(costly):
        assert step.at_ms + step.for_ms + SETTLE_MS <= following.at_ms
    for step in costly:
        if cost(step) is Cost.MAJORITY:
            assert FAULTS[step.fault].costs is Cost.MAJORITY, "only where that is what it does"
            end_ms = step.at_ms + step.for_ms
            others = [each for each in plan.steps if each is not step]
            assert not [o for o in others if o.at_ms < end_ms and step.at_ms < o.at_ms + o.for_ms]


@pytest.mark.parametrize("seed", range(40))
def test_every_named_fault_strikes_if_there_is_time(seed):
    named = ["isolate-leader", "one-way", "kill", "pause", "ring", "kill-all", "snapshot", "delay"]
    plan = make_plan("register", named, 22_000, seed, nodes=NODES)
    assert {step.fault for step in plan.steps} == set(named)


@pytest.mark.parametrize(
    ("faults", "duration_ms"),
    [(["one-way"], 14_000), (["one-way", "isolate-leader", "disconnect", "kill"], 90_000)],
)
def test_only_the_first_cut_of_the_leader_of_each_kind_is_long(faults, duration_ms):
    lengths = defaultdict(list)
    for seed in range(50):
        for step in make_plan("register", faults, duration_ms, seed, nodes=NODES).steps:
            if step.fault != "kill" and step.arguments.get("node", "leader") == "leader":
                lengths[seed, step.fault, step.arguments.get("direction")].append(step.for_ms)

    assert {each[0] for each in lengths.values()} == {10_000}
    assert all(ms <= LONGEST_MS for each in lengths.values() for ms in each[1:])


def test_one_way_cuts_the_leader_in_both_directions_if_there_is_time():
    for seed in range(30):
        steps = make_plan("register", ["one-way"], 25_000, seed, nodes=NODES).steps
        assert {(*it.arguments.values(),) for it in steps} == {("leader", "in"), ("leader", "out")}


def test_a_storm_is_the_plan_that_its_seed_has_given_since_version_0_2():
    """The checksums are of the steps that release 0.2.0 draws."""
    for faults, seed, checksum in (
        (("isolate-leader", "one-way", "kill"), 7, 453727045),
        (DEFAULT_FAULTS, 7, 234263526),
    ):
        plan = make_plan("register", faults, 20_000, seed, nodes=NODES, storm=True)
        steps = json.dumps([asdict(step) for step in plan.steps])
        assert zlib.crc32(steps.encode()) == checksum


def test_the_faults_of_a_storm_overlap_and_every_one_is_used():
    plan = make_plan("bank", ["kill", "delay", "ring", "pause"], 20_000, 3, nodes=NODES, storm=True)
    assert {step.fault for step in plan.steps} == {"kill", "delay", "ring", "pause"}
    most = max(
        sum(s.at_ms <= at < s.at_ms + s.for_ms for s in plan.steps) for at in range(0, 20_000, 100)
    )
    assert most >= 2


def test_seed_and_workload_determine_the_plan():
    first = make_plan("bank", ALL, 20_000, 3, nodes=NODES)
    assert first.steps != make_plan("bank", ALL, 20_000, 4, nodes=NODES).steps
    assert first.steps != make_plan("lock", ALL, 20_000, 3, nodes=NODES).steps
    assert make_plan("bank", [], 1_000, 3, nodes=NODES).steps == ()


@pytest.mark.parametrize(
    ("faults", "duration_ms", "message"),
    [
        (["meteor"], 20_000, '--faults: unknown fault "meteor"; use one of halves, '),
        (["kill"], 4_999, "a run with faults takes at least 5 s"),
    ],
)
def test_an_impossible_plan_is_refused(faults, duration_ms, message):
    with pytest.raises(PlanError, match=message):
        make_plan("bank", faults, duration_ms, 1, nodes=NODES)


def good():
    step = {"at_ms": 2_000, "for_ms": 1_000, "fault": "kill", "arguments": {"node": "n1"}}
    return {
        "workload": "bank",
        "seed": 1,
        "duration_ms": 9_000,
        "nodes": list(NODES),
        "steps": [step],
    }


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"colour": 1}, "p: unknown field 'colour'"),
        ({"workload": 7}, "p: workload: a string is needed, not 7"),
        ({"seed": "1"}, 'p: seed: an integer is needed, not "1"'),
        ({"seed": True}, "p: seed: an integer is needed, not true"),
        ({"duration_ms": 0}, "p: duration_ms: 1 to 86400000 is allowed, not 0"),
        ({"negative": 1}, "p: negative: a string is needed, not 1"),
        ({"http": "no"}, 'p: http: true or false is needed, not "no"'),
        ({"nodes": ["n1", "n2"]}, "p: nodes: 3 or 5 names are needed"),
        ({"nodes": ["n1", "n1", "n2"]}, "p: nodes: 3 or 5 names are needed"),
        ({"steps": {}}, "p: steps: a list is needed, not {}"),
        ({"steps": ["kill"]}, 'p: step 0: an object is needed, not "kill"'),
    ],
)
def test_an_invalid_plan_is_refused_in_one_line(change, message):
    with pytest.raises(PlanError) as refused:
        parse_plan({**good(), **change}, "p")
    assert str(refused.value).startswith(message)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"fault": "meteor"}, 'unknown fault "meteor"; use one of halves, '),
        ({"fault": ["kill"]}, 'unknown fault ["kill"]'),
        ({"when": 1}, "unknown field 'when'"),
        ({"at_ms": -1}, "at_ms: 0 to 9000 is allowed, not -1"),
        ({"for_ms": 1.5}, "for_ms: an integer is needed, not 1.5"),
        ({"for_ms": 7_500}, "ends at 9500 ms, after the run (9000 ms)"),
        ({"arguments": []}, "arguments: an object is needed, not []"),
        ({"arguments": {}}, "kill needs 'node'"),
        ({"arguments": {"node": "n1", "how": "gently"}}, "kill has no argument 'how'"),
        ({"arguments": {"node": "n4"}}, "node: a node (n1, n2, n3) or a role"),
        ({"arguments": {"node": ["n1"]}}, "node: a node (n1, n2, n3) or a role"),
    ],
)
def test_an_invalid_step_is_refused_by_its_number(change, message):
    given_plan = good()
    given_plan["steps"].append({**given_plan["steps"][0], **change})
    with pytest.raises(PlanError) as refused:
        parse_plan(given_plan, "p")
    assert str(refused.value).startswith(f"p: step 1: {message}")


@pytest.mark.parametrize(
    ("fault", "arguments", "message"),
    [
        ("halves", {"side": ["n1", "n2"]}, "fewer than half"),
        ("halves", {"side": [["n1"]]}, "fewer than half"),
        ("ring", {"order": ["n1", "n2"]}, "a list of all nodes"),
        ("one-way", {"node": "leader", "direction": "up"}, "one of in, out"),
        ("bandwidth", {"node": "all", "where": "peers", "kb_per_s": 0}, "an integer from 1"),
        ("kill", {"node": "all"}, "or a role"),
    ],
)
def test_unknown_arguments_are_refused(fault, arguments, message):
    step = {"at_ms": 0, "for_ms": 1, "fault": fault, "arguments": arguments}
    with pytest.raises(PlanError, match=message):
        parse_plan({**good(), "steps": [step]}, "p")


@pytest.mark.parametrize("missing", ["workload", "seed", "duration_ms", "nodes", "steps"])
def test_missing_arguments_are_named(missing):
    given_plan = good()
    del given_plan[missing]
    with pytest.raises(PlanError, match=f"p: {missing} is missing"):
        parse_plan(given_plan, "p")


def test_unreadable_plans_and_plans_for_another_cluster_are_refused(tmp_path):
    path = tmp_path / "plan.json"
    with pytest.raises(PlanError, match="cannot be read: No such file"):
        read_plan(path)
    path.write_text('{"workload": ')
    with pytest.raises(PlanError, match="not JSON"):
        read_plan(path)
    for empty in (b"", b" \n", b"\xff\xfe"):
        path.write_bytes(empty)
        with pytest.raises(PlanError, match="empty"):
            read_plan(path)
    for commented in ("# mine\n{}", '{"seed": 1, // mine\n}', "{} /* mine */"):
        path.write_text(commented)
        with pytest.raises(PlanError, match=r"comment.*line 1"):
            read_plan(path)
    path.write_text("[" * 100_000)
    with pytest.raises(PlanError, match="not JSON"):
        read_plan(path)
    path.write_text(json.dumps({**good(), "nodes": list(FIVE)}))
    with pytest.raises(PlanError, match=r"is for 5 nodes \(n1, .*, but the cluster has 3 \(n1"):
        read_plan(path, NODES)
    assert read_plan(path).nodes == FIVE
