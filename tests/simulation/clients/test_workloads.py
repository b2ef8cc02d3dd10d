"""Chaos workloads in the simulator: valid runs, detected mutants, repeatable histories."""

import json

import pytest

from kvraft.api.native.locks import LockService
from kvraft_chaos.checkers.linearizability import KeyReport
from kvraft_chaos.checkers.user_histories import ARGUMENTS, unread_fields
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_chaos.workloads.locks import Lock
from kvraft_sim import failure_file
from kvraft_sim.__main__ import main
from kvraft_sim.clients import named_workloads
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.runs import run_seed
from tests.harness.tiers import sampled

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

SEED = 4
PLAN = [
    PlannedFault(0.8, "kill", ("A",), 0.6),
    PlannedFault(1.5, "client_crash", ("c1", "A"), 0.5),
    PlannedFault(2.4, "cut_one_way", ("B", "C"), 1.0),
    PlannedFault(3.6, "power_loss", ("C",), 0.5),
    PlannedFault(4.4, "isolate", ("B",), 1.2),
    PlannedFault(5.2, "client_loss", ("c2", "A"), 1.0, 0.4),
    PlannedFault(6.2, "kill_all", ("A",), 0.5),
]
"""Several crashes and elections, and a client that dies, whatever faults seeds draw."""
DETECTED_WITHIN = 5
"""Seeds. Each search starts at a seed that detects its mutant, unless the traces have changed."""
OPERATIONS_MIN = 100
"""Of a run: fewer say little."""


@pytest.fixture
def seen(monkeypatch):
    """Every set of clients that the test plays."""
    kept = []

    class Kept(named_workloads.WorkloadClients):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            kept.append(self)

    monkeypatch.setattr("kvraft_sim.scenarios.campaign.WorkloadClients", Kept)
    return kept


@pytest.mark.parametrize("workload", sampled(WORKLOADS, "register", "lease"))
def test_each_workload_is_valid_under_faults(workload, seen):
    run = run_seed(SEED, workload=workload, plan=PLAN)
    (clients,) = seen
    assert (run.violations, run.undecided_keys) == ([], 0)
    assert clients.findings
    told = [(each.checker, each.verdict.value, each.sentence) for each in clients.findings]
    assert [each for each in told if each[1] != "valid"] == []
    assert (run.crashes, run.client_crashes) == (5, 1)
    assert run.elections >= 3
    assert run.operations > OPERATIONS_MIN


@pytest.mark.tier("release")
def test_a_checker_without_a_verdict_is_counted(monkeypatch):
    def gives_up(key, history, **_limits):
        return KeyReport(key, Verdict.UNKNOWN, len(history), 0)

    monkeypatch.setattr("kvraft_chaos.checkers.linearizability.check_key", gives_up)
    run = run_seed(SEED, plan=[], workload="register")
    assert run.violations == []
    assert run.undecided_keys > 0


WRITTEN = {
    "register": [PlannedFault(4.246, "client_loss", ("c2", "C"), 5.77, 0.2235)],
    # Each node in turn hears nobody, so that a leader steps down with replicated proposals.
    "bank": [
        PlannedFault(0.5 + 2.5 * turn, "cut_one_way", (source, deaf), 1.8)
        for turn, deaf in enumerate("ABC")
        for source in "ABC"
        if source != deaf
    ],
}
"""Faults by workload, where few seeds draw what is needed."""


@pytest.mark.parametrize(
    ("workload", "mutant", "finding", "first"),
    [
        ("register", "linearizable_reads_served_locally", "linearizability", 6),
        pytest.param(
            "bank",
            "unknown_outcome_reported_as_not_applied",
            "replay",
            3,
            marks=pytest.mark.tier("release"),
        ),
        ("set", "unknown_outcome_reported_as_not_applied", "effects", 4),
        ("fenced-counter", "fence_not_checked", "counters", 1),
        ("lease", "expiry_without_its_keys", "lease-keys", 1),
        ("watch", "watch_repeats_after_resume", "watches", 1),
    ],
)
def test_the_checker_of_a_workload_detects_a_mutant(played, workload, mutant, finding, first):
    assert mutant in MUTANTS
    found = []
    for seed in range(first, first + DETECTED_WITHIN):
        run = played(seed, workload=workload, mutant=mutant, plan=WRITTEN.get(workload))
        found += [each.kind for each in run.violations]
        if finding in found:
            return
    pytest.fail(f"{mutant} was only found by {found}")


