"""The decisions of a call on a virtual clock: nothing here touches the network."""

from itertools import cycle

import pytest

from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Effect, Failure, Outcome, may_retry
from kvraft_client._policy.retry import Attempts, RetrySettings


def failure(endpoint="a:1", *, code="UNAVAILABLE", sent=True, **more):
    return Failure(code, "text", endpoint, sent, **more)


def no_quorum(endpoint="a:1"):
    return failure(endpoint, reason="NO_QUORUM", outcome=Outcome.NOT_APPLIED)


def always(value):
    return lambda: value


@pytest.mark.parametrize(
    ("effect", "given", "outcome"),
    [
        (Effect.READ, failure(), Outcome.NOT_APPLIED),
        (Effect.READ, failure(reason="UNKNOWN_RESULT", outcome=Outcome.UNKNOWN), "NOT_APPLIED"),
        (Effect.MUTATION, failure(), Outcome.UNKNOWN),
        (Effect.MUTATION, failure(code="INVALID_ARGUMENT"), Outcome.UNKNOWN),
        (Effect.MUTATION, failure(sent=False), Outcome.NOT_APPLIED),
        (Effect.MUTATION, failure(reason="NEW_REASON"), Outcome.UNKNOWN),
        (Effect.MUTATION, no_quorum(), Outcome.NOT_APPLIED),
        (Effect.REPEATABLE, failure(code="DEADLINE_EXCEEDED"), Outcome.UNKNOWN),
    ],
)
def test_each_failure_has_its_outcome(effect, given, outcome):
    assert outcome == given.outcome_of(effect)


@pytest.mark.parametrize(
    ("effect", "given", "wanted"),
    [
        (Effect.MUTATION, failure(), False),
        (Effect.MUTATION, failure(code="DEADLINE_EXCEEDED"), False),
        (Effect.MUTATION, failure(reason="UNKNOWN_RESULT", outcome=Outcome.UNKNOWN), False),
        (Effect.MUTATION, failure(sent=False), True),
        (Effect.MUTATION, no_quorum(), True),
        (Effect.MUTATION, failure(reason="LEASE_NOT_FOUND", outcome=Outcome.NOT_APPLIED), False),
        (Effect.MUTATION, failure(reason="NO_SPACE", outcome=Outcome.NOT_APPLIED), False),
        (
            Effect.MUTATION,
            failure(reason="NO_SPACE", outcome=Outcome.NOT_APPLIED, retry_after_ms=9),
            True,
        ),
        (Effect.READ, failure(), True),
        (Effect.READ, failure(code="INVALID_ARGUMENT"), False),
        (Effect.READ, failure(code="OUT_OF_RANGE", reason="FUTURE"), False),
        (Effect.READ, failure(reason="UNKNOWN_RESULT", outcome=Outcome.UNKNOWN), True),
        (Effect.REPEATABLE, failure(code="DEADLINE_EXCEEDED"), True),
    ],
)
def test_each_failure_allows_certain_retries(effect, given, wanted):
    assert wanted is may_retry(given, effect)


def test_an_untried_endpoint_is_tried_at_once_and_then_there_is_a_pause():
    endpoints = Endpoints(["a:1", "b:1", "c:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 5.0, RetrySettings())

    waits, asked = [], []
    for _ in range(4):
        asked.append(attempts.endpoint(endpoints, 0.0))
        waits.append(attempts.failed(no_quorum(asked[-1]), endpoints, 0.0, always(0.5)))

    assert {"a:1", "b:1", "c:1"} == set(asked[:3])
    assert waits == [0.0, 0.0, 0.01, 0.0]


def test_the_pause_doubles_has_full_jitter_and_a_bound():
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.READ, 0.0, 100.0, RetrySettings())

    waits = [attempts.failed(failure(), endpoints, 0.0, always(1.0)) for _ in range(6)]
    none = attempts.failed(failure(), endpoints, 0.0, always(0.0))

    assert waits == [0.02, 0.04, 0.08, 0.16, 0.2, 0.2]
    assert none == 0.0


def test_an_unresponsive_node_is_not_awaited_until_the_deadline():
    """It may be starting, so it is tried more than once."""
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 60.0, RetrySettings())
    silent = failure(reason="MEMBER_SILENT", outcome=Outcome.NOT_APPLIED, retry_after_ms=100)
    waits = [attempts.failed(silent, endpoints, 0.0, always(0.5)) for _ in range(10)]
    assert waits == [0.1] * 9 + [None]


