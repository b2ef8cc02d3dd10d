"""Races that other projects have reported: the finder convicts each wrong form, and passes each
corrected form under the same options.
"""

from contextlib import suppress
from functools import partial
from itertools import count

import pytest

from kvraft_client import NOT_GIVEN, OutcomeUnknown, TransactionConflict, actions, operations
from kvraft_client.conditions import exists, mod_revision, value
from kvraft_client.testing import RaceFound, find_races

pytestmark = pytest.mark.tier("slow")


def both(race, function):
    return race.run(ann=partial(function, "ann"), bob=partial(function, "bob"))


def release_deletes_the_next_owners_key(race, is_fixed):
    def work(name):
        if race.kv.try_cas("mutex", name, expect_absent=True, ttl=30):
            is_mine = value("mutex") == name
            if is_fixed or race.kv.get("mutex") == name:
                delete = operations.delete("mutex", return_previous=True)
                done = race.kv.txn(when=is_mine if is_fixed else None, then=[delete])
                assert all(it.previous in (None, name) for it in done.results)

    both(race, work)


def two_clients_take_over_a_stale_mutex(race, is_fixed):
    def take(name):
        old = race.kv.get("mutex")
        if old != "stale":
            return False
        return bool(
            race.kv.try_cas("mutex", name, expect=old) if is_fixed else race.kv.put("mutex", name)
        )

    race.kv.put("mutex", "stale")
    assert sum(both(race, take).values()) == 1


def holder_and_sweeper_return_one_permit(race, is_fixed):
    def give_back(_name):
        if race.kv.get("taken"):
            steps = [operations.delete("taken"), operations.update("free", actions.add(1))]
            race.kv.txn(when=exists("taken") if is_fixed else None, then=steps)

    race.kv.put("taken", "")
    both(race, give_back)
    assert race.kv.get("free") == "1"


def counter_gets_its_ttl_in_a_second_call(race, is_fixed):
    def hit():
        race.kv.update("hits", actions.add(1), ttl=60 if is_fixed else None)
        if not is_fixed:
            race.kv.update("hits", actions.add(0), ttl=60)

    race.run(client=hit)
    race.sleep(61)
    assert race.kv.get("hits") is None


def counter_expires_before_the_increment(race, is_fixed):
    def fail_login():
        if not race.kv.try_cas("failures", "1", expect_absent=True, ttl=900):
            race.kv.update("failures", actions.add(1), ttl=900 if is_fixed else None)

    race.kv.put("failures", "1", ttl=900)
    race.run(login=fail_login)
    race.sleep(901)
    assert race.kv.get("failures") is None


def request_rewrites_a_login_after_the_logout(race, is_fixed):
    def request():
        if race.kv.get("login"):
            race.kv.txn(
                when=exists("login") if is_fixed else None, then=[operations.put("login", "2")]
            )

    race.kv.put("login", "1")
    race.run(request=request, logout=lambda: race.kv.delete("login"))
    assert race.kv.get("login") is None


def invalidation_drops_a_new_member_of_a_tag(race, is_fixed):
    def invalidate():
        members = [each.key.removeprefix(b"tag/") for each in race.kv.list("tag/")]
        tags = [operations.delete(b"tag/" + each) for each in members]
        cached = [operations.delete(b"cache/" + each) for each in members]
        race.kv.txn(then=cached + (tags if is_fixed else [operations.delete_prefix("tag/")]))

    def store(name):
        race.kv.txn(then=[operations.put(f"cache/{name}", ""), operations.put(f"tag/{name}", "")])

    store("old")
    race.run(invalidate=invalidate, store=partial(store, "new"))
    assert bool(race.kv.get("cache/new")) == bool(race.kv.get("tag/new"))


def cache_race(race, *, invalidates_first, checks_the_entry):
    def write():
        if invalidates_first:
            race.kv.put("cache", "invalid")
        database["row"] = "new"
        if not invalidates_first:
            race.kv.put("cache", "invalid")

    def read():
        entry, row = race.kv.get("cache"), database["row"]
        is_same = mod_revision("cache") == entry.mod_revision
        race.kv.txn(when=is_same if checks_the_entry else None, then=[operations.put("cache", row)])

    database = {"row": "old"}
    race.kv.put("cache", "invalid")
    race.run(write=write, read=read)
    assert race.kv.get("cache") != "old"


