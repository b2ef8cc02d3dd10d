"""The option `lock=` on the in-memory store: its arguments, and the usual outcomes."""

import pytest

from kvraft_client import (
    AlreadyHeld,
    AsyncClient,
    Client,
    InvalidRequest,
    LockLost,
    OutcomeUnknown,
    TransactionConflict,
)
from tests.support.client.locked_changes import FORMS, change, change_with, increment

every_form = pytest.mark.parametrize("form", FORMS)


@every_form
def test_a_change_takes_two_calls_and_leaves_no_lock_or_lease(store, connect, form):
    kv = connect(store)
    kv.put("k", "1")
    kv.guard("k", lock="l")  # The write needs the fence.
    calls = kv.metrics().calls

    change(kv, form)

    assert kv.metrics().calls - calls == 2
    assert (kv.get("k").value, kv.describe_lock("l")) == (b"2", None)
    assert store._node.store.leases.granted_count == 0


@every_form
@pytest.mark.parametrize("options", [{"shared": True}, {"capacity": 1}, {"capacity": 3}])
def test_a_lock_that_is_not_exclusive_is_refused(kv, form, options):
    with pytest.raises(InvalidRequest, match="exclusive"):
        change_with(kv, form, lock=kv.lock("l", **options))
    assert kv.metrics().calls == 0


@every_form
def test_an_acquired_lock_is_refused_and_stays_held(kv, form):
    with kv.lock("l") as held:
        with pytest.raises(InvalidRequest, match="fence="):
            change_with(kv, form, lock=held)
        with pytest.raises(TypeError, match="fence="):
            change_with(kv, form, lock=held.fence)
        with pytest.raises(AlreadyHeld):
            change_with(kv, form, lock="l")
        assert held.check()
    with pytest.raises(InvalidRequest):
        change_with(kv, form, lock=held)


def test_a_lock_that_is_acquired_before_the_block_begins_stays_held(kv):
    transaction = kv.transaction(lock=(lock := kv.lock("l")))
    with lock.acquire():
        with pytest.raises(InvalidRequest), transaction:
            pass
        assert lock.check()
    with pytest.raises(InvalidRequest, match="finished"):
        transaction.put("k", "v")


def test_other_objects_are_refused(store, kv):
    with Client(store.endpoints) as other, pytest.raises(InvalidRequest, match="different client"):
        kv.modify("k", increment, lock=other.lock("l"))
    with kv.election("e") as election, pytest.raises(TypeError, match="fence="):
        kv.modify("k", increment, lock=election)
    foreign = AsyncClient(store.endpoints).lock("l")
    foreign._is_warning_suppressed = True
    for wrong in (foreign, True):
        with pytest.raises(TypeError):
            kv.modify("k", increment, lock=wrong)
    with pytest.raises(InvalidRequest, match="empty"):
        kv.modify("k", increment, lock="")


def test_read_needs_a_lock_and_a_lock_needs_a_block(kv):
    with pytest.raises(InvalidRequest, match="lock="):
        kv.transaction(read=["k"])
    with pytest.raises(InvalidRequest, match="`with`"):
        kv.transaction(lock="l").get("k")


def test_several_names_are_held_and_released_together(kv):
    with kv.transaction(lock=("a", "b")) as t:
        assert [each.name for each in kv.list_locks()] == [b"a", b"b"]
        t.put("k", "v")
    assert list(kv.list_locks()) == []


@every_form
def test_a_lock_object_gives_its_options_and_keeps_a_given_lease(kv, form):
    def checked(old):
        (holder,) = kv.describe_lock("l").holders
        assert (holder.owner, holder.lease_id) == (b"me", lease.id)
        return increment(old)

    with kv.lease(ttl=60) as lease:
        kv.put("mine", "v", lease=lease)
        lock = kv.lock("l", lease=lease, owner="me", raise_on_loss=True)
        change_with(kv, form, checked, lock=lock)
        assert (lock.phase, lock.held, lock.lost.is_set()) == ("RELEASED", False, True)
        assert (kv.describe_lock("l"), kv.get("mine").value) == (None, b"v")


@every_form
def test_a_further_fence_is_checked_and_stays_held(store, kv, form):
    with kv.lock("outer") as outer:
        change_with(kv, form, lock="l", fence=outer)
        assert outer.check()
        stale = outer.fence
    with pytest.raises(LockLost):
        change_with(kv, form, lock="l", fence=stale)
    assert (kv.get("k").value, kv.describe_lock("l")) == (b"1", None)


@every_form
def test_a_write_after_the_loss_of_the_lock_is_refused(store, kv, form):
    def lose(old):
        store.take_lock("l")
        return increment(old)

    with pytest.raises(LockLost):
        change_with(kv, form, lose, lock="l")
    assert (kv.get("k"), kv.metrics().locks_lost) == (None, 1)


def test_a_block_without_a_write_reports_a_loss_only_on_request(store, kv):
    with kv.transaction(lock=(lock := kv.lock("l"))):
        store.end_lease(lock.lease)
        lock.lease._ended()
    lock = kv.lock("l", raise_on_loss=True)
    with pytest.raises(LockLost), kv.transaction(lock=lock):  # noqa: PT012
        store.end_lease(lock.lease)
        lock.lease._ended()


@every_form
def test_an_unresolved_commit_is_unknown_and_is_not_run_again(store, kv, form):
    store.lose_answer()
    with pytest.raises(OutcomeUnknown) as raised:
        change_with(kv, form, lock=kv.lock("l", raise_on_loss=True))
    assert kv.outcome(raised.value.identity).result
    assert (kv.get("k").value, kv.describe_lock("l")) == (b"1", None)


def test_all_reads_see_the_revision_of_the_grant(kv):
    kv.put("other", "old")
    with kv.transaction(lock="l", read=["k", "absent", "k"]) as t:
        kv.put("other", "new")
        calls = kv.metrics().calls
        assert (t.get("k"), t.get("absent"), kv.metrics().calls) == (None, None, calls)
        assert [t.get("other").value, t.list("oth")[0].value] == [b"old", b"old"]


def test_only_the_named_keys_that_were_read_cause_a_conflict(kv):
    with kv.transaction(lock="l", read=["k", "unread"]) as t:
        kv.put("unread", "v")
        t.put("k", increment(t.get("k")))
    assert t.result.revision == kv.get("k").mod_revision
    with pytest.raises(TransactionConflict), kv.transaction(lock="l", read="k") as t:  # noqa: PT012
        kv.put("k", "5")
        t.put("k", increment(t.get("k").value))


def test_large_values_and_further_keys_are_read_as_usual(kv):
    kv.put("large", large := b"x" * 70_000)
    assert kv.modify("large", lambda old: old + b"y", lock="l").entry.value == large + b"y"
    kv.put("key/69", "v")
    with kv.transaction(lock="l", read=(f"key/{each}" for each in range(70))) as t:
        assert t.get("key/69").value == b"v"


def test_modify_keeps_the_lease_of_its_key(kv):
    lease_id = kv.put("k", "1", ttl=60).lease_id
    assert kv.modify("k", increment, lock="l").entry.lease_id == lease_id
