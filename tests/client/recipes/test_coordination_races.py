"""Sagas, jobs, partitions, fenced rows and local copies, under the race finder."""

import sqlite3
from contextlib import closing, suppress
from functools import partial
from types import SimpleNamespace

import pytest

from kvraft_client import (
    Client,
    InvalidRequest,
    LeaseLost,
    ProtectionLost,
    TransactionConflict,
    operations,
)
from kvraft_client.conditions import exists
from kvraft_client.recipes import Abort, DailyJob, Effect, FencedRow, Partitions, Saga, Step
from tests.support.client.recipe_races import (
    each_of,
    has_duplicates,
    history,
    record,
    recorded,
    retried,
)

pytestmark = pytest.mark.tier("slow")

# -- Saga


def step(name):
    return Step(lambda _: record(name), lambda _: record(b"-" + name))


def abort(_key):
    raise Abort


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("last", "effects"),
    [
        (step(b"c").do, b"a b c"),
        (abort, b"a b -b -a"),
        (lambda _: Effect([record(b"c")], when=exists("missing")), b"a b -b -a"),
    ],
    ids=["completes", "aborts", "false_condition"],
)
def test_a_saga_completes_or_is_undone_in_reverse_order(explore, last, effects):
    def scenario(race):
        def run():
            return Saga(race.kv, "r", [step(b"a"), step(b"b"), Step(last, abort)]).run()

        told = race.run(ann=run, bob=run)
        assert set(told.values()) == {effects == b"a b c"}
        assert recorded(race) == effects.split()

    explore(scenario)


def test_runners_with_different_numbers_of_steps_never_mix_their_steps(explore):
    def scenario(race):
        def run(*names):
            with suppress(InvalidRequest):
                Saga(race.kv, "r", [step(each) for each in names]).run()

        runners = {"old": partial(run, b"charge"), "new": partial(run, b"check", b"charge")}
        race.run(**runners)
        for each in runners.values():
            each()
        assert recorded(race) in ([b"charge"], [b"check", b"charge"])

    explore(scenario)


def test_a_slow_runner_commits_nothing_to_a_later_saga_with_the_same_key(explore):
    def scenario(race):
        def run():
            with suppress(LookupError):
                Saga(race.kv, "r", [step(b"old")]).run()

        def finish_and_reuse():
            if race.kv.get("r") is not None:  # the other runner has started
                run()
                race.kv.delete("r")
                with suppress(ZeroDivisionError):
                    Saga(race.kv, "r", [Step(lambda _: 1 / 0, abort)]).run()

        race.run(slow=run, reuse=finish_and_reuse)
        assert not has_duplicates(recorded(race))

    explore(scenario)


# -- DailyJob


@pytest.mark.parametrize("retry", [False, True])
def test_a_daily_job_runs_at_most_once_or_with_retry_at_least_once(explore, retry):
    def scenario(race):
        started = []

        def work(job):
            started.append(job)
            race.kv.txn(then=[record(b"%d" % len(started))], fence=job)

        def run():
            return DailyJob(race.kv, "r", ttl=2, retry=retry).run("monday", work)

        told = race.run(ann=run, bob=run)
        race.sleep(3)
        completions = sum(told.values()) + run()
        assert completions <= 1
        assert recorded(race) == sorted(recorded(race)), "a former holder has written"
        assert recorded(race) if retry else len(started) <= 1
        assert race.fault or len(started) == completions == 1

    explore(scenario)


# -- Partitions


@pytest.mark.tier("release")
@pytest.mark.parametrize("other", ["ann", "bob"])
def test_a_partition_has_one_owner_and_rejects_a_former_owner(explore, other):
    def scenario(race):
        def serve(group):
            with suppress(LeaseLost), group:
                for lock in group.rebalance().values():
                    for _ in range(2):
                        race.kv.txn(then=[record(b"%d" % lock.token)], fence=lock)

        def member(name):
            retried(race, serve, Partitions(race.kv, "r", 1, member=name, ttl=2))

        race.run(first=lambda: member("ann"), second=lambda: member(other))
        assert recorded(race) == sorted(recorded(race), key=int)
        race.sleep(3)
        assert list(race.kv.list("r/")) == list(race.kv.list_locks()) == []

    explore(scenario)