def reader_caches_the_old_row(race, is_fixed):
    cache_race(race, invalidates_first=False, checks_the_entry=is_fixed)


def cache_is_invalidated_before_the_commit(race, is_fixed):
    cache_race(race, invalidates_first=not is_fixed, checks_the_entry=True)


def job_leaves_one_list_before_it_joins_the_other(race, is_fixed):
    def bury():
        steps = [operations.delete("live/job"), operations.put("dead/job", "")]
        for part in [steps] if is_fixed else [steps[:1], steps[1:]]:
            race.kv.txn(then=part)

    race.kv.put("live/job", "")
    race.run(bury=bury)
    assert len(list(race.kv.list(""))) == 1


def loser_of_a_refresh_deletes_the_winners_grant(race, is_fixed):
    def refresh(name):
        grant = race.kv.get("grant")
        if grant != "old":
            return
        if unused:
            unused.pop()
            race.kv.put("grant", name)
        else:
            is_same = mod_revision("grant") == grant.mod_revision
            race.kv.txn(when=is_same if is_fixed else None, then=[operations.delete("grant")])

    unused = ["the provider accepts a refresh token once"]
    race.kv.put("grant", "old")
    both(race, refresh)
    assert race.kv.get("grant")


def lock_vanishes_between_create_and_read(race, is_fixed):
    def submit():
        created = race.kv.try_cas("task", "new", expect_absent=True)
        assert created or (created.entry if is_fixed else race.kv.get("task"))

    race.kv.put("task", "running")
    race.run(submit=submit, finish=lambda: race.kv.delete("task"))


def last_two_administrators_demote_each_other(race, is_fixed):
    def demote(name, store):
        if len(list(store.list("admins/"))) > 1:
            store.delete(f"admins/{name}")

    def run(name):
        if not is_fixed:
            demote(name, race.kv)
            return
        with suppress(TransactionConflict), race.kv.transaction() as transaction:
            demote(name, transaction)

    race.kv.txn(then=[operations.put(f"admins/{name}", "") for name in ("ann", "bob")])
    both(race, run)
    assert list(race.kv.list("admins/"))


def key_arrives_between_list_and_watch(race, is_fixed):
    def discover():
        if list(race.kv.list("nodes/")):
            return
        with race.kv.watch(prefix="nodes/", current=is_fixed) as watch:
            has_joined = bool(joined)
            assert watch.next(timeout=5) or not has_joined

    joined = []
    race.run(discover=discover, join=lambda: joined.append(race.kv.put("nodes/1", "")))


def retry_conflicts_with_its_own_first_attempt(race, is_fixed):
    def claim():
        key = "claim-1" if is_fixed else None
        create = partial(race.kv.try_cas, "owner", "ann", expect_absent=True, idempotency_key=key)
        try:
            return bool(create())
        except OutcomeUnknown:
            return bool(create())

    assert all(race.run(ann=claim).values())


def paused_leader_writes_after_the_handover(race, is_fixed):
    def lead(_name):
        with race.kv.lock("leader") as lock:
            term = actions.append(f"{lock.token} ")
            race.kv.update("terms", term, fence=lock if is_fixed else NOT_GIVEN)

    both(race, lead)
    terms = race.kv.get("terms").value.split()
    assert terms == sorted(terms, key=int)


def running_request_is_taken_for_an_orphan(race, is_fixed):
    def handle(name):
        record = "running until noon" if is_fixed else "running"
        created = race.kv.try_cas("request", record, expect_absent=True)
        is_orphan = not created and created.entry == "running"  # It has no deadline.
        if created or is_orphan:
            charges.append(name)
            race.kv.put("request", "done")

    charges = []
    both(race, handle)
    assert len(charges) == 1


def skipped_task_frees_the_running_tasks_lock(race, is_fixed):
    def task():
        if has_lock := race.kv.try_cas("lock", "", expect_absent=True):
            assert not freed, "the work is plain code, and its lock is gone"
        if has_lock or not is_fixed:
            was_held = race.kv.delete("lock")
            if was_held and not has_lock:
                freed.append(True)

    freed = []
    race.run(ann=task, bob=task)


