"""The state of one acquisition, without any I/O."""

from dataclasses import replace

import pytest

from kvraft_client._policy.leases import LeaseClock
from kvraft_client._policy.locks import (
    ATTACH_S,
    RELEASE_GIVE_UP_S,
    Acquisition,
    Ending,
    Granted,
    Phase,
    Queued,
    ReleaseBackoff,
    Step,
)

QUEUED = Queued(sequence=7, position=2, holders=(41,), lease_id=9)
GRANTED = Granted(sequence=7, fences=((b"a", 42),), lease_id=9)


def acquisition(wait_s=None, *, own_ttl_s=10.0):
    return Acquisition(100.0, wait_s=wait_s, patience_s=5.0, own_ttl_s=own_ttl_s)


def test_an_acquisition_goes_from_requested_to_confirmed():
    one = acquisition()
    assert (one.phase, one.is_held) == (Phase.ASKING, False)

    assert one.answered(QUEUED, 100.0) is Step.FOLLOW
    assert (one.phase, one.is_held) == (Phase.QUEUED, False)
    assert one.answered(GRANTED, 100.0) is Step.HOLD
    assert (one.phase, one.is_held) == (Phase.GRANTED, True)
    one.confirmed()
    assert (one.phase, one.is_held) == (Phase.CONFIRMED, True)


@pytest.mark.parametrize(
    ("ending", "own", "shared"),
    [
        (Ending.TIMED_OUT, Step.TIMED_OUT, Step.TIMED_OUT),
        (Ending.UNATTENDED, Step.ASK_AGAIN, Step.ASK_AGAIN),
        (Ending.RELEASED, Step.ASK_AGAIN, Step.ASK_AGAIN),
        (Ending.LEASE_EXPIRED, Step.ASK_AGAIN, Step.LEASE_OVER),
        (Ending.LEASE_REVOKED, Step.LEASE_OVER, Step.LEASE_OVER),
    ],
)
def test_each_ending_has_its_error(ending, own, shared):
    assert acquisition().answered(ending, 100.0) is own
    assert acquisition(own_ttl_s=None).answered(ending, 100.0) is shared


def test_a_request_has_the_remaining_wait():
    one = acquisition(30.0)

    assert one.wait_ms(100.0) == 30_000
    assert one.wait_ms(112.5) == 17_500
    assert one.wait_ms(131.0) == 0
    assert acquisition().wait_ms(500.0) is None
    assert acquisition(0).wait_ms(100.0) == 0


def test_without_answers_the_wait_has_a_limit():
    assert acquisition().limit_s(101.0) == 4.0
    assert acquisition(0).limit_s(101.0) == 4.0
    assert acquisition(30.0).limit_s(101.0) == 29.0


def test_the_client_waits_slightly_longer_than_the_store():
    endless, bounded = acquisition(), acquisition(30.0)
    for each in (endless, bounded):
        each.answered(QUEUED, 100.0)

    assert endless.limit_s(1e6) is None
    assert bounded.limit_s(129.0) == 6.0
    assert bounded.limit_s(136.0) == -1.0


def test_a_lost_lock_request_is_repeated_while_there_is_time():
    assert acquisition().may_ask_again(1e6)
    assert acquisition(30.0).may_ask_again(129.9)
    assert not acquisition(30.0).may_ask_again(130.0)
    assert acquisition(0).may_ask_again(104.9)
    assert not acquisition(0).may_ask_again(105.0)


def test_a_new_request_has_the_rest_of_the_wait():
    one = acquisition(30.0)
    one.answered(QUEUED, 100.0)
    one.asks_again(110.0)

    assert one.phase is Phase.ASKING
    assert one.wait_ms(110.0) == 20_000
    assert one.limit_s(110.0) == 20.0


def test_a_confirmation_gets_the_rest_of_the_wait_and_at_least_one_timeout():
    assert acquisition(30.0).confirm_limit_s(110.0) == 20.0
    assert acquisition(30.0).confirm_limit_s(129.0) == 5.0
    assert acquisition(0).confirm_limit_s(104.0) == acquisition().confirm_limit_s(104.0) == 5.0


