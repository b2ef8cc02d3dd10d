"""A starved machine excuses missed time limits, and nothing else."""

import os
from dataclasses import replace
from itertools import count

import pytest

from kvraft_chaos.cluster import cpu_wait
from kvraft_chaos.history.events import Event, encode_event, load
from kvraft_chaos.history.run_directory import Mark, Marks, load_marks
from kvraft_chaos.verdict.judge import CONCERNS, judge, summary
from tests.harness.waiting import until
from tests.support.chaos.history_builder import HistoryBuilder
from tests.support.chaos.run_samples import NODES, PLAN, write_run

MS = 1_000_000
STARVED = [Mark(at * MS, "busy", "clients", value=400) for at in range(1_000, 60_000, 1_000)]
LATE = {"leader_ms": 9_000, "operations_ms": 9_000}
NEVER = {"leader_ms": None, "operations_ms": None}


def judged(path, *more, events=(), recovery=None, silent=(), **options):
    """Judge a run that is healed after 20 s, and begins its final reads after 40 s."""
    directory = write_run(path, **options)
    times = {"healed": 20_000, "recovered": 35_000, "finals": 40_000, "end": 60_000}
    marks = [Mark(0, "timing", "election", value=500), *more]
    for mark in load_marks(directory.faults):
        moved = replace(mark, time_ns=times.get(mark.name or mark.type, 0) * MS)
        if mark.type == "recovered":
            moved = replace(moved, value=recovery or mark.value, nodes=silent)
        marks.append(moved)
    with Marks(directory.faults) as file:
        for mark in sorted(marks, key=lambda it: it.time_ns):
            file.write(mark)
    history = [replace(it, time_ns=0, process=it.process + 1_000) for it in load(directory.history)]
    history += sorted(events, key=lambda it: it.time_ns)
    lines = (encode_event(replace(it, index=index)) + "\n" for index, it in enumerate(history))
    directory.history.write_text("".join(lines))
    judgement = judge(directory)
    lines = [each.plain.strip() for each in summary(judgement, directory, verbose=False)]
    assert next((it for it, line in CONCERNS.items() if line in lines), None) == judgement.concerns
    return judgement


def of(checker, judgement):
    (finding,) = (it for it in judgement.as_json()["findings"] if it["checker"] == checker)
    return finding["verdict"], finding["concerns"]


def refusals(took_ms):
    """Yield probes of all nodes that are refused after the heal."""
    processes = count()
    for at in range(20_000, 35_000, 500):
        for node in NODES:
            invoke = Event(0, at * MS, next(processes), "invoke", "get", "~probe/key-0")
            yield invoke
            yield replace(invoke, time_ns=(at + took_ms) * MS, type="fail", node=node)


def test_a_starved_run_that_meets_its_limits_is_valid(tmp_path):
    judgement = judged(tmp_path / "run", *STARVED)

    assert (judgement.verdict.value, judgement.concerns) == ("valid", None)


@pytest.mark.parametrize("late", [{"recovery": LATE}, {"recovery": NEVER}, {"silent": ("n2",)}])
def test_a_late_recovery_is_unknown_unless_a_majority_refuses_promptly(tmp_path, late):
    idle = judged(tmp_path / "idle", **late)
    slow = judged(tmp_path / "slow", *STARVED, events=refusals(400), **late)
    prompt = judged(tmp_path / "prompt", *STARVED, events=refusals(20), **late)

    assert of("recovery", slow) == ("unknown", None)
    assert of("recovery", idle) == of("recovery", prompt) == ("invalid", "availability")
    assert (idle.concerns, slow.concerns, prompt.concerns) == ("availability", None, "availability")
    for judgement in (slow, prompt):
        assert any(" 39 % " in finding.sentence for finding in judgement.findings)


