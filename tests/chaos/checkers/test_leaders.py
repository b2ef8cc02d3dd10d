"""One leader per term, checked from status polls and from logs."""

from contextlib import nullcontext
from types import SimpleNamespace

from kvraft_chaos.checkers.leaders import LeaderFact, check_leaders, facts_in_log
from kvraft_chaos.checkers.verdict import Verdict, worst
from kvraft_chaos.cluster.observer import NodeStatus, observing
from tests.harness.waiting import until


def test_one_leader_a_term_is_valid():
    facts = [LeaderFact("n1", 1, "poll"), LeaderFact("n1", 1, "log"), LeaderFact("n2", 3, "poll")]
    report = check_leaders(facts)
    assert report.verdict is Verdict.VALID
    assert report.sentence == "leaders by term 1: n1, 3: n2"


def test_one_node_may_lead_in_two_terms():
    facts = [LeaderFact("n1", 1, "poll"), LeaderFact("n1", 2, "poll")]
    assert check_leaders(facts).verdict is Verdict.VALID


def test_two_leaders_in_one_term_are_invalid_and_named():
    facts = [LeaderFact("n1", 4, "n1.log:7"), LeaderFact("n2", 4, "poll"), LeaderFact("n3", 5, "x")]
    report = check_leaders(facts)
    assert report.verdict is Verdict.INVALID
    assert report.sentence.endswith("; n1 in 4: n1.log:7; n2 in 4: poll")


def test_a_history_without_leaders_is_unknown():
    report = check_leaders([])
    assert report.verdict is Verdict.UNKNOWN
    assert report.sentence == "no leader was observed"


def test_an_invalid_verdict_outweighs_the_others():
    assert worst([]) is Verdict.VALID
    assert worst([Verdict.VALID, Verdict.UNKNOWN]) is Verdict.UNKNOWN
    assert worst([Verdict.UNKNOWN, Verdict.INVALID, Verdict.VALID]) is Verdict.INVALID


def test_the_log_of_a_node_shows_the_terms_it_led():
    lines = [
        "2026-11-21 08:00:00,000 n2 INFO follows n1 in term 6\n",
        "2026-11-21 08:00:01,000 n2 INFO leads term 7: n1 was not heard for 0.9 s\n",
        "2026-11-21 08:00:02,000 n2 INFO has no leader in term 8: n3 leads term 8\n",
    ]
    (fact,) = facts_in_log("n2", lines)
    assert (fact.node, fact.term) == ("n2", 7)
    assert fact.source.startswith("line 2 of its log: 2026-11-21 08:00:01")


def test_the_observer_reports_each_term_of_a_leader_once():
    terms, facts = iter([1, 1, 2]), []
    node = SimpleNamespace(status=lambda _s: NodeStatus("n1", True, next(terms, 2), "n1"))
    with observing(("n1",), lambda _name: nullcontext(node), facts.append, lambda *_: None):
        until(lambda: len(facts) >= 2)
    assert [fact.term for fact in facts] == [1, 2]
