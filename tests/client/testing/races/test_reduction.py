"""The reduction gives realistic programs a verdict, and keeps the dependencies in the store."""

from contextlib import suppress
from functools import partial
from typing import get_args
from uuid import uuid4

import pytest

from kvraft_client import Deadlock, QuotaExceeded, actions, operations
from kvraft_client.conditions import exists, number
from kvraft_client.testing import RaceFound, SearchError, find_races
from kvraft_client.testing.races import search
from kvraft_client.testing.races.faults import FaultName

pytestmark = pytest.mark.tier("slow")

ALL_FAULTS = get_args(FaultName)
NAMES = "ann", "bob", "eve"


def run_each(race, function, names=NAMES):
    return race.run(**{name: lambda name=name: function(race.kv, name) for name in names})


def shared_counter(race):
    def visit(kv, name):
        for page in range(3):
            kv.get(f"pages/{page}")
            kv.put(f"visits/{name}/{page}", "1")
        kv.update("visitors", actions.add(1))

    race.kv.put("visitors", "0")
    done = run_each(race, visit, NAMES[:2])
    assert len(done) <= int(race.kv.get("visitors").value) <= 2


def sign_up(race):
    def register(kv, user):
        name = "eve" if user == "eve" else "admin"
        kv.get("settings/sign-up")
        kv.put(f"users/{user}", "pending")
        is_free = bool(kv.try_cas(f"names/{name}", user, expect_absent=True))
        kv.put(f"users/{user}", name if is_free else "refused")
        kv.put(f"mail/{user}", "welcome" if is_free else "sorry")

    run_each(race, register)
    assert [each.value for each in race.kv.list("users/")].count(b"admin") <= 1


def checkout(race):
    def buy(kv, name):
        kv.get(f"carts/{name}")
        kv.get("price")
        kv.put(f"orders/{name}", "new")
        take = [operations.update("stock", actions.add(-1))]
        has_item = kv.txn(when=number("stock") > 0, then=take).succeeded
        kv.put(f"orders/{name}", "paid" if has_item else "sold out")
        kv.delete(f"carts/{name}")

    race.kv.put("stock", "2")
    run_each(race, buy)
    paid = [each.value for each in race.kv.list("orders/")].count(b"paid")
    assert paid <= 2 - int(race.kv.get("stock").value) <= 2


def wallet(race):
    def pay(kv, name):
        kv.get(f"invoices/{name}")
        with kv.lock("wallet") as lock:
            balance = int(kv.get("balance").value)
            kv.put("balance", str(balance - 10), fence=lock)
            kv.put(f"ledger/{name}", "10", fence=lock)
        kv.put(f"invoices/{name}", "paid")

    race.kv.put("balance", "100")
    run_each(race, pay)
    assert race.kv.get("balance").value == b"70"


def workers(race):
    def work(kv, name):
        kv.put(f"workers/{name}", "up")
        jobs = list(kv.list("jobs/"))
        for job in jobs:
            if kv.try_cas(b"claims/" + job.key, name, expect_absent=True, ttl=60):
                kv.update(b"runs/" + job.key, actions.add(1))
        kv.delete(f"workers/{name}")

    race.kv.txn(then=[operations.put(f"jobs/{at}", "") for at in range(3)])
    run_each(race, work)
    assert [each.value for each in race.kv.list("runs/")] == [b"1"] * 3


@pytest.fixture
def only_reduced(monkeypatch):
    """Leave out the orders that precede the reduction, except for the first."""
    monkeypatch.setattr(search, "FIRST_RUNS", 1)


def long(*values):
    return [pytest.param(each, marks=pytest.mark.long) for each in values]


@pytest.mark.tier("release")
@pytest.mark.parametrize("scenario", [checkout, *long(shared_counter, sign_up, wallet, workers)])
def test_a_realistic_scenario_passes_within_500_runs(scenario, record_property):
    found = find_races(scenario, reduce=True, max_runs=500)
    record_property("runs", found.runs)
    assert (found.is_complete, found.is_complete_for_store) == (False, True)


@pytest.mark.long
@pytest.mark.parametrize("scenario", [shared_counter, sign_up, checkout])
def test_a_realistic_scenario_passes_with_all_faults(scenario, record_property):
    found = find_races(scenario, reduce=True, faults=ALL_FAULTS)
    record_property("runs", found.runs)
    assert found.is_complete_for_store


