"""Every short sequence of operator actions is safe, and leaves the untouched majority serving."""

import pytest

from kvraft_sim.mutants import MUTANTS
from kvraft_sim.scenarios.members.sequences import (
    REVOKED,
    Action,
    Kind,
    known_limits,
    run_sequence,
    sequences,
)

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

TIERS = {1: "slow", 2: "release", 3: "release"}
CASES = [
    pytest.param(actions, id=",".join(map(str, actions)), marks=pytest.mark.tier(tier))
    for length, tier in TIERS.items()
    for actions in sequences(length)
]


@pytest.mark.parametrize("actions", CASES)
def test_a_sequence_violates_nothing_but_a_known_limit(actions):
    found = run_sequence(actions)
    assert found.keys() <= known_limits(actions), found


def test_a_revocation_for_a_detected_copy_is_found_and_not_excused():
    actions = Action(Kind.STOP, "B"), Action(Kind.RUN_COPY, "C")
    with MUTANTS["copy_revokes_an_absent_voter"].apply():
        assert run_sequence(actions).keys() - known_limits(actions) == {REVOKED}


@pytest.mark.parametrize(
    ("words", "is_excused"),
    [
        ("stop B, run-clone C", True),
        ("stop B, run-clone C, stop C", True),
        ("stop B, run-clone C, start B", False),
        ("stop B, stop C, run-clone C", False),
        ("stop A, stop B, run-clone C", False),
        ("run-clone C, stop B", False),
    ],
)
def test_only_the_documented_revocation_is_excused(words, is_excused):
    actions = [Action(Kind(kind), name) for kind, name in map(str.split, words.split(","))]
    assert bool(known_limits(tuple(actions))) is is_excused
