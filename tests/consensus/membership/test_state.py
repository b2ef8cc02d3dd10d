"""The membership state machine: its table, and the states that a node goes through."""

from itertools import product

import pytest

from kvraft.consensus.membership.state import PERMISSIONS, TRANSITIONS, Event, Facts, State
from kvraft.problems import Code
from kvraft_sim.cluster.node import FatalError
from kvraft_sim.schedules.rejoin import rejoin
from kvraft_sim.schedules.scripting import process
from tests.support.consensus.engines import ask

CHANGES = {
    Event.BOOTSTRAPPED: {"is_uninitialized": [False], "must_join": [False]},
    Event.MEMBERS_APPLIED: {"is_uninitialized": [False], "must_join": [False, True]},
    Event.JOINED: {"is_uninitialized": [False], "must_join": [False]},
    Event.CONFIRMED: {"must_join": [False]},
    Event.DISPUTED: {"is_disputed": [True]},
    Event.CLEARED: {"is_disputed": [False]},
    Event.CONTRADICTED: {"has_diverged": [True]},
    Event.REMOVED: {"is_removed": [True]},
}
"""The values that an event may give to a fact, if it does not leave the fact as it is."""


def outcomes(facts, event):
    values = [{now, *CHANGES[event].get(name, ())} for name, now in facts._asdict().items()]
    return [Facts(*each) for each in product(*values)]


def test_the_table_has_exactly_the_transitions_that_the_events_can_cause():
    possible = {
        (before.state, event, after.state)
        for before in map(Facts._make, product([False, True], repeat=len(Facts._fields)))
        for event in Event
        for after in outcomes(before, event)
        if after.state is not before.state and not (event is Event.JOINED and after.must_join)
    }
    listed = {
        (old, event, new)
        for old in State
        for event, targets in TRANSITIONS[old].items()
        for new in targets
    }

    assert listed == possible


def test_only_an_active_node_votes_and_a_faulty_one_does_not_replicate():
    assert [state for state in State if PERMISSIONS[state].may_vote] == [State.ACTIVE]
    frozen = {state for state in State if not PERMISSIONS[state].may_replicate}
    assert frozen == {State.SUSPENDED, State.DIVERGED, State.REMOVED}


def state(world, name):
    return process(world, name).engine._membership.state


def refuse(world, name, refusal):
    ask(world, name, lambda engine: engine.on_dial_failed("A", "", refusal))


def test_a_node_with_a_lost_disk_joins_before_it_is_active(cluster):
    cluster.boot("A")
    rejoin(cluster, "B")
    states = []

    def is_active():
        states.append(state(cluster, "B"))
        return states[-1] is State.ACTIVE

    cluster.until(is_active)

    assert [*dict.fromkeys(states)] == [State.UNINITIALIZED, State.JOINING, State.ACTIVE]


def test_a_node_is_suspended_until_the_peer_that_disputes_it_accepts_it(cluster):
    cluster.boot("A")
    refuse(cluster, "B", Code.DUPLICATE_PROCESS.of(node="B", peer="A"))
    assert state(cluster, "B") is State.SUSPENDED
    refuse(cluster, "B", None)
    assert state(cluster, "B") is State.SUSPENDED

    cluster.network.close("B", "A")

    cluster.until(lambda: state(cluster, "B") is State.ACTIVE)


def test_a_transition_that_the_table_lacks_stops_the_node(cluster, monkeypatch):
    cluster.boot("A")
    node = process(cluster, "B")
    monkeypatch.delitem(TRANSITIONS[State.ACTIVE], Event.DISPUTED)

    with pytest.raises(FatalError, match="from ACTIVE to SUSPENDED on DISPUTED"):
        node.engine.on_dial_failed("A", "", Code.DUPLICATE_PROCESS.of(node="B", peer="A"))
