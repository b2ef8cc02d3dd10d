"""The checker of fences: an accepted stale token and a refused valid one are invalid."""

import pytest

from kvraft_chaos.checkers.locks import check_fences
from kvraft_chaos.checkers.verdict import Verdict
from tests.support.chaos.history_builder import HistoryBuilder

NAME, KEY = "lock/a", "guarded/lock/a"
STALE = "StaleFence: token 1 is not valid [STALE_FENCE, endpoint n1]"


def acquire(history, token, **argument):
    argument = argument or {"ttl_ms": 1_000}
    history.ok({"token": token}, "acquire", NAME, wait_ms=0, **argument)


def write(history, token, revision, value="v"):
    history.ok({"mod_revision": revision}, "fenced_put", KEY, value=value, lock=NAME, token=token)


def refused(history, token):
    history.fail(STALE, "fenced_put", KEY, value="r", lock=NAME, token=token)


def release(history, token, *, released=True):
    history.ok({"held": True, "released": released}, "release", NAME, token=token)


def verdict(history):
    finding = check_fences(history.events)
    return finding.verdict, finding.sentence


def test_writes_of_successive_holders_are_valid():
    history = HistoryBuilder()
    acquire(history, 1)
    write(history, 1, 2, "a")
    release(history, 1)
    acquire(history, 2)
    write(history, 2, 3, "b")
    refused(history, 1)
    history.ok({"held": False}, "check_fence", NAME, token=1)
    assert verdict(history) == (
        Verdict.VALID,
        "2 fenced writes accepted, 1 correctly rejected as stale",
    )


def test_a_history_without_writes_is_unknown():
    assert verdict(HistoryBuilder())[0] is Verdict.UNKNOWN


def test_a_smaller_token_at_a_higher_revision_is_invalid():
    """Even where the two were sent at one time, and the answers do not tell which came first."""
    history = HistoryBuilder()
    late = history.send("fenced_put", KEY, value="late", lock=NAME, token=1)
    acquire(history, 2)
    write(history, 2, 5, "new")
    history.end(late, "ok", {"mod_revision": 6})
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "revision 6" in sentence
    assert "a stale token was accepted" in sentence


@pytest.mark.parametrize(
    ("logged", "expected"),
    [
        ([(5, KEY, "new"), (6, KEY, "late")], Verdict.INVALID),
        ([(4, KEY, "late"), (5, KEY, "new")], Verdict.VALID),
        ([(5, KEY, "new")], Verdict.VALID),
    ],
    ids=["after it", "before it", "never"],
)
def test_an_unknown_write_is_settled_by_the_log(logged, expected):
    history = HistoryBuilder()
    acquire(history, 1)
    history.info("fenced_put", KEY, value="late", lock=NAME, token=1)
    acquire(history, 2)
    write(history, 2, 5, "new")
    history.log("guarded/", *logged)
    assert verdict(history)[0] is expected


def test_a_write_is_invalid_after_a_newer_token_was_granted():
    history = HistoryBuilder()
    acquire(history, 1)
    acquire(history, 2)
    write(history, 1, 2)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "token 1 of lock/a was accepted (event 5) after event 3 showed" in sentence


@pytest.mark.parametrize(
    "over",
    [
        release,
        lambda history, token: release(history, token, released=False),
        refused,
        lambda history, token: history.ok({"held": False}, "check_fence", NAME, token=token),
    ],
    ids=["released", "not held at release", "refused", "checked"],
)
def test_a_write_is_invalid_after_its_token_was_reported_as_released(over):
    history = HistoryBuilder()
    acquire(history, 1)
    over(history, 1)
    write(history, 1, 2)
    assert verdict(history)[0] is Verdict.INVALID


def test_a_token_that_becomes_valid_again_is_invalid():
    history = HistoryBuilder()
    acquire(history, 1)
    write(history, 1, 2)
    release(history, 1)
    history.ok({"held": True}, "check_fence", NAME, token=1)
    assert verdict(history)[0] is Verdict.INVALID


def test_an_unknown_release_ends_no_token():
    history = HistoryBuilder()
    acquire(history, 1)
    release(history, 1, released=None)
    history.info("release", NAME, token=1)
    write(history, 1, 2)
    assert verdict(history)[0] is Verdict.VALID


def test_a_write_sent_before_the_newer_token_was_known_is_valid():
    history = HistoryBuilder()
    acquire(history, 1)
    early = history.send("fenced_put", KEY, value="e", lock=NAME, token=1)
    acquire(history, 2)
    history.end(early, "ok", {"mod_revision": 2})
    assert verdict(history)[0] is Verdict.VALID


def test_a_refusal_before_the_end_of_the_lease_is_invalid():
    history = HistoryBuilder()
    history.ok({"lease_id": 7}, "grant", ttl_ms=1_000)
    acquire(history, 1, lease_id=7)
    history.at(600)
    refused(history, 1)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "at least 349 ms before the lock could expire" in sentence


@pytest.mark.parametrize("ms", [960, 1_500])
def test_a_refusal_after_the_lease_may_have_ended_is_valid(ms):
    history = HistoryBuilder()
    history.ok({"lease_id": 7}, "grant", ttl_ms=1_000)
    acquire(history, 1, lease_id=7)
    history.at(ms)
    refused(history, 1)
    assert verdict(history)[0] is Verdict.VALID


def test_a_refusal_while_the_client_holds_the_lock_is_invalid():
    history = HistoryBuilder()
    acquire(history, 1)
    refused(history, 1)
    history.at(500)
    release(history, 1)
    assert verdict(history)[0] is Verdict.INVALID


def test_a_failure_for_another_reason_is_no_refusal():
    history = HistoryBuilder()
    acquire(history, 1)
    history.fail("Unreachable: [UNREACHABLE]", "fenced_put", KEY, value="u", lock=NAME, token=1)
    write(history, 1, 2)
    assert verdict(history)[0] is Verdict.VALID


@pytest.mark.parametrize(
    ("logged", "word"),
    [
        ([(2, KEY, "v"), (3, KEY, "r")], "'r' of guarded/lock/a was refused"),
        ([], "but is not in the log"),
        ([(2, KEY, "v"), (3, KEY, "g")], "which no client wrote"),
        ([(2, KEY, "v"), (3, KEY, "v")], "is logged at revision 3"),
    ],
    ids=["refused", "accepted", "nobody's", "twice"],
)
def test_a_write_logged_at_another_revision_is_invalid(logged, word):
    history = HistoryBuilder()
    acquire(history, 1)
    write(history, 1, 2)
    release(history, 1)
    refused(history, 1)
    history.log("guarded/", *logged)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert word in sentence


@pytest.mark.parametrize(
    ("logged", "expected"), [([(2, KEY, "u")], Verdict.INVALID), ([], Verdict.VALID)]
)
def test_an_unknown_write_after_the_end_of_its_token_must_not_be_in_the_log(logged, expected):
    history = HistoryBuilder()
    acquire(history, 1)
    release(history, 1)
    history.info("fenced_put", KEY, value="u", lock=NAME, token=1)
    history.log("guarded/", *logged)
    assert verdict(history)[0] is expected


def test_missing_fields_constrain_nothing():
    history = HistoryBuilder()
    acquire(history, 1)
    history.ok(None, "fenced_put", KEY, lock=NAME, token=1)
    assert verdict(history)[0] is Verdict.VALID
