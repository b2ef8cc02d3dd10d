"""The checker of locks with histories that users recorded, where fields may be missing."""

from dataclasses import replace

import pytest

from kvraft_chaos.checkers.user_histories import judge, not_compared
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
        [*TWO_HOLD[:2], (0, GIVEN_UP, "LockLost")],
        [*TWO_HOLD[:2], (0, GIVEN_UP, int)],
        [*TWO_HOLD[:2], (0, WRITE, "StaleFence (STALE_FENCE): no"), (0, GIVEN_UP, None)],
        [TWO_HOLD[0], (0, GIVEN_UP, None), TWO_HOLD[1], (0, GIVEN_UP, None)],
        [TWO_HOLD[0], (0, GIVEN_UP, int), TWO_HOLD[1], (2, ("release", {"token": 1}), None)],
        [(0, HAD, {"token": 2}), (0, GIVEN_UP, None), (1, HAD, None), (1, GIVEN_UP, None)],
    ],
    ids=["not had", "told so", "lost", "crashed", "refused", "twice", "asked twice", "mixed"],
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


@pytest.mark.parametrize("result", [False, {"released": False}, {"held": False, "released": False}])
def test_a_release_that_returns_false_excuses_no_overlap(result):
    finding, _ = judge(history(*TWO_HOLD[:2], (0, GIVEN_UP, result)), "lock")

    assert finding.verdict is INVALID
    assert all(each in finding.sentence for each in ("ttl_ms", "fail", "info"))
    assert verdict(TWO_HOLD[0], (0, GIVEN_UP, result), TWO_HOLD[1]) is VALID
    assert verdict(*TWO_HOLD[:2], (0, GIVEN_UP, "Unavailable"), (0, GIVEN_UP, result)) is VALID


def test_an_overlap_without_a_release_needs_a_crash():
    assert verdict(*TWO_HOLD[:2]) is UNKNOWN
    assert verdict(TWO_HOLD[0], (0, ("put", None), int), TWO_HOLD[1]) is VALID
    assert verdict(TWO_HOLD[0], (2, ("put", None), int), TWO_HOLD[1]) is UNKNOWN


@pytest.mark.parametrize(
    ("argument", "releases", "early"),
    [
        ({"ttl_ms": 5_000}, [], UNKNOWN),
        ({"ttl_ms": 5_000}, [(0, GIVEN_UP, False)], INVALID),
        ({"lease_id": 7}, [], INVALID),
    ],
)
def test_a_ttl_allows_an_overlap_once_it_has_run_out(argument, releases, early):
    grant = 0, ("grant", {"ttl_ms": 5_000}), {"lease_id": 7}
    calls = grant, (0, ("acquire", argument), {"token": 1}), TWO_HOLD[1], *releases

    assert verdict(*calls, times=[0] * 5 + [5 * 10**9] * 3) is VALID
    assert verdict(*calls, times=[0] * 5 + [4 * 10**9] * 3) is early


def test_a_reentrant_lock_without_tokens_is_valid():
    assert verdict(*[(0, HAD, True)] * 2, *[(0, GIVEN_UP, True)] * 2, (1, HAD, True)) is VALID


def test_a_later_grant_to_the_holder_excuses_no_overlap():
    anns_turn, bobs_turn = ([(process, HAD, True), (process, GIVEN_UP, True)] for process in (0, 1))

    assert verdict((0, HAD, True), *bobs_turn, *anns_turn) is UNKNOWN
    assert verdict((0, HAD, True), *anns_turn, *bobs_turn) is VALID


def test_a_hold_ends_at_its_release_if_only_the_release_records_a_token():
    release = 0, ("release", {"token": 1}), True

    assert verdict((0, HAD, True), (1, HAD, True), release) is UNKNOWN
    assert verdict((0, HAD, True), release, (1, HAD, True)) is VALID


@pytest.mark.parametrize(("token", "expected"), [(1, INVALID), (3, VALID)])
def test_a_grant_without_a_token_does_not_hide_the_order_of_the_others(token, expected):
    grants = {"token": 2}, True, {"token": token}
    calls = [call for grant in grants for call in ((0, HAD, grant), (0, GIVEN_UP, True))]

    assert verdict(*calls) is expected


@pytest.mark.parametrize(
    ("other", "expected"), [("other", VALID), ("job", INVALID), ("~probe/lock-0", INVALID)]
)
@pytest.mark.parametrize("token", [1, 101])
def test_only_a_chaos_run_orders_the_tokens_of_different_locks(other, token, expected):
    events = history((0, HAD, {"token": 101}), (0, GIVEN_UP, True), (0, HAD, {"token": token}))
    events[4:] = [replace(each, key=other) for each in events[4:]]

    assert worst(each.verdict for each in judge(events, "lock")) is expected


def test_only_a_probe_may_record_a_lock_in_a_register_call():
    events = history((0, ("get", {"lock": "job"}), {"value": None, "token": 1}))

    assert len(not_compared(events, "register")) == 2
    assert not not_compared([replace(each, key="~probe/0") for each in events], "register")
