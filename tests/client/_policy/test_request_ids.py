"""Identities and budgets on a virtual clock."""

import pytest

from kvraft_client._policy.contention import conflict_pause
from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Effect, Failure, Outcome
from kvraft_client._policy.request_ids import SessionIdentity, Sessions, SessionWindow
from kvraft_client._policy.retry import OWN_TRIES, Attempts, RetryBudget, RetrySettings


def failure(reason=None, outcome=None, *, sent=True):
    return Failure("UNAVAILABLE", "text", "a:1", sent, reason=reason, outcome=outcome)


LOST = failure()
REFUSED = Outcome.NOT_APPLIED


def attempts(timeout_s=5.0, **options):
    return Attempts(Effect.IDENTIFIED, 0.0, timeout_s, RetrySettings(), **options)


def fail(call, failed, now=0.0):
    return call.failed(failed, Endpoints(["a:1"], 2.0), now, lambda: 0.0)


@pytest.mark.parametrize(
    ("before", "last", "outcome"),
    [
        (None, failure("SESSION_EXPIRED", Outcome.UNKNOWN), "NOT_APPLIED"),
        (LOST, failure("SESSION_EXPIRED", Outcome.UNKNOWN), "UNKNOWN"),
        (failure("NO_QUORUM", REFUSED), failure("SESSION_EXPIRED", Outcome.UNKNOWN), "NOT_APPLIED"),
        (LOST, failure("INVARIANT", REFUSED), "NOT_APPLIED"),
        (LOST, failure("ABANDONED", REFUSED), "NOT_APPLIED"),
        (LOST, failure("NO_SPACE", REFUSED), "UNKNOWN"),
        (LOST, failure("SOME_NEW_REASON", REFUSED), "UNKNOWN"),
        (None, failure("SOME_NEW_REASON", Outcome.UNKNOWN), "UNKNOWN"),
        (None, failure("SOME_NEW_REASON", REFUSED), "NOT_APPLIED"),
    ],
)
def test_a_refusal_settles_earlier_copies_only_for_some_reasons(before, last, outcome):
    call = attempts()
    if before is not None:
        assert fail(call, before) is not None

    assert fail(call, last) is None
    assert call.outcome == outcome


def test_a_request_id_is_not_sent_again_after_its_retention():
    call = attempts(timeout_s=1_000.0)
    assert call.limit(10.0) > 0
    assert fail(call, LOST, now=11.0) is not None
    assert call.limit(310.0) > 0
    assert fail(call, LOST, now=311.0) is None
    assert call.limit(311.0) == 0.0


def test_the_effect_may_date_from_the_first_unanswered_copy():
    call = attempts()
    call.limit(1.0)
    fail(call, failure("NO_QUORUM", REFUSED), now=1.1)
    assert call.maybe_applied_at is None
    call.limit(2.0)
    fail(call, LOST, now=2.1)
    call.limit(3.0)
    fail(call, LOST, now=3.1)

    assert call.maybe_applied_at == 2.0


def test_retries_of_all_callers_are_paced_and_not_failed():
    budget = RetryBudget(burst=2, per_second=10.0)

    assert [budget.take(0.0) for _ in range(4)] == [0.0, 0.0, 0.1, 0.2]
    assert budget.take(0.3) == 0.0
    assert budget.take(100.0) == 0.0


OVERLOAD = failure("OVERLOAD", REFUSED)


def test_a_call_refused_for_overload_waits_for_its_share_of_the_budget():
    budget = RetryBudget(burst=1, per_second=2.0)

    assert fail(attempts(shared=budget), OVERLOAD) == 0.0
    assert fail(attempts(shared=budget), OVERLOAD) == 0.5
    assert fail(attempts(timeout_s=0.9, shared=budget), OVERLOAD) is None


def test_calls_that_give_up_do_not_delay_a_patient_call():
    budget = RetryBudget(burst=1, per_second=2.0)

    for _ in range(1_000):
        fail(attempts(timeout_s=5.0, shared=budget), OVERLOAD)

    assert fail(attempts(timeout_s=600.0, shared=budget), OVERLOAD) == 5.0


def test_steady_retries_delay_a_patient_call_by_at_most_their_timeout():
    """Calls with a timeout of 5 s arrive four times as fast as the budget's tokens."""
    budget, waits = RetryBudget(burst=1, per_second=2.0), []

    def refuse(now, timeout_s):
        call = Attempts(Effect.IDENTIFIED, now, timeout_s, RetrySettings(), shared=budget)
        return fail(call, OVERLOAD, now)

    for number in range(1, 801):
        refuse(number / 8, 5.0)
        if number % 81 == 0:
            waits.append(refuse(number / 8, 600.0))

    assert 4.5 <= min(waits) <= max(waits) <= 5.0 + 0.5  # 0.5 s for the call's own token


def test_retries_during_an_election_do_not_use_the_shared_budget():
    """Otherwise the last of 256 callers would wait for a second after the election."""
    budget = RetryBudget(burst=0, per_second=2.0)

    for _ in range(100):
        call = attempts(shared=budget)
        assert [fail(call, LOST) for _ in range(OWN_TRIES)] == [0.0] * OWN_TRIES

    assert fail(call, LOST) == 0.5


def test_sequences_are_acknowledged_in_order():
    window = SessionWindow(7, 8)
    first, second, third = window.take(), window.take(), window.take()
    assert [each.identity.sequence for each in (first, second, third)] == [1, 2, 3]
    window.settled(2)
    assert window.take().first_unacked == 1
    window.settled(1)
    assert window.take().first_unacked == 3


def test_the_window_is_halved_while_outcomes_are_unresolved():
    window = SessionWindow(7, 8)
    for _ in range(8):
        assert window.has_room
        window.take()
    assert not window.has_room
    window.settled(1)
    assert window.has_room
    window.unresolved(2)
    assert not window.has_room
    for sequence in range(2, 7):
        window.settled(sequence)
    assert window.has_room


def test_a_former_session_is_kept_while_it_has_open_requests():
    sessions = Sessions()
    assert sessions.take() is None
    sessions.opened(1, 8)
    open_one = sessions.take().identity
    sessions.unresolved(open_one)
    sessions.opened(2, 8)

    assert sessions.take().identity == SessionIdentity(2, 1)
    assert sessions.finished() == []
    sessions.settled(SessionIdentity(2, 1))
    assert sessions.finished() == [2]
    sessions.settled(open_one)
    assert sessions.finished() == [1, 2]


def test_only_the_current_session_can_be_replaced():
    sessions = Sessions()
    sessions.opened(1, 8)
    sessions.opened(2, 8)
    sessions.expired(1)
    assert sessions.take().identity.session_id == 2
    sessions.expired(2)
    assert sessions.take() is None


def test_the_pause_after_a_conflict_doubles_up_to_a_bound():
    assert [conflict_pause(number, 1.0) for number in (0, 1, 2, 30)] == [0.002, 0.004, 0.008, 0.25]
    assert conflict_pause(5, 0.0) == 0.0