@pytest.mark.tier("release")
def test_the_lock_workload_detects_a_grant_whose_ttl_does_not_restart(monkeypatch, seen):
    async def leaves_it_to_confirm(*_arguments):
        return False

    assert run_seed(SEED, workload="lock", plan=[]).violations == []
    grants = [it.value for it in seen[0].recorder.events if (it.f, it.type) == ("acquire", "ok")]
    assert any(each.get("renewed_after_ms") for each in grants), "a repeated request was granted"

    monkeypatch.setattr(LockService, "_renew", leaves_it_to_confirm)
    runs = (run_seed(seed, workload="lock", plan=[]) for seed in range(1, 1 + DETECTED_WITHIN))
    assert any(run.violations for run in runs)


@pytest.mark.tier("release")
def test_a_seed_gives_the_same_history(seen):
    runs = [run_seed(SEED, workload="lock", plan=PLAN) for _ in range(2)]
    one, other = (clients.recorder.events for clients in seen)
    assert runs[0].trace == runs[1].trace
    assert one == other


@pytest.mark.tier("release")
def test_the_open_call_of_a_dead_client_is_unknown_and_its_script_continues(seen):
    dies = [PlannedFault(at, "client_crash", ("c1", "A"), 0.5) for at in (2.7, 4.7, 6.7)]
    run = run_seed(3, workload="lock", plan=dies)
    (clients,) = seen
    events = clients.recorder.events
    died = [event for event in events if event.error == "the call was cancelled before it returned"]
    assert run.client_crashes == 3
    assert {event.type for event in died} == {"info"}, "it died in the middle of a call"
    over = {event.process: event.index for event in died}
    assert all(event.index <= over.get(event.process, len(events)) for event in events)
    processes = {event.process for event in events if event.type == "invoke"}
    assert len(processes) == Lock.clients + len(dies) + 1, "all, those that came back, the finals"
    assert run.violations == []


@pytest.mark.tier("release")
def test_a_failure_remembers_its_workload(played, monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(failure_file, "run_seed", played)
    run = played(1, workload="fenced-counter", mutant="fence_not_checked", plan=[])
    failure = failure_file.describe(run, "fence_not_checked", runs_max=0)
    path = failure_file.save(failure, tmp_path)
    assert path.name == "fenced-counter-fence_not_checked-1.json"
    assert failure_file.load(path) == failure
    assert main(["--replay", str(path), "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["exact"] is True


def test_the_command_line_runs_a_workload(played, monkeypatch, capsys):
    monkeypatch.setattr("kvraft_sim.runs.run_seed", played)
    asked = ["--workload", "fenced-counter", "--mutant", "fence_not_checked", "--seeds", "1"]
    assert main([*asked, "--json"]) == 1
    report = json.loads(capsys.readouterr().out)
    assert (report["workload"], report["seeds"], report["first_seed"]) == ("fenced-counter", 1, 1)
    assert {"counters", "fences"} <= set(report["kinds"])
    assert report["client_operations"] > OPERATIONS_MIN


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--workload", "nothing"], "choose from"),
        (["--workload", "set", "--mutants"], "--workload cannot be combined with"),
        (["--workload", "set", "--replay", "x.json"], "--workload cannot be combined with"),
    ],
)
def test_an_unknown_workload_is_named(arguments, words, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(arguments)
    assert words in capsys.readouterr().err


@pytest.mark.parametrize("workload", ["register", "bank", "lock"])
def test_verify_knows_every_field_that_a_workload_records(workload, seen):
    run_seed(SEED, workload=workload, plan=[])

    assert unread_fields(seen[0].recorder.events, ARGUMENTS) == []
