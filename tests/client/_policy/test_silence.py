"""The evidence on which the client leaves a node."""

from dataclasses import replace

import pytest

from kvraft_client._policy.silence import Doubt, Pace, Report, Verdict

SAME_LEADER = Report("b", 3, "a", has_quorum=True)
NEW_LEADER = Report("b", 4, "b", has_quorum=True)


def asked(due_s=0.15):
    """Node `a` has last reported term 3, and was asked for its status at time 0."""
    doubt = Doubt("a", 3, due_s, 0.0)
    doubt.asked(0.0)
    return doubt


@pytest.mark.parametrize(
    ("report", "verdict"),
    [
        (NEW_LEADER, Verdict.SILENT),
        (replace(NEW_LEADER, term=3, missing=["a"]), Verdict.SILENT),
        (replace(NEW_LEADER, term=3, missing=["c"]), None),
        (replace(NEW_LEADER, has_quorum=False), None),
        (replace(NEW_LEADER, leader=None), None),
        (replace(NEW_LEADER, leader="a"), None),
        (SAME_LEADER, None),
    ],
)
def test_a_silent_node_is_left_only_if_a_working_cluster_has_lost_it(report, verdict):
    assert asked().testified(report, 0.9, 1.0) is verdict


def test_neither_distance_nor_a_stall_of_the_client_counts_as_silence():
    distant, stalled = asked(due_s=1.15), asked()
    stalled.overslept(1.0)
    for doubt in (distant, stalled):
        assert doubt.witness(1.0, ["b:1"]) is None
        assert doubt.testified(NEW_LEADER, 0.9, 1.0) is None
        assert doubt.witness(1.2, ["b:1"]) == "b:1"


def test_no_further_witness_is_asked_about_a_node_that_a_peer_still_reaches():
    for age_s, witness in [(0.05, None), (0.4, "b:1")]:
        doubt = asked()
        doubt.testified(replace(SAME_LEADER, contact_ages_s={"a": age_s}), 0.3, 0.31)
        assert doubt.witness(0.4, ["b:1"]) == witness


def test_witnesses_are_asked_again_about_a_busy_node_because_it_may_freeze():
    doubt = asked()
    doubt.testified(replace(SAME_LEADER, contact_ages_s={"a": 0.05}), 0.3, 0.31)
    assert doubt.witness(1.2, ["b:1"]) is None
    assert doubt.witness(1.3, ["b:1"]) == "b:1"
    assert doubt.testified(NEW_LEADER, 1.3, 1.31) is Verdict.SILENT


def test_a_busy_node_behind_a_load_balancer_causes_one_new_connection_a_second():
    doubt, dials = asked(), 0
    for now in (tenths / 10 for tenths in range(10, 40)):
        if doubt.starts_dial(now, 0.5):
            dials += 1
            doubt.dialed("b", now)
            doubt.testified(replace(SAME_LEADER, contact_ages_s={"a": 0.05}), now, now)
    assert dials == 3


def test_the_link_is_tested_although_a_peer_still_reaches_the_node():
    doubt = asked()
    doubt.testified(replace(SAME_LEADER, contact_ages_s={"a": 0.05}), 2.1, 2.11)
    assert doubt.starts_dial(2.2, 2.0)


@pytest.mark.parametrize("earlier", [[], [0.01]], ids=["slow connect", "hiccup"])
def test_one_slow_status_pauses_the_checks_only_briefly(earlier):
    pace = Pace()
    for seconds in [*earlier, 0.8]:
        pace.measured(-seconds, 0.0)
    assert pace.due_at(0.0, 1.0) == 2.0
    assert pace.due_s(2.5) > 1.6
    assert pace.due_s(4.0) < 0.5


def test_heartbeats_slow_down_for_a_busy_node_but_not_for_a_distant_one():
    pace = Pace()
    for seconds, heartbeat_s in [(0.1, 1.0), (0.2, 2.0), (1.4, 10.0), (0.11, 1.0)]:
        for _ in range(2):
            pace.measured(-seconds, 0.0)
        assert pace.due_at(0.0, 1.0) == pytest.approx(heartbeat_s)
        assert pace.due_s(0.0) > 2 * seconds
        assert pace.due_s(10.0) == pytest.approx(0.35)


def test_a_node_without_a_leader_is_left_only_if_it_still_has_none_after_the_evidence():
    doubt, alone = asked(), Report("a", 3, None, has_quorum=False)
    assert doubt.answered(alone, 0.0, 0.1) is None
    assert doubt.testified(NEW_LEADER, 0.2, 0.3) is None
    assert doubt.answered(alone, 0.2, 0.4) is None
    assert doubt.answered(alone, 0.5, 0.6) is Verdict.LEADERLESS
    assert doubt.answered(replace(alone, leader="b"), 0.7, 0.8) is None
    assert doubt.is_cleared(0.0)


@pytest.mark.parametrize(
    ("reached", "stall_s", "witness_s", "verdict"),
    [
        (None, 0.0, 0.1, Verdict.UNREACHABLE),
        ("a", 0.0, 0.1, None),
        (None, 0.5, 0.1, None),
        (None, 0.0, 0.5, None),
    ],
    ids=["broken link", "busy connection", "stalled client", "all links slow"],
)
def test_a_node_is_unreachable_if_only_its_link_fails(reached, stall_s, witness_s, verdict):
    doubt = asked()
    assert doubt.starts_dial(1.0, 0.5)
    doubt.overslept(stall_s)
    doubt.dialed(reached, 2.0)
    assert doubt.testified(SAME_LEADER, 2.1, 2.1 + witness_s) is verdict