@pytest.mark.parametrize("late", [{}, {"silent": ("n2",)}])
@pytest.mark.parametrize(
    ("meanwhile_ms", "expected"), [(0, "invalid"), (90, "invalid"), (110, "unknown")]
)
def test_load_at_other_times_excuses_no_dead_node(tmp_path, late, meanwhile_ms, expected):
    """The load ends just after the heal, or drops to `meanwhile_ms` of each second."""
    before = [replace(it, value=1_000) for it in STARVED[:20]]
    meanwhile = [replace(it, value=meanwhile_ms) for it in STARVED[20:]]
    dead = {**NEVER, "processor_percent": 25, "waited_percent": 0}

    judgement = judged(tmp_path / "run", *before, *meanwhile, recovery=dead, **late)

    assert of("recovery", judgement)[0] == expected


@pytest.mark.parametrize(("heal_ms", "expected"), [(0, "unknown"), (19_000, "invalid")])
def test_a_slow_restart_is_weighed_from_the_last_heal(tmp_path, heal_ms, expected):
    """The run waits for silent nodes before it begins the phase `healed`."""
    heal = Mark(heal_ms * MS, "heal", "kill", 0)
    busy = [replace(it, value=700) for it in STARVED[:19]]

    judgement = judged(tmp_path / "run", heal, *busy, silent=("n2",))

    assert of("recovery", judgement)[0] == expected


def test_a_final_read_that_hangs_is_unknown_on_a_starved_machine(tmp_path):
    hung = Mark(59_000 * MS, "unread", "finals")
    read = [Event(0, 41_000 * MS, 1, "invoke", "get", "k")]

    assert of("recovery", judged(tmp_path / "a", hung, events=read)) == ("invalid", "availability")
    assert of("recovery", judged(tmp_path / "b", hung, *STARVED, events=read)) == ("unknown", None)


@pytest.mark.parametrize("machine", [(), STARVED])
def test_a_violation_of_safety_is_never_excused(tmp_path, machine):
    judgement = judged(tmp_path / "run", *machine, stale=True, recovery=LATE)

    assert of("linearizability", judgement) == ("invalid", "safety")
    assert judgement.as_json()["concerns"] == "safety"


@pytest.mark.parametrize(
    ("machine", "has_early_expiry", "expected"),
    [
        ((), False, ("invalid", "availability")),
        (STARVED, False, ("unknown", None)),
        (STARVED, True, ("invalid", "safety")),
    ],
)
def test_a_late_expiry_is_excused_and_hides_no_early_one(
    tmp_path, machine, has_early_expiry, expected
):
    history = HistoryBuilder()
    history.at(41_000).ok({"lease_id": 7}, "grant", ttl_ms=1_000)
    history.ok({"mod_revision": 3}, "put_leased", "lease/healed/0", value="a", lease_id=7)
    history.at(50_000).ok({"value": "a", "mod_revision": 3}, "get", "lease/healed/0")
    history.ok({"lease_id": 8}, "grant", ttl_ms=1_000)
    history.ok({"alive": not has_early_expiry}, "keep_alive", lease_id=8)

    plan = replace(PLAN, workload="lease")
    judgement = judged(tmp_path / "run", *machine, events=history.events, plan=plan)

    assert of("lease times", judgement) == expected


def test_the_waits_of_the_nodes_and_of_the_slowest_own_thread_are_recorded(tmp_path, monkeypatch):
    polls = {(1, 2): count(), (os.getpid(),): count()}

    def thread_times(pids):
        waited_ns = next(polls[pids]) * MS
        return {"first": (1, 2 * waited_ns), "second": (1, 6 * waited_ns)}

    monkeypatch.setattr(cpu_wait, "_thread_times", thread_times)
    monkeypatch.setattr(cpu_wait, "POLL_MS", 10)
    monkeypatch.setattr(cpu_wait, "NOTED_MS", 1)
    seen = []
    with (
        Marks(tmp_path / "faults.jsonl", seen.append) as marks,
        cpu_wait.waits_recorded(marks, lambda: [1, 2]),
    ):
        until(lambda: len(seen) >= 2)

    assert {mark.name: mark.value for mark in seen[:2]} == {cpu_wait.NODES: 4, cpu_wait.CLIENTS: 6}
