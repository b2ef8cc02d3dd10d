"""The checker of locks with histories that users recorded, where fields may be missing."""

import pytest

from kvraft_chaos.checkers.user_histories import judge
from kvraft_chaos.checkers.verdict import Verdict, worst
from kvraft_chaos.history.events import Event, HistoryError
from kvraft_client import StaleFence
from kvraft_client.testing import History, assert_linearizable

VALID, INVALID, UNKNOWN = Verdict.VALID, Verdict.INVALID, Verdict.UNKNOWN
HAD, GIVEN_UP = ("acquire", None), ("release", None)


def history(*calls, times=None):
    """Calls one after the other: process, (f, argument), answer; an answer that is text failed."""
    events = []
    for process, (f, argument), answer in calls:
        kind = {str: "fail", type: "info"}.get(type(answer), "ok")
        value, error = (answer, None) if kind == "ok" else (None, str(answer))
        for type_, said, why in (("invoke", argument, None), (kind, value, error)):
            index = len(events)
            time = index if times is None else times[index]
            events.append(Event(index, time, process, type_, f, "job", said, why))
    return events


def verdict(*calls, times=None):
    return worst(each.verdict for each in judge(history(*calls, times=times), "lock"))


TWO_HOLD = (0, HAD, {"token": 1}), (1, HAD, {"token": 2}), (0, GIVEN_UP, None)
WRITE = ("fenced_put", {"value": "v", "token": 1, "lock": "job"})


@pytest.mark.parametrize(
    "calls",
    [
        [(0, HAD, {"token": 1}), (1, HAD, False), (0, GIVEN_UP, None)],
        [(0, HAD, {"token": 1}), (1, HAD, {"acquired": False}), (0, GIVEN_UP, None)],
        [*TWO_HOLD[:2], (0, GIVEN_UP, False)],
        [*TWO_HOLD[:2], (0, GIVEN_UP, {"released": False})],
        [*TWO_HOLD[:2], (0, WRITE, "StaleFence (STALE_FENCE): no"), (0, GIVEN_UP, None)],
        [TWO_HOLD[0], (0, GIVEN_UP, None), TWO_HOLD[1], (0, GIVEN_UP, None)],
        [TWO_HOLD[0], (0, GIVEN_UP, int), TWO_HOLD[1], (2, ("release", {"token": 1}), None)],
        [(0, HAD, {"token": 2}), (0, GIVEN_UP, None), (1, HAD, None), (1, GIVEN_UP, None)],
    ],
    ids=["not had", "told so", "lost", "told so too", "refused", "twice", "asked twice", "mixed"],
)
def test_a_failed_acquisition_is_no_hold(calls):
    assert verdict(*calls) is VALID


@pytest.mark.parametrize(
    ("call", "words"),
    [
        ((0, ("fenced_put", None), {}), "event 2: fenced_put needs 'token'"),
        ((0, ("fenced_put", {"token": None}), {}), "event 2: token must be an integer, not None"),
        (
            (0, ("fenced_put", {"token": 1, "lock": 7}), {}),
            "event 2: fenced_put: 'lock' must be a string",
        ),
        ((0, ("hold", {"token": 1}), {"held": True}), "event 2: hold needs 'ms'"),
        ((0, ("check_fence", {"token": 1}), None), "event 3: check_fence needs 'held'"),
        (
            (0, ("acquire", {"lease_id": []}), None),
            "event 2: acquire: 'lease_id' must be an integer",
        ),
    ],
)
def test_a_missing_or_malformed_field_is_named(call, words):
    with pytest.raises(HistoryError, match=words):
        verdict(TWO_HOLD[0], call)


def test_accepting_a_token_of_another_holder_is_invalid():
    write = (0, ("fenced_put", {"value": "v", "token": 7, "lock": "job"}), {})
    findings = judge(history(TWO_HOLD[0], write, TWO_HOLD[2]), "lock")
    words = "token 7 of job was accepted (event 3) while token 1 held the lock"
    assert words in [each.sentence for each in findings if each.verdict is INVALID]


def test_two_holders_are_invalid_even_with_equal_timestamps():
    assert verdict(*TWO_HOLD) is INVALID
    assert verdict(*TWO_HOLD, times=[5] * 6) is INVALID
    with pytest.raises(HistoryError, match="event 3: its time is 2 ns earlier"):
        verdict(*TWO_HOLD, times=[1, 2, 5, 3, 6, 7])


def test_a_release_after_an_unknown_outcome_needs_its_token():
    unknown = (0, ("put", None), int)  # from here on the same thread is process 2
    silent, told = (2, GIVEN_UP, None), (2, ("release", {"token": 1}), None)

    assert verdict(TWO_HOLD[0], unknown, TWO_HOLD[1], silent) is UNKNOWN
    assert verdict(TWO_HOLD[0], unknown, TWO_HOLD[1], told) is INVALID
    assert verdict(TWO_HOLD[0], unknown, told, TWO_HOLD[1]) is VALID


def test_a_token_is_a_number():
    with pytest.raises(HistoryError, match="event 1: token must be an integer, not '9'"):
        verdict((0, HAD, {"token": "9"}))


def test_a_recorded_refusal_by_the_store_is_recognised():
    recorded = History()
    with recorded.call("acquire", "job") as call:
        call.result = {"token": 1}
    with pytest.raises(StaleFence), recorded.call("fenced_put", "k", WRITE[1]):
        raise StaleFence("no")
    with recorded.call("fenced_put", "k", WRITE[1]):
        pass
    with pytest.raises(AssertionError, match="after event 3 showed that it was stale"):
        assert_linearizable(recorded, model="lock")
