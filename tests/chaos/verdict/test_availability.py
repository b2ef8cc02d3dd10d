"""Whether clients were served: silence counts only while a majority was up and connected."""

from dataclasses import replace

import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.nemesis.plan import Plan, Step
from kvraft_chaos.verdict.availability import (
    SILENT_MS,
    longest_outage_ms,
    longest_silence,
    served,
    worst_silence,
)
from tests.support.chaos.run_samples import NODES

MS = 1_000_000
END_MS = 20_000


def run(*steps, answers, more=()):
    """A plan of (at, for, fault, arguments, nodes), and its events and marks."""
    plan = Plan("mix", 1, END_MS, NODES, tuple(Step(*step[:4]) for step in steps))
    marks = [Mark(0, "back", node) for node in NODES]
    marks += [Mark(0, "phase", "faults"), Mark(END_MS * MS, "phase", "healed"), *more]
    for stroke, (at, length, fault, _, nodes) in enumerate(steps):
        marks.append(Mark(at * MS, "strike", fault, stroke, nodes=nodes))
        marks.append(Mark((at + length) * MS, "heal", fault, stroke, nodes=nodes))
    times = sorted({*answers, 0, END_MS})
    events = [Event(index, at * MS, 1, "ok", "get") for index, at in enumerate(times)]
    return plan, events, sorted(marks, key=lambda mark: mark.time_ns)


def kill(at, length, node):
    return at, length, "kill", {"node": node}, (node,)


ALWAYS = range(0, END_MS, 100)


def except_for(begin, end):
    return [at for at in ALWAYS if not begin < at < end]


def judged(plan, events, marks):
    return served(longest_silence(plan, events, marks), marks)


def silent_ms(*given):
    silence = longest_silence(*given)
    return None if silence is None else silence.ms