@pytest.mark.parametrize(
    ("other", "settings", "is_brief"),
    [
        ("WRONG_VERSION_NUMBER", RetrySettings(), True),
        ("Connection refused", RetrySettings(), False),
        ("WRONG_VERSION_NUMBER", RetrySettings(awaits_settings=True), False),
    ],
)
def test_a_call_ends_early_if_its_tls_settings_fit_no_endpoint(other, settings, is_brief):
    endpoints = Endpoints(["a:1", "b:1"], 5.0)
    attempts, waited = Attempts(Effect.READ, 0.0, 60.0, settings), 0.0
    causes = cycle([("a:1", "CERTIFICATE_VERIFY_FAILED"), ("b:1", other)])
    for endpoint, cause in causes:
        misfit = Failure("UNAVAILABLE", cause, endpoint, sent=False)
        wait = attempts.failed(misfit, endpoints, waited, always(1.0))
        if wait is None:
            break
        waited += wait

    assert (waited < 2.0) == is_brief


def test_an_endpoint_where_nobody_listens_hides_no_other_reason():
    endpoints = Endpoints(["a:1", "b:1"], 5.0)
    attempts = Attempts(Effect.READ, 0.0, 60.0, RetrySettings())

    def reported(endpoint, cause):
        unreached = Failure("UNAVAILABLE", cause, endpoint, sent=False)
        attempts.failed(unreached, endpoints, 0.0, always(1.0))
        return attempts.last.message

    assert reported("a:1", "CERTIFICATE_VERIFY_FAILED") == "CERTIFICATE_VERIFY_FAILED"
    assert reported("b:1", "Connection refused") == "CERTIFICATE_VERIFY_FAILED"
    assert reported("a:1", "Connection refused") == "Connection refused"


def test_a_call_ends_early_if_only_a_pause_would_be_left():
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.READ, 0.0, 1.0, RetrySettings())

    assert attempts.failed(failure(), endpoints, 0.98, always(1.0)) is None
    assert attempts.limit(2.0) == 0.0


def test_a_refused_mutation_is_not_sent_again_when_too_little_time_is_left():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 5.0, RetrySettings())

    assert attempts.limit(4.95) == 0.0  # nor is a first attempt, after a slow connection
    assert attempts.limit(4.85) == pytest.approx(0.15)
    assert attempts.failed(no_quorum(), endpoints, 4.85, always(0.0)) == 0.0
    assert attempts.limit(4.89) == pytest.approx(0.11)
    assert attempts.limit(4.91) == 0.0
    assert attempts.failed(no_quorum(), endpoints, 4.91, always(0.0)) is None


def test_the_retry_budget_ends_a_call_even_without_pauses():
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.READ, 0.0, 1.0, RetrySettings())

    count = 0
    while attempts.failed(failure(), endpoints, 0.0, always(0.0)) is not None:
        count += 1
        assert count < 1_000

    assert count == 26


def test_overload_waits_as_long_as_the_store_says_and_does_not_go_elsewhere():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 5.0, RetrySettings())
    busy = failure(reason="OVERLOAD", outcome=Outcome.NOT_APPLIED, retry_after_ms=700)

    assert attempts.failed(busy, endpoints, 0.0, always(0.5)) == 0.7


def test_a_read_leaves_time_for_another_endpoint_and_a_mutation_waits_for_its_answer():
    read = Attempts(Effect.READ, 0.0, 5.0, RetrySettings())
    mutation = Attempts(Effect.MUTATION, 0.0, 5.0, RetrySettings())

    assert read.limit(1.0) == 1.5
    assert mutation.limit(1.0) == 4.0
    assert read.probe_limit(4.5) == 0.5


