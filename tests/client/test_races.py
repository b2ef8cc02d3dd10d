"""The guarantees of `modify`, transactions, `once` and `@idempotent`, in every order of calls."""

from contextlib import suppress
from functools import partial

import pytest

from kvraft_client import (
    AsyncClient,
    NotApplied,
    OutcomeUnknown,
    Unavailable,
    actions,
)
from kvraft_client.idempotency import Unfinished, idempotent, this_run
from kvraft_client.testing import find_races
from tests.harness.tiers import sampled
from tests.support.client.locked_changes import FORMS, change_with

pytestmark = pytest.mark.tier("slow")

LOSSES = ["lost_response", "lost_request", "late_request", "unavailable"]
ALL_FAULTS = [*LOSSES, "expire", "stall", "crash"]


@pytest.fixture(params=[0, pytest.param(1, marks=pytest.mark.long)], ids=["short", "long"])
def search(request):
    def find(scenario, faults):
        find_races(scenario, max_switches=1 + 2 * request.param)
        find_races(scenario, faults=faults, max_switches=request.param)

    return find


@pytest.mark.parametrize("client", sampled(["own", "shared", "async"], "own"))
def test_modify_applies_each_change_once_and_reports_it_truly(search, client):
    def scenario(race):
        shared = AsyncClient.from_env() if client == "async" else race.kv

        def join(name):
            kv = race.kv if client == "own" else shared
            return kv.modify("team", lambda old: old + name.encode() if len(old) < 2 else None)

        race.kv.put("team", "")
        results = race.run(**{name: partial(join, name) for name in "abc"})
        team = race.kv.get("team").value.decode()
        assert len(team) == len(set(team)) <= 2
        for name, result in results.items():
            assert result.applied == (name in team)
            seen = team[: team.index(name) + 1] if result.applied else team
            assert result.entry.value.decode() == seen
            assert result.applied or len(team) == 2
        for name, error in race.errors.items():
            assert name not in team or isinstance(error, OutcomeUnknown)

    search(scenario, LOSSES)


@pytest.mark.parametrize("read", ["get", "list"])
def test_transactions_have_no_write_skew_and_no_phantoms(search, read):
    def scenario(race):
        def book(name, t):
            taken = list(t.list("room/")) if read == "list" else t.get("room/a") or t.get("room/b")
            if not taken:
                t.put(f"room/{name}", "booked")
            return not taken

        def run(name):
            return race.kv.run_transaction(partial(book, name))

        results = race.run(a=lambda: run("a"), b=lambda: run("b"))
        assert len(list(race.kv.list("room/"))) == 1
        for name, has_booked in results.items():
            assert bool(race.kv.get(f"room/{name}")) == has_booked

    search(scenario, LOSSES)


def test_a_reading_transaction_sees_a_transfer_whole(search):
    def move(t):
        t.put("a", str(int(t.get("a").value) - 1))
        t.put("b", str(int(t.get("b").value) + 1))

    def total(t):
        return int(t.get("a").value) + int(t.get("b").value)

    def scenario(race):
        race.kv.put("a", "5")
        race.kv.put("b", "5")
        results = race.run(
            mover=lambda: race.kv.run_transaction(move),
            auditor=lambda: race.kv.run_transaction(total),
        )
        assert results.get("auditor", 10) == total(race.kv) == 10

    search(scenario, ["crash"])


@pytest.mark.tier("release")
def test_a_repeated_idempotent_transaction_commits_exactly_once(search):
    def scenario(race):
        @idempotent("deposit", key="key", retry=True)
        def add_50(key):
            t = this_run().transaction(race.kv)
            t.put("balance", str(int(t.get("balance").value) + 50))

        def deposit():
            while True:
                with suppress(Unfinished, Unavailable):
                    return add_50("1")

        def pay_interest():
            for _ in range(2):
                with suppress(OutcomeUnknown, Unavailable):
                    return race.kv.update("balance", actions.add(1), idempotency_key="interest")
            return None

        race.kv.put("balance", "100")
        race.run(deposit=deposit, interest=pay_interest)
        assert not race.errors
        assert race.kv.get("balance").value == b"151"

    search(scenario, LOSSES)


@pytest.mark.tier("release")
@pytest.mark.parametrize("retry", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_job_runs_once(search, retry):
    def scenario(race):
        def work():
            with race.kv.once("report", key="today", retry=retry) as job:
                if job:
                    started.append(job)
                    race.kv.put("report", str(len(started)), fence=job)
            return job.ran

        started = []
        results = race.run(a=work, b=work)
        completed = sum(results.values()) + work()
        assert completed == 1 if race.fault is None else completed <= 1
        assert len(started) <= 1 + (retry and race.fault is not None)
        if retry or completed:
            assert race.kv.get("report")

    search(scenario, ALL_FAULTS)


@pytest.mark.tier("release")
def test_an_idempotent_function_runs_once_and_repeats_its_result(search):
    def scenario(race):
        @idempotent("charge", key="order")
        def charge(order):
            charges.append(order)
            return len(charges)

        charges = []
        results = race.run(a=lambda: charge("order-1"), b=lambda: charge("order-1"))
        assert len(charges) <= 1
        assert set(results.values()) <= {1}

    search(scenario, ALL_FAULTS)


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("form", "other_lock"),
    [
        ("transaction", "l"),
        *(pytest.param(form, None, marks=pytest.mark.long) for form in FORMS),
        pytest.param("run_transaction", "l", marks=pytest.mark.long),
    ],
)
def test_a_locked_change_is_applied_once_with_all_steps_and_faults(
    form, other_lock, record_property
):
    """The other function calls `modify`, with the same lock or without any."""

    def scenario(race):
        def append(name, how, **options):
            return change_with(race.kv, how, lambda old: old + name, **options)

        race.kv.put("k", "")
        done = race.run(
            a=partial(append, b"a", form, lock="l"),
            b=partial(append, b"b", "modify", lock=other_lock),
        )
        names = race.kv.get("k").value.decode()
        assert len(names) == len(set(names))
        assert done.keys() <= set(names)
        for name, error in race.errors.items():
            assert name not in names or not isinstance(error, NotApplied)

    found = find_races(scenario, faults=ALL_FAULTS, reduce=True)
    record_property("runs", found.runs)
    assert found.is_complete_for_store