@pytest.mark.usefixtures("only_reduced")
@pytest.mark.parametrize(("scenario", "orders"), [(shared_counter, 2), (sign_up, 2), (checkout, 6)])
def test_only_the_orders_that_differ_are_run(scenario, orders):
    assert find_races(scenario, reduce=True).runs == 1 + orders


def test_the_first_orders_find_a_race_outside_the_store():
    def scenario(race):
        def add(kv, name):
            count = len(rows)
            kv.put(name, "")
            kv.put(name, "")
            rows.append(count)

        rows = []
        run_each(race, add)
        assert rows == [0, 1, 2]

    with pytest.raises(RaceFound):
        find_races(scenario, reduce=True)


# -- Dependencies that the keys of two requests do not show. Each function returns what it has seen.


def snapshot_read(race):
    def read():
        revision = race.kv.put("mine", "").mod_revision
        race.kv.put("done", "")
        return bool(race.kv.get("theirs", revision=revision))

    return {"a": read, "b": lambda: bool(race.kv.put("theirs", ""))}


def random_key(race):
    def create():
        race.kv.get("other")
        return bool(race.kv.try_cas(key, "", expect_absent=True))

    key = uuid4().hex
    return dict.fromkeys("abc", create)


def shared_quota(race):
    def write(key):
        with suppress(QuotaExceeded):
            return bool(race.kv.put(key, ""))

    race.kv.access.set_quota("q/", max_keys=1)
    return {"a": partial(write, "q/a"), "b": partial(write, "q/b")}


def revoked_lease(race):
    lease_id = race.kv.leases.grant(86_400).lease_id
    race.kv.put("key", "", lease=lease_id)
    return {
        "a": lambda: bool(race.kv.leases.revoke(lease_id)),
        "b": lambda: bool(race.kv.get("key")),
    }


def counted_prefix(race):
    return {
        "a": lambda: race.kv.txn(when='count("p/") == 0', then=[operations.get("a")]).succeeded,
        "b": lambda: bool(race.kv.put("p/b", "")),
    }


def unchosen_branch(race):
    write = partial(race.kv.txn, when=exists("missing"), orelse=[operations.put("key", "")])
    return {"a": lambda: write().succeeded, "b": lambda: bool(race.kv.get("key"))}


def watch_timeout(race):
    def wait():
        with race.kv.watch("key") as watch:
            race.kv.put("ready", "")
            return bool(watch.next(timeout=0.01))

    return {"a": wait, "b": lambda: bool(race.kv.get("ready") and race.kv.put("key", ""))}


def granted_entry(race):
    """The turn that releases the lock reads the key for the waiter."""

    def hand_over():
        with race.kv.lock("l"):
            race.kv.put("held", "")

    def wait():
        with race.kv.transaction(lock="l", read="key") as t:
            return bool(t.get("key")), bool(t.get("held"))

    return {"a": hand_over, "b": wait, "c": lambda: bool(race.kv.put("key", ""))}


def releasing_commit(race):
    def commit():
        return race.kv.modify("key", lambda _: "", lock=("l", "m")).applied

    return {"a": commit, "b": lambda: (race.kv.check_fence("m", 2), race.kv.check_fence("m", 2))}


def deadlock(race):
    def take(first, second):
        with suppress(Deadlock), race.kv.lock(first), race.kv.lock(second):
            return True

    return {"a": partial(take, "x", "y"), "b": partial(take, "y", "x")}


@pytest.mark.usefixtures("only_reduced")
@pytest.mark.parametrize(
    ("functions", "count"),
    [
        (snapshot_read, 2),
        (random_key, 3),
        (shared_quota, 2),
        (revoked_lease, 2),
        (counted_prefix, 2),
        (unchosen_branch, 2),
        (watch_timeout, 3),
        (granted_entry, 4),
        (releasing_commit, 4),
        (deadlock, 3),
    ],
)
def test_a_hidden_dependency_gets_all_its_outcomes(functions, count):
    def scenario(race):
        outcomes.add(tuple(race.run(**functions(race)).values()))

    outcomes = set()
    find_races(scenario, reduce=True)
    assert len(outcomes) == count


@pytest.mark.usefixtures("only_reduced")
def test_a_polling_function_is_refused_with_the_advice_of_a_bound():
    def scenario(race):
        def poll():
            while race.kv.get("flag") is None:
                pass

        race.run(poll=poll, setter=lambda: race.kv.put("flag", "up"))

    with pytest.raises(SearchError, match="max_switches=1"):
        find_races(scenario, reduce=True, max_runs=10)
