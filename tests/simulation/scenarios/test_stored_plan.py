"""Plans of runs on real processes, played in the simulator by the same classes of faults."""

import json
from random import Random

import pytest

from kvraft_chaos.cluster.topology import NODES
from kvraft_chaos.nemesis.plan import FAULTS, Plan, Step, write_plan
from kvraft_sim.__main__ import main
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.scenarios.stored_plan import PlannedCampaign

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

EVERY_MS, FOR_MS = 500, 400
PEERS = {"node": "leader", "where": "peers"}
NOT_SIMULATED = {
    "bandwidth": "simulated links of clients have no bandwidth",
    "clock-jump": "the clock of n1 cannot be controlled",
    "half-open": "simulated links between nodes are never half-open",
    "slicing": "simulated links of clients have no slicer",
}


def planned(*steps, workload="register", duration_ms=None):
    end_ms = max((step.at_ms + step.for_ms for step in steps), default=1_000)
    return Plan(workload, 1, duration_ms or end_ms + 500, NODES, tuple(steps))


def order(marks):
    return [(mark.type, mark.name, mark.stroke) for mark in marks if mark.stroke is not None]


def arguments(fault):
    """Draw arguments of a fault that the simulator can play."""
    drawn = FAULTS[fault].draw(Random(1), NODES)
    where = {"half-open": "clients"}.get(fault, "peers")
    return {**drawn, **{key: where for key in drawn if key == "where"}}


@pytest.mark.tier("release")
def test_every_kind_strikes_and_heals_in_the_order_of_the_plan():
    kinds = [name for name in FAULTS if name != "clock-jump"]
    steps = [
        Step(500 + number * EVERY_MS, FOR_MS, name, arguments(name))
        for number, name in enumerate(kinds)
    ]
    campaign = PlannedCampaign(planned(*steps), 1)
    run = campaign.run()

    assert (run.violations, run.skipped) == ([], ())
    assert order(campaign.marks.made) == [
        (what, name, number) for number, name in enumerate(kinds) for what in ("strike", "heal")
    ]
    assert not any(mark.is_failed_heal for mark in campaign.marks.made)


def test_a_rejoin_is_skipped_while_another_node_has_no_data():
    steps = (Step(100, 900, "rejoin", {"node": "n2"}), Step(300, 100, "rejoin", {"node": "n3"}))

    run = PlannedCampaign(planned(*steps), 1).run()

    assert (run.violations, run.skipped) == ([], ("rejoin: n2 is still rejoining",))


def test_a_fault_that_failed_is_named(monkeypatch):
    monkeypatch.setattr(FAULTS["ring"], "inject", lambda *_: 1 / 0)
    run = PlannedCampaign(planned(Step(100, 100, "ring")), 1).run()

    assert run.skipped == ("ring: failed: division by zero",)


def test_kinds_that_are_not_simulated_are_named(tmp_path, capsys):
    clients = {"node": "n1", "where": "clients"}
    steps = (
        Step(100, 100, "bandwidth", {**clients, "kb_per_s": 5}),
        Step(200, 100, "clock-jump", {"node": "n1", "by_s": 60}),
        Step(300, 100, "half-open", {"node": "n1", "where": "peers"}),
        Step(400, 100, "slicing", {**clients, "bytes": 64, "pause_us": 100}),
        Step(500, 100, "kill", {"node": "n1"}),
    )
    write_plan(planned(*steps), tmp_path / "plan.json")

    assert main(["--plan", str(tmp_path / "plan.json"), "--seeds", "1-2", "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert report["not_simulated"] == [f"{name}: {why}" for name, why in NOT_SIMULATED.items()]
    assert (report["seeds"], report["crashes"]) == (2, 0)


AWAY = planned(Step(300, 7_500, "kill", {"node": "follower"}), workload="mix")


@pytest.mark.tier("release")
def test_a_store_that_is_silent_during_a_harmless_fault_is_found():
    honest = PlannedCampaign(AWAY, 1).run()
    with MUTANTS["every_node_needed"].apply():
        silent = PlannedCampaign(AWAY, 1).run()

    assert honest.violations == []
    assert [violation.kind for violation in silent.violations] == ["served"]


@pytest.mark.parametrize(("text", "says"), [("{", "not JSON"), ('{"workload": 1}', "is missing")])
def test_a_file_that_is_no_plan_is_named(tmp_path, capsys, text, says):
    (tmp_path / "plan.json").write_text(text)

    assert main(["--plan", str(tmp_path / "plan.json")]) == 2
    assert says in capsys.readouterr().err


@pytest.mark.parametrize(
    "other", [["--workload", "set"], ["--liveness"], ["--mutants"], ["--replay", "x"]]
)
def test_a_plan_says_all_else(other, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--plan", "plan.json", *other])
    assert "--plan cannot be combined with" in capsys.readouterr().err
