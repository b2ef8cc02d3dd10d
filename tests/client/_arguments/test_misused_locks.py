"""Locks, leases, elections and jobs as conditions, and locks that are never acquired."""

import pytest

from kvraft_client import MisleadingUse


@pytest.mark.parametrize(
    "new",
    [lambda kv: kv.lock("job"), lambda kv: kv.election("job"), lambda kv: kv.lease(ttl=10)],
    ids=["lock", "election", "lease"],
)
def test_a_holder_is_true_only_while_it_holds(store, kv, new):
    with new(kv) as held:
        assert held
    assert not held
    with new(kv) as held:
        store.advance(11)
        assert not held


def test_a_lock_that_was_never_acquired_has_no_truth_value(kv):
    with pytest.raises(TypeError, match="try_lock"):
        bool(kv.lock("job", wait=0))


def test_an_election_and_a_lease_are_false_before_their_block(kv):
    assert not kv.election("scheduler")
    assert not kv.lease(ttl=10)


def test_a_job_has_no_truth_value_before_its_block(kv):
    with pytest.raises(TypeError, match="inside the `with"):
        bool(kv.once("report", key="monday"))


def test_a_lock_that_is_never_acquired_is_warned_of(kv):
    with pytest.warns(MisleadingUse, match="'job' was never acquired") as caught:
        kv.lock("job")
    assert [each.filename for each in caught] == [__file__]
