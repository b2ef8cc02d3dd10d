"""The fault "expire" ends any unrenewed key or lease before any call, and nothing else."""

from functools import partial

import pytest

from kvraft_client import AsyncClient, operations
from kvraft_client.idempotency import idempotent
from kvraft_client.testing import RaceFound, SearchError, find_races
from kvraft_client.testing.races import expiries
from tests.support.counting import Lines

pytestmark = pytest.mark.tier("slow")

DAY_S = 86_400


def hold_by_ttl(kv, ttl=3_600):
    kv.put("seat", "held", ttl=ttl)


def hold_by_grant(kv):
    kv.put("seat", "held", lease=kv.leases.grant(DAY_S - 1).lease_id)


def hold_by_abandoned_lease(kv):
    lease = kv.lease(ttl=60).__enter__()
    kv.put("seat", "held", lease=lease)
    lease.abandon()


def pay(kv):
    return kv.get("seat") == "held" and bool(kv.put("seat", "ann"))


def buy(t):
    if t.get("order") or t.get("seat"):
        return False
    t.put("seat", "bob")
    return True


def sale(race, hold=hold_by_ttl):
    hold(race.kv)
    sold = race.run(ann=lambda: pay(race.kv), bob=lambda: race.kv.run_transaction(buy))
    assert sum(sold.values()) <= 1, "sold twice"


@pytest.mark.parametrize(
    ("hold", "options"),
    [
        (partial(hold_by_ttl, ttl=600), {}),
        (hold_by_ttl, {"reduce": True}),
        (hold_by_grant, {"max_switches": 1}),
        (hold_by_abandoned_lease, {}),
    ],
)
@pytest.mark.tier("release")
def test_a_hold_expires_before_a_call_that_does_not_name_it(hold, options):
    with pytest.raises(RaceFound, match="sold twice") as found:
        find_races(partial(sale, hold=hold), faults=["expire"], **options)
    with pytest.raises(RaceFound, match='FAULT: "seat" expires'):
        find_races(partial(sale, hold=hold), replay=found.value.replay)


def test_a_watcher_acts_between_an_expiry_and_the_next_call():
    def scenario(race):
        def wait_for_the_seat():
            with race.kv.watch("seat") as events:
                race.kv.put("waiting", "")
                if race.fault is None:
                    next(iter(events))
                    assert race.kv.get("seat"), "saw the gap"

        def write():
            with race.kv.watch("waiting", start_revision=1) as events:
                next(iter(events))
            race.kv.put("seat", "ann")

        hold_by_ttl(race.kv, 900)
        race.run(bob=wait_for_the_seat, ann=write)

    with pytest.raises(RaceFound, match="saw the gap"):
        find_races(scenario, faults=["expire"], max_switches=0)


def survivors(setup, **options):
    """Return each set of keys that a listing can see after a setup, as a string."""

    def scenario(race):
        setup(race.kv)
        race.run(app=lambda: seen.add("".join(it.key.decode() for it in race.kv.list(""))))

    seen = set()
    find_races(scenario, faults=["expire"], **options)
    return seen


@pytest.mark.parametrize("ttl", [60, 7_200])
def test_the_keys_of_one_command_expire_together_unless_one_is_renewed(ttl):
    def write(kv):
        kv.txn(then=[operations.put(key, "", ttl=ttl) for key in "abc"])

    def renew(kv):
        write(kv)
        kv.leases.keep_alive(kv.get("c").lease_id)

    assert survivors(write) == {"abc", ""}
    assert survivors(renew) == {"abc", "c", ""}


def test_a_younger_key_with_a_shorter_ttl_can_expire_or_survive():
    def write(kv):
        for key, ttl in {"a": 7_200, "b": 3_600, "c": DAY_S}.items():
            kv.put(key, "", ttl=ttl)

    assert survivors(write) == {"abc", "ac", "bc", "c"}


def test_a_released_replay_ends_the_same_keys():
    def write(kv):
        for key, ttl in {"a": 7_200, "b": 600, "c": 60}.items():
            kv.put(key, "", ttl=ttl)

    assert survivors(write, replay="app !expire") == {"ac"}
    assert survivors(write, replay="app !expire+2") == {"ab"}


def test_renewed_leases_and_the_records_of_jobs_do_not_expire():
    def scenario(race):
        @idempotent("charge", key="order", keep=7_200)
        def charge(order):
            return order

        def work():
            with race.kv.lease(ttl=10) as lease, race.kv.lock("lock"):
                race.kv.put("alive", "", lease=lease)
            with race.kv.once("report", key="today", keep=7_200) as job:
                assert job
            charge("order-1")
            race.kv.get("alive")

        async def announce():
            async with AsyncClient.from_env() as kv, kv.lease(ttl=10) as lease:
                await kv.put("alive", "", lease=lease)

        race.run(worker=work)
        race.run(worker=announce)

    with pytest.raises(SearchError, match="no fault could be injected"):
        find_races(scenario, faults=["expire"], max_switches=0)


def reader(race, ttl=600, sleep=0):
    hold_by_ttl(race.kv, ttl)
    race.run(app=lambda: [race.kv.get(key) for key in ("seat", "a", "b")])
    race.sleep(sleep)


def test_the_result_names_the_faults_and_expiries_that_did_not_occur():
    assert '600 s were used, but never expired: pass faults=["expire"]' in str(find_races(reader))
    assert "never" not in str(find_races(reader, faults=["expire"]))
    assert "never" not in str(find_races(partial(reader, ttl=2, sleep=3)))

    found = find_races(partial(reader, ttl=DAY_S), faults=["expire", "unavailable"])
    assert found.unexpired_ttls == (DAY_S,)
    assert "the fault expire was never injected" in str(found)
    assert "retention" in str(found)


@pytest.mark.parametrize("reduce", [False, True])
def test_too_many_expiries_make_a_search_incomplete_instead_of_refused(reduce, capsys):
    found = find_races(reader, faults=["expire"], reduce=reduce, max_runs=2)

    assert not found.is_complete_for_store
    assert "every expiry" in capsys.readouterr().err
    assert find_races(reader, faults=["expire"], reduce=reduce).is_complete_for_store


def test_the_expiries_of_a_large_group_do_not_take_cubic_work(monkeypatch):
    size, counts, plain = 100, [], expiries.of_named_keys

    def counted(*arguments):
        with Lines() as lines:
            found = plain(*arguments)
        counts.append(lines.count)
        return found

    def scenario(race):
        race.kv.txn(then=[operations.put(f"seat/{it}", "", ttl=60) for it in range(size)])
        race.run(app=lambda: race.kv.count("seat/"))

    monkeypatch.setattr(expiries, "of_named_keys", counted)
    assert find_races(scenario, faults=["expire"]).faults == {"expire": 1}
    assert max(counts) < 20 * size**2