def test_a_store_that_is_silent_during_a_harmless_fault_is_invalid():
    given = run(kill(5_000, 6_000, "n2"), answers=except_for(6_000, 11_200))
    (finding,) = judged(*given)

    assert (finding.verdict, finding.concerns) == (Verdict.INVALID, "availability")
    assert finding.missed == (6_000 * MS, 11_200 * MS, SILENT_MS)
    assert [given[1][index].time_ns // MS for index in finding.contradiction] == [6_000, 11_200]


def test_the_outage_includes_the_time_without_a_quorum():
    two = kill(4_000, 8_000, "n1"), kill(4_000, 8_000, "n2")
    _, events, marks = run(*two, answers=except_for(4_000, 12_500))

    assert longest_outage_ms(events, marks) == 8_500
    assert longest_outage_ms(events, []) is None


def test_an_outage_that_does_not_end_lasts_until_the_final_reads():
    _, events, marks = run(answers=ALWAYS, more=[Mark((END_MS + 700) * MS, "phase", "finals")])

    assert longest_outage_ms(events, marks) == 700


def test_a_failover_is_valid():
    (finding,) = judged(*run(kill(5_000, 6_000, "n2"), answers=except_for(5_000, 7_000)))

    assert finding.verdict is Verdict.VALID
    assert "at most 2000 ms" in finding.sentence


def test_silence_without_a_majority_is_no_fault():
    two = kill(3_000, 9_000, "n1"), kill(4_000, 9_000, "n2")

    assert silent_ms(*run(*two, answers=except_for(4_000, 12_500))) == 500
    assert silent_ms(*run(*two[:1], answers=except_for(4_000, 12_500))) == 8_500


def test_a_fault_that_could_not_be_healed_goes_on():
    faults = kill(1_000, 2_000, "n1"), kill(5_000, 6_000, "n2")
    plan, events, marks = run(*faults, answers=except_for(5_000, 11_000))
    failed = [
        replace(it, value="failed") if (it.type, it.stroke) == ("heal", 0) else it for it in marks
    ]

    assert (silent_ms(plan, events, marks), silent_ms(plan, events, failed)) == (6_000, 100)


def test_two_faults_on_one_node_leave_a_majority():
    faults = kill(3_000, 9_000, "n1"), (4_000, 9_000, "isolate-leader", {}, ("n1",))

    assert silent_ms(*run(*faults, answers=except_for(4_000, 12_500))) == 8_500


def test_each_majority_has_its_own_time_to_begin():
    turns = [kill(at, 1_900, NODES[at // 2_000 % 3]) for at in range(2_000, 18_000, 2_000)]

    assert silent_ms(*run(*turns, answers=except_for(2_000, 18_500))) < SILENT_MS


def test_a_node_counts_again_when_it_answers():
    faults = kill(1_000, 3_000, "n1"), kill(5_000, 3_000, "n2")
    silent = except_for(5_000, 8_000)
    slow = Mark(1_100 * MS, "lost", "n1"), Mark(7_000 * MS, "back", "n1")

    assert silent_ms(*run(*faults, answers=silent)) == 3_000
    assert silent_ms(*run(*faults, answers=silent, more=slow)) == 1_000


def test_nodes_that_do_not_answer_without_a_reason_are_no_excuse():
    mute = [Mark(6_000 * MS, "lost", node) for node in ("n1", "n3")]
    given = run(kill(5_000, 6_000, "n2"), answers=except_for(6_000, 12_000), more=mute)

    assert silent_ms(*given) == 6_000


def test_faults_that_cost_nothing_do_not_count():
    everywhere = 1_000, 15_000, "half-open", {"node": "all", "where": "clients"}, NODES
    one = 1_000, 15_000, "half-open", {"node": "n1", "where": "clients"}, ("n1",)
    other = 1_000, 15_000, "half-open", {"node": "n2", "where": "clients"}, ("n2",)
    silent = except_for(2_000, 12_000)

    assert silent_ms(*run(everywhere, answers=silent)) == 100
    assert silent_ms(*run(one, other, answers=silent)) == 10_000


@pytest.mark.parametrize(
    ("silent_ms", "busy_ms", "verdict"),
    [
        (5_000, 1_000, "unknown"),
        (5_000, 500, "invalid"),
        (12_000, 6_100, "unknown"),
        (12_000, 5_900, "invalid"),
    ],
)
def test_on_a_starved_machine_silence_says_nothing(silent_ms, busy_ms, verdict):
    busy = [Mark(9_000 * MS, "busy", "", value=busy_ms)]
    (finding,) = judged(*run(answers=except_for(5_000, 5_000 + silent_ms), more=busy))

    assert finding.verdict.value == verdict


def test_only_what_the_store_answered_shows_that_it_serves():
    plan, events, marks = run(answers=[])
    local = [
        Event(0, 5_000 * MS, 1, "ok", "pause", value={}),
        Event(0, 6_000 * MS, 1, "ok", "hold", value={"held": True}),
        Event(0, 7_000 * MS, 1, "ok", "watch", value={"from": 2, "events": [], "through": 2}),
        Event(0, 8_000 * MS, 1, "ok", "release", value={"held": True, "released": None}),
        Event(0, 9_000 * MS, 1, "fail", "get", error="Unavailable"),
        Event(0, 9_500 * MS, 1, "invoke", "list", value={"revision": 2}),
        Event(0, 9_600 * MS, 1, "ok", "list", value={"entries": []}),
    ]

    assert silent_ms(plan, [events[0], *local, events[-1]], marks) == END_MS


def test_a_listing_of_the_present_shows_that_it_serves():
    plan, events, marks = run(answers=[])
    listed = [
        Event(0, 1_000 * MS, 1, "invoke", "list", value={"revision": 2}),
        Event(0, 2_000 * MS, 1, "ok", "list", value={"entries": []}),
        Event(0, 3_000 * MS, 1, "invoke", "list"),
        Event(0, 4_000 * MS, 1, "ok", "list", value={"entries": []}),
    ]

    assert silent_ms(plan, [events[0], *listed, events[-1]], marks) == END_MS - 4_000


def test_runs_from_before_this_was_measured_keep_their_verdict():
    plan, events, marks = run(answers=[])

    assert judged(plan, events, [mark for mark in marks if mark.type != "back"]) == []


def test_a_run_without_any_majority_says_so():
    faults = kill(0, END_MS, "n1"), kill(0, END_MS, "n2")
    (finding,) = judged(*run(*faults, answers=[]))

    assert (finding.verdict, finding.sentence) == (
        Verdict.VALID,
        "there was no quorum during the faults",
    )


# -- Runs that record the election timeout


CUT = 2_000, 10_000, "isolate-leader", {}, ("n1",)
OUTAGE = except_for(2_000, 12_000)
BUSY = Mark(9_000 * MS, "busy", "", value=8_000)


def verdict(
    *steps,
    answers=OUTAGE,
    commits=OUTAGE,
    refusal_ms=None,
    refusals=ALWAYS,
    more=(),
    timeout_ms=500,
):
    """Judge a run whose probes commit at some times, and are refused with some delay."""
    timing = Mark(0, "timing", "election", value=timeout_ms)
    plan, events, marks = run(*steps, answers=answers, more=[timing, *more])
    calls = [(at, 0, "ok", "n2") for at in commits]
    if refusal_ms:
        calls += [(at, refusal_ms, "fail", node) for at in refusals for node in NODES]
    for process, (at, took, outcome, node) in enumerate(calls, 2):
        invoke = Event(0, at * MS, process, "invoke", "cas", "~probe/key-0")
        events += invoke, replace(invoke, time_ns=(at + took) * MS, type=outcome, node=node)
    events.sort(key=lambda event: event.time_ns)
    history = [replace(event, index=index) for index, event in enumerate(events)]
    (finding,) = served(worst_silence(plan, history, marks), marks)
    return finding.verdict.value


def test_a_busy_machine_does_not_excuse_a_majority_that_refuses_promptly():
    assert verdict(CUT, more=[BUSY], refusal_ms=25) == "invalid"
    assert verdict(CUT, more=[BUSY], refusal_ms=400) == "unknown"
    assert verdict(CUT, refusal_ms=400) == "invalid"


@pytest.mark.parametrize(("ended_ms", "expected"), [(11_000, "unknown"), (19_000, "invalid")])
def test_a_stalled_disk_explains_only_an_outage_at_the_same_time(ended_ms, expected):
    stall = Mark(ended_ms * MS, "stall", "machine", value=7_000)

    assert verdict(CUT, more=[stall], refusal_ms=25) == expected


def test_an_excused_outage_does_not_hide_a_shorter_one():
    twice = [at for at in OUTAGE if not 13_000 < at < 19_000]
    prompt = {"refusal_ms": 25, "refusals": range(13_000, 19_000, 100)}

    assert verdict(CUT, answers=twice, commits=twice, more=[BUSY], **prompt) == "invalid"


@pytest.mark.parametrize(
    ("kind", "name"), [("busy", "machine"), ("busy", "clients"), ("stall", "machine")]
)
@pytest.mark.parametrize("seconds", [range(1, 21), range(3, 13)])
def test_starvation_of_the_run_or_of_the_outage_excuses_a_slow_majority(kind, name, seconds):
    def lost(ms):
        return [Mark(at * 1_000 * MS, kind, name, value=ms) for at in seconds]

    starved = lost(400)

    assert verdict(CUT, more=starved, refusal_ms=400) == "unknown"
    assert verdict(CUT, more=starved, refusal_ms=25) == "invalid"
    assert verdict(CUT, more=starved, answers=ALWAYS, commits=ALWAYS) == "valid"
    assert verdict(CUT, more=lost(250), refusal_ms=400) == "invalid"


@pytest.mark.parametrize(
    ("others_ms", "outage_ms", "expected"),
    [(700, 0, "invalid"), (700, 150, "unknown"), (150, 150, "invalid")],
)
def test_a_starved_run_excuses_only_an_outage_under_load(others_ms, outage_ms, expected):
    busy = [
        Mark(at * 1_000 * MS, "busy", "machine", value=outage_ms if 2 < at <= 12 else others_ms)
        for at in range(1, 21)
    ]

    assert verdict(CUT, more=busy, refusal_ms=400) == expected


@pytest.mark.parametrize(("timeout_ms", "expected"), [(500, "unknown"), (None, "invalid")])
def test_stored_runs_get_the_rule_of_the_lost_share_if_they_had_probes(timeout_ms, expected):
    """The machine's load can explain an outage in a stored run only if that run has probes."""
    busy = [Mark(at * 1_000 * MS, "busy", "machine", value=400) for at in range(1, 21)]

    assert verdict(CUT, more=busy, timeout_ms=timeout_ms) == expected


def test_the_waits_of_nodes_and_clients_overlap():
    both = [replace(BUSY, name=name, value=2_000) for name in ("machine", "clients")]

    assert verdict(CUT, more=both) == "invalid"


def test_starved_clients_do_not_convict_a_majority_that_serves_the_probes():
    serving = {"commits": ALWAYS, "refusal_ms": 25}

    assert verdict(CUT, more=[replace(BUSY, name="clients")], **serving) == "unknown"
    assert verdict(CUT, **serving) == "invalid"


def test_reads_do_not_hide_that_nothing_commits():
    slow = 2_000, 10_000, "bandwidth", {"node": "leader", "where": "peers"}, ("n1",)

    assert verdict(CUT, answers=ALWAYS) == "invalid"
    assert verdict(CUT, answers=ALWAYS, commits=ALWAYS) == "valid"
    assert verdict(slow, answers=ALWAYS) == "valid"


@pytest.mark.parametrize(
    ("timeout_ms", "expected"), [(1_900, "invalid"), (2_000, "valid"), (0, "unknown")]
)
def test_the_limit_follows_the_election_timeout(timeout_ms, expected):
    assert verdict(CUT, timeout_ms=timeout_ms) == expected


def test_an_outage_that_faults_of_the_clients_explain_is_not_counted():
    links = [(2_000, 10_000, "half-open", {"node": it, "where": "clients"}, (it,)) for it in NODES]
    pauses = [(2_000, 10_000, "pause-client", {"client": it}, ()) for it in range(6, 12)]

    for faults in (links, pauses, [CUT, *links[1:]]):
        assert verdict(*faults, commits=ALWAYS) == "valid"
        assert verdict(*faults[1:], commits=ALWAYS) == "invalid"