def test_a_request_without_a_limit_outlasts_an_outage_only_after_it_was_queued():
    at_once, waited = acquisition(), acquisition()
    waited.answered(QUEUED, 100.0)
    for each in (at_once, waited):
        each.answered(GRANTED, 101.0)
    assert (at_once.outlasts_outage(106.0), waited.outlasts_outage(106.0)) == (False, True)


def test_a_request_with_a_limit_outlasts_an_outage_while_it_has_time():
    outlasts = acquisition(900.0).outlasts_outage
    assert [outlasts(now) for now in (100.1, 400.0, 999.8)] == [False, True, False]


def test_only_a_renewal_sent_after_the_grant_confirms_it():
    one = acquisition()
    one.answered(GRANTED, 104.0)

    for sent_at in (None, 103.0, 104.0):  # the first of a lease that came with the grant
        one.renewed(sent_at)
        assert one.phase is Phase.GRANTED
    one.renewed(104.1)
    assert one.phase is Phase.CONFIRMED


@pytest.mark.parametrize("ttl_s", [0.5, 3.0, 9.9, 10.0])
def test_a_grant_with_a_short_lease_of_its_own_needs_no_confirmation(ttl_s):
    one = acquisition(own_ttl_s=ttl_s)
    one.answered(GRANTED, 103.0)

    assert not one.needs_confirm
    assert LeaseClock(ttl_s, 103.0).deadline < 103.0 + ATTACH_S


def test_a_grant_with_a_long_or_shared_lease_needs_a_confirmation():
    assert acquisition(own_ttl_s=10.1).needs_confirm
    assert acquisition(own_ttl_s=None).needs_confirm


def test_a_loss_is_final():
    one = acquisition()
    one.lost()
    assert one.phase is Phase.ASKING  # what was never held cannot be lost
    one.answered(GRANTED, 100.0)

    one.lost()
    one.confirmed()
    assert one.phase is Phase.LOST
    one.released()
    assert one.phase is Phase.LOST


def test_a_released_lock_cannot_be_lost():
    one = acquisition()
    one.answered(GRANTED, 100.0)

    one.released()
    one.lost()
    assert one.phase is Phase.RELEASED


def test_a_release_is_retried_at_growing_intervals_up_to_a_limit():
    plan = ReleaseBackoff(10.0)

    assert [plan.pause_s(11.0, 1.0) for _ in range(7)] == [0.1, 0.2, 0.4, 0.8, 1.6, 2.0, 2.0]
    assert ReleaseBackoff(10.0).pause_s(11.0, 0.0) == 0.05
    assert plan.pause_s(9.9 + RELEASE_GIVE_UP_S, 0.5) is not None
    assert plan.pause_s(10.0 + RELEASE_GIVE_UP_S, 0.5) is None


def test_the_store_says_how_soon_a_grant_is_to_be_confirmed():
    one = acquisition()
    one.answered(replace(GRANTED, attach_s=3.0), 103.0)

    assert one.needs_confirm


def attempted(*delivered):
    one = acquisition()
    for is_delivered in delivered:
        one.attempt_started()
        if is_delivered:
            one.maybe_delivered()
    return one


@pytest.mark.parametrize(
    ("delivered", "must_cancel", "may_hold"),
    [
        ([False], False, True),
        ([False, False], True, True),
        ([True], True, True),
        ([False, True], True, True),
        ([True, True], True, False),
    ],
)
def test_the_attempts_of_a_request_decide_on_cancelling_and_confirming(
    delivered, must_cancel, may_hold
):
    one = attempted(*delivered)
    assert one.must_cancel(not_applied=False)
    assert (one.must_cancel(not_applied=True), one.may_hold_unconfirmed) == (must_cancel, may_hold)

    one.new_request(101.0)
    assert (one.must_cancel(not_applied=True), one.may_hold_unconfirmed) == (False, True)


@pytest.mark.parametrize(("is_delivered", "start"), [(True, 100.0), (False, 106.0)])
def test_a_lease_counts_from_the_first_call_that_may_have_created_it(is_delivered, start):
    one = attempted(is_delivered)
    one.call_failed(105.0)
    one.maybe_delivered()
    one.call_answered(106.0)
    assert one.lease_start == start

    one.stream_reopened()
    assert (one.lease_start, one.may_hold_unconfirmed) == (100.0, False)