def job_outlives_its_mutex(race, is_fixed):
    def work(name):
        running.append(name)
        assert running == [name]
        race.sleep(4.5)
        running.pop()

    def job(name):
        if is_fixed:
            if lock := race.kv.try_lock("job", ttl=3):
                with lock:
                    work(name)
        elif race.kv.try_cas("job", name, expect_absent=True, ttl=3):
            work(name)
            race.kv.delete("job")

    running = []
    both(race, job)


def cursor_skips_an_early_timestamp(race, is_fixed):
    def position(entry):
        return entry.create_revision if is_fixed else int(entry.value)

    def poll():
        cursor = max(map(position, received), default=-1)
        received.extend(each for each in race.kv.list("messages/") if position(each) > cursor)

    def send_and_poll():
        race.kv.put("messages/bob", str(next(clock)))
        poll()

    clock, received = count(), []
    race.run(ann=lambda: race.kv.put("messages/ann", str(next(clock))), bob=send_and_poll)
    poll()
    assert len(received) == 2


def payment_meets_a_timed_cancellation(race, is_fixed):
    def cancel():
        race.sleep(900)
        return bool(race.kv.try_cas("order", "cancelled", expect_value="open"))

    def pay():
        if is_fixed:
            return bool(race.kv.try_cas("order", "paid", expect_value="open"))
        return race.kv.get("order") == "open" and bool(race.kv.put("order", "paid"))

    race.kv.put("order", "open")
    assert sum(race.run(cancel=cancel, pay=pay).values()) == 1


def redelivery_is_dropped_after_a_crash(race, is_fixed):
    def handle():
        steps = [operations.put("seen", "", ttl=600), operations.put("handled", "")]
        if race.kv.txn(when=~exists("seen"), then=steps if is_fixed else steps[:1]).succeeded:
            race.kv.txn(then=steps[1:])

    race.run(delivery=handle)
    handle()
    assert race.kv.get("handled")


LOSSES = ["lost_response", "lost_request", "late_request", "unavailable"]
SITUATIONS = [  # with their faults, and the switches that the wrong form needs
    (release_deletes_the_next_owners_key, ["stall"], 1),
    (two_clients_take_over_a_stale_mutex, [], 1),
    (holder_and_sweeper_return_one_permit, [], 1),
    (counter_gets_its_ttl_in_a_second_call, [*LOSSES, "crash"], 1),
    (counter_expires_before_the_increment, ["expire"], 1),
    (request_rewrites_a_login_after_the_logout, [], 1),
    (invalidation_drops_a_new_member_of_a_tag, [], 1),
    (reader_caches_the_old_row, [], 1),
    (cache_is_invalidated_before_the_commit, [], 1),
    (job_leaves_one_list_before_it_joins_the_other, [*LOSSES, "crash"], 1),
    (loser_of_a_refresh_deletes_the_winners_grant, [], 1),
    (lock_vanishes_between_create_and_read, [], 1),
    (last_two_administrators_demote_each_other, [], 1),
    (key_arrives_between_list_and_watch, [], 1),
    (retry_conflicts_with_its_own_first_attempt, LOSSES, 1),
    (paused_leader_writes_after_the_handover, ["stall"], 0),
    (running_request_is_taken_for_an_orphan, [], 1),
    (skipped_task_frees_the_running_tasks_lock, [], 1),
    (job_outlives_its_mutex, [], 1),
    (cursor_skips_an_early_timestamp, [], 1),
    (payment_meets_a_timed_cancellation, [], 3),
    (redelivery_is_dropped_after_a_crash, ["crash"], 1),
]


@pytest.mark.parametrize("is_bounded", [True, pytest.param(False, marks=pytest.mark.long)])
@pytest.mark.parametrize(("situation", "faults", "switches"), SITUATIONS)
@pytest.mark.tier("release")
def test_the_wrong_form_is_found_and_the_corrected_form_passes(
    situation, faults, switches, is_bounded
):
    limit = {"max_switches": switches} if is_bounded else {"reduce": True}
    wrong = partial(situation, is_fixed=False)
    with pytest.raises(RaceFound) as found:
        find_races(wrong, faults=faults, **limit)
    assert isinstance(found.value.__cause__, AssertionError)
    with pytest.raises(RaceFound):
        find_races(wrong, replay=found.value.replay)
    find_races(partial(situation, is_fixed=True), faults=faults, **limit)