@pytest.mark.tier("release")
def test_partitions_are_even_after_two_rounds(explore):
    def scenario(race):
        join = partial(Partitions, prefix="r", partitions=3, raise_on_loss=False)
        with join(race.kv, member="ann") as ann, Client.from_env() as kv:
            ann.rebalance()
            with join(kv, member="bob") as bob:
                for _ in range(2):
                    race.run(ann=ann.rebalance, bob=bob.rebalance)
                if race.fault not in (None, "stall", "crash"):
                    race.sleep(3)
                    ann.rebalance(), bob.rebalance()
                if race.fault == "crash":  # only the survivor's object is up to date
                    with Client.from_env() as observer:
                        held = {int(each.name[-1:]) for each in observer.list_locks("r/locks/")}
                    assert held in (ann.owned.keys(), bob.owned.keys())
                    return
                # A member that stalls after its last check still lists the locks that it has lost.
                owned = [
                    {at for at, lock in each.owned.items() if race.fault != "stall" or lock.held}
                    for each in (ann, bob)
                ]
                assert not owned[0] & owned[1]
                shares = tuple(map(len, owned))
                if race.fault == "stall":  # the stalled member has lost its lease
                    assert 0 in shares
                else:
                    assert shares == (2, 1)

    explore(scenario, "stall")


def test_a_member_that_has_lost_its_partitions_unnoticed_gets_an_error(kvraft_store):
    with Client(kvraft_store.endpoints) as kv:
        member = Partitions(kv, "r", 1)
        with pytest.raises(ProtectionLost), member:
            kvraft_store.end_lease(member.rebalance()[0].lease)


# -- FencedRow


@pytest.mark.tier("release")
def test_a_fenced_row_loses_no_acknowledged_update(explore):
    def scenario(race):
        acknowledged = []

        def execute(*statement):
            race.kv.get("pause")  # the finder can switch only at a call to the store
            return db.execute(*statement)

        def increment(name):
            with race.kv.lock("r", ttl=2) as lock:
                pausing = SimpleNamespace(execute=execute)
                row = FencedRow(race.kv, pausing, "t", key={}, fence=lock, paramstyle="qmark")
                row.update(hits=row.claim("hits")[0] + 1)
                acknowledged.append(name)

        with closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
            db.execute("CREATE TABLE t AS SELECT 0 AS hits, NULL AS fence")
            race.run(**each_of(increment, "ann", "bob"))
            assert db.execute("SELECT hits FROM t").fetchall() == [(len(acknowledged),)]
        assert acknowledged

    explore(scenario, "stall")


# -- A local copy with rollback


def test_a_local_copy_receives_every_change_in_order(explore):
    def scenario(race):
        def follow():
            with race.kv.watch(prefix="r/", current=True) as watch:
                seen, last = [next(watch).entry.version], race.kv.put("r/size", "last").version
                while seen[-1] < last:
                    seen.append(next(watch).entry.version)
            assert seen == [*range(seen[0], last + 1)]

        race.kv.put("r/size", "")
        race.run(follow=follow, write=lambda: [race.kv.put("r/size", it) for it in "ab"])

    explore(scenario)


def test_a_rollback_is_atomic_and_fails_beside_a_concurrent_write(explore):
    def scenario(race):
        def roll_back():
            with suppress(TransactionConflict), race.kv.transaction() as back:
                for entry in back.list("r/"):
                    back.delete(entry.key)
                back.put("r/size", "good")

        race.kv.txn(then=[operations.put(f"r/{key}", "bad") for key in ("size", "beta")])
        race.run(roll_back=roll_back, write=lambda: race.kv.put("r/new", ""))
        restored = [each for each in history(race, "r/") if each["size"] == b"good"]
        assert restored[:1] in ([], [{"size": b"good"}])

    explore(scenario)
