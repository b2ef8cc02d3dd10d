"""The race finder reaches exactly the outcomes of an independent model of its steps and faults."""

from functools import cache
from itertools import count

import pytest

from kvraft_client.testing import SearchError, find_races
from kvraft_client.testing.races import search
from kvraft_client.testing.races.orders import Kind, Replay
from tests.harness.tiers import sampled
from tests.support.client.race_model import (
    Op,
    Program,
    orders_of,
    outcomes_of,
    program_with,
    random_program,
    scenario_of,
)

pytestmark = pytest.mark.tier("slow")

MAX_RUNS = 200_000
SHORT = 7, 26, 29, 34, 39, 41, 48, 65, 73, 142
"""Seeds of cheap programs that together have locks, TTLs, sleeps, effects and every fault."""


def outcomes_by(program, **options):
    outcomes, faults = set(), set()
    record = scenario_of(program, outcomes)

    def scenario(race):
        record(race)
        faults.add(race.fault)

    try:
        found = find_races(scenario, faults=program.faults, max_runs=MAX_RUNS, **options)
    except SearchError as error:
        if faults != {None} or "no fault could be injected" not in str(error):
            raise
    else:
        assert found.is_complete_for_store
    return outcomes


def compare(program, monkeypatch):
    expected = outcomes_of(program)
    assert outcomes_by(program) == expected
    if program.shares_only_the_store:
        monkeypatch.setattr(search, "FIRST_RUNS", 1)
        assert outcomes_by(program, reduce=True) == expected


@pytest.mark.parametrize("seed", sampled(SHORT, 7, 26))
def test_a_small_program_has_the_outcomes_of_the_model(seed, monkeypatch):
    compare(random_program(seed, size=2), monkeypatch)


@pytest.mark.tier("release")
def test_a_crash_at_the_moment_at_which_another_function_wakes(monkeypatch):
    sleep = Op("sleep", ms=5_300)
    functions = (sleep, Op("create", "y", "2", ms=3_700)), (sleep,)
    compare(Program(functions, has_setup_key=True, faults=("crash",)), monkeypatch)


@pytest.mark.parametrize("fault", ["lost_response", "late_request"])
def test_another_function_runs_between_a_failed_call_and_the_following_code(fault, monkeypatch):
    functions = (Op("put", "x", "0"), Op("effect")), (Op("get", "x"), Op("effect"))
    compare(Program(functions, has_setup_key=False, faults=(fault,)), monkeypatch)


def test_a_stall_between_the_call_and_the_code_of_another_function(monkeypatch):
    writer = Op("effect"), Op("sleep", ms=700), Op("put", "x", "2", ms=3_700), Op("effect")
    functions = (Op("get", "x"), Op("effect")), writer
    compare(Program(functions, has_setup_key=False, faults=("stall",)), monkeypatch)


@pytest.mark.tier("release")
def test_a_crash_after_a_release_is_the_only_fault_of_its_run():
    function, outcomes = (Op("lock"), Op("unlock")), set()
    program = Program((function, function), has_setup_key=False, faults=("crash",))
    find_races(scenario_of(program, outcomes), faults=program.faults, max_switches=1)
    assert outcomes == outcomes_of(program)


PUT, GET, EFFECT, NAP = (
    Op("put", "x", "0", 3_700),
    Op("get", "x"),
    Op("effect"),
    Op("sleep", ms=700),
)


@pytest.mark.parametrize(
    ("functions", "has_setup_key", "replay", "outcome"),
    [
        (
            ((PUT, EFFECT), (GET, EFFECT), (GET, EFFECT)),
            True,
            "f1 #pause@2 f0 #pause@3 f1 #pause@1 f0 !crash@1 f2 f1",
            ((None, ("0",), (None,)), (2, 1), ()),
        ),
        (
            ((PUT, Op("get", "y")), (GET, NAP, NAP, NAP, GET)),
            False,
            "f1 #pause@1 f0 #pause@2 f1 f1 f0 f1 f0 #pause@1 f1 f0 !crash@1",
            ((None, ("0", "0")), (), ()),
        ),
    ],
    ids=["between a call and its code", "long after a read"],
)
def test_a_search_does_not_skip_a_crash(functions, has_setup_key, replay, outcome, monkeypatch):
    """The full searches take minutes, so this test checks that no choice of the order is pruned."""
    orders, outcomes = [], set()

    class NotedReplay(Replay):
        def end(self):
            orders.append(self)
            super().end()

    monkeypatch.setattr(search, "Replay", NotedReplay)
    monkeypatch.setattr(search, "_FAULTS", ("crash",))
    scenario = scenario_of(Program(functions, has_setup_key, ("crash",)), outcomes)

    find_races(scenario, faults=["crash"], replay=replay)

    (order,) = orders
    assert outcomes == {outcome}
    assert {each.options[each.taken].kind for each in order.choices} == {Kind.TURN, Kind.STEP}


def affordable_program(number):
    """Return a random program whose full search takes seconds, or about a minute with locks."""
    has_locks = number % 40 == 39
    size, orders = (2, 3_600) if has_locks else (2 + number % 3, 200)
    programs = (random_program(seed, size) for seed in count(number * 10_000))
    return next(it for it in programs if it.has_locks == has_locks and orders_of(it) <= orders)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("number", range(1_000))
def test_a_program_has_the_outcomes_of_the_model(number, monkeypatch):
    compare(affordable_program(number), monkeypatch)


SUBJECTS = "transaction", "group", "lease", "lock"


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    "ops",
    [
        (Op("begin", "y"), Op("read", "x"), Op("commit", "yx", "t", 3_700)),
        (Op("grant", ms=3_700), Op("attach", "y", "a")),
    ],
    ids=["transaction", "lease"],
)
def test_an_expiry_has_the_outcomes_of_the_model(ops, monkeypatch):
    compare(Program((ops, (Op("get", "y"),)), has_setup_key=True, faults=("expire",)), monkeypatch)


@cache
def programs_with(subject):
    """Return different programs, beginning with those whose full searches are cheapest."""
    programs = dict.fromkeys(program_with(subject, seed) for seed in range(150))
    return sorted(programs, key=orders_of)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("subject", SUBJECTS)
@pytest.mark.parametrize("number", range(50))
def test_a_program_with_a_subject_has_the_outcomes_of_the_model(subject, number, monkeypatch):
    compare(programs_with(subject)[number], monkeypatch)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("fault", ["stall", "late_request"])
@pytest.mark.parametrize("search_kind", ["reduced", "full"])
def test_a_contended_lock_has_the_outcomes_of_the_model(fault, search_kind):
    functions = tuple((Op("lock"), Op("fenced", "x", value), Op("unlock")) for value in "01")
    program = Program(functions, has_setup_key=False, faults=(fault,))
    assert outcomes_by(program, reduce=search_kind == "reduced") == outcomes_of(program)