def test_reaching_an_endpoint_gets_half_of_the_time_until_it_is_the_last_one():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 1.0, RetrySettings())

    first = attempts.endpoint(endpoints, 0.0)
    assert (attempts.probe_limit(0.0), attempts.request_limit(0.0, 3.0)) == (0.5, 0.5)
    assert attempts.limit(0.0) == 1.0
    attempts.failed(failure(first, sent=False), endpoints, 0.5, lambda: 0.5)

    assert attempts.endpoint(endpoints, 0.5) != first
    assert (attempts.probe_limit(0.5), attempts.request_limit(0.5, 3.0)) == (0.5, 0.5)


def test_clients_that_start_together_do_not_all_leave_a_slow_node_at_once():
    """The first node answers after 1.5 s; callers with less time left try another one."""
    slow_s, clients = 1.5, 1_000
    moments = []
    for number in range(clients):
        endpoints = Endpoints(["a:1", "b:1", "c:1"], 2.0)
        attempts = Attempts(Effect.READ, 0.0, 5.0, RetrySettings())
        assert attempts.endpoint(endpoints, 0.0) == "a:1"
        limit_s = attempts.probe_limit(0.0, endpoints.patience(number / clients))
        if limit_s < slow_s:
            moments.append(int(limit_s * 10))

    assert len(moments) <= clients / 2
    assert max(map(moments.count, moments)) <= clients / 10


def test_a_probe_is_short_if_the_cluster_is_known_or_time_is_short():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)

    def limit_s(timeout_s):
        attempts = Attempts(Effect.READ, 0.0, timeout_s, RetrySettings())
        return attempts.probe_limit(0.0, endpoints.patience(0.9))

    assert (limit_s(10.0), limit_s(3.0), limit_s(2.0), limit_s(0.5)) == (1.9, 1.5, 1.0, 0.5)
    endpoints.answered("a:1", "na", 1, now=0.0)
    assert limit_s(10.0) == 1.0


def test_the_next_attempt_after_a_timeout_has_twice_the_time():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)
    attempts = Attempts(Effect.READ, 0.0, 10.0, RetrySettings())
    late = failure(code="DEADLINE_EXCEEDED")
    attempts.limit(0.0)
    attempts.failed(no_quorum(), endpoints, 1.1, always(0.0))

    assert attempts.limit(1.1) == 1.5, "it was answered"
    attempts.failed(late, endpoints, 2.6, always(0.0))
    attempts.failed(failure(code="DEADLINE_EXCEEDED", sent=False), endpoints, 3.6, always(0.0))
    assert attempts.limit(3.6) == 3.0, "connecting is no attempt"
    attempts.failed(late, endpoints, 6.6, always(0.0))
    assert attempts.limit(6.6) == pytest.approx(3.4)


def test_an_error_of_the_store_is_reported_rather_than_a_later_connection_error():
    endpoints = Endpoints(["a:1", "b:1"], 2.0)
    attempts = Attempts(Effect.MUTATION, 0.0, 1.0, RetrySettings())
    attempts.failed(no_quorum("a:1"), endpoints, 0.0, always(0.5))

    assert attempts.failed(failure("b:1", sent=False), endpoints, 2.0, always(0.5)) is None
    assert attempts.last == no_quorum("a:1")
    assert attempts.outcome is Outcome.NOT_APPLIED


def test_one_unknown_attempt_makes_the_whole_call_unknown():
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.REPEATABLE, 0.0, 1.0, RetrySettings())
    attempts.failed(failure(), endpoints, 0.0, always(0.5))

    assert attempts.failed(failure(sent=False), endpoints, 2.0, always(0.5)) is None
    assert attempts.outcome is Outcome.UNKNOWN


def test_a_refused_repeatable_call_was_not_applied():
    endpoints = Endpoints(["a:1"], 2.0)
    attempts = Attempts(Effect.REPEATABLE, 0.0, 1.0, RetrySettings())
    attempts.failed(failure(), endpoints, 0.0, always(0.5))
    gone = failure(reason="LEASE_NOT_FOUND", outcome=Outcome.NOT_APPLIED)

    assert attempts.failed(gone, endpoints, 0.1, always(0.5)) is None
    assert (attempts.last, attempts.outcome) == (gone, Outcome.NOT_APPLIED)
