"""The checker of locks: two holders at a time, repeated and decreasing tokens are invalid."""

import pytest

from kvraft_chaos.checkers.locks import check_exclusion, check_tokens
from kvraft_chaos.checkers.verdict import Verdict
from tests.support.chaos.history_builder import HistoryBuilder

NAME = "lock/a"
TTL_MS = 1_000


def acquire(history, token, *, lease_id=None, name=NAME, at=None):
    """With `lease_id` on a lease granted just before, that nobody renews."""
    if at is not None:
        history.at(at)
    if lease_id is None:
        history.ok({"token": token}, "acquire", name, wait_ms=0, ttl_ms=TTL_MS)
        return
    history.ok({"lease_id": lease_id}, "grant", ttl_ms=TTL_MS)
    history.ok({"token": token}, "acquire", name, wait_ms=0, lease_id=lease_id)


def release(history, token, *, held=True, released=True, at=None):
    if at is not None:
        history.at(at)
    history.ok({"held": held, "released": released}, "release", NAME, token=token)


def exclusion(history):
    finding = check_exclusion(history.events)
    return finding.verdict, finding.sentence


def test_successive_holders_are_valid():
    history = HistoryBuilder()
    acquire(history, 1)
    release(history, 1)
    acquire(history, 2)
    release(history, 2, at=500)
    assert exclusion(history) == (
        Verdict.VALID,
        "2 grants of 1 locks, never two holders at once",
    )


@pytest.mark.parametrize(
    "evidence",
    [
        lambda history: release(history, 1, at=300),
        lambda history: release(history, 1, held=None, at=300),
        lambda history: history.at(300).ok({"held": True}, "check_fence", NAME, token=1),
        lambda history: history.at(200).ok({"held": True}, "hold", NAME, token=1, ms=100),
        lambda history: history.at(300).ok(
            {"mod_revision": 9}, "fenced_put", "k", value="v", lock=NAME, token=1
        ),
    ],
    ids=["clock at release", "store at release", "store", "clock after a while", "accepted write"],
)
def test_two_simultaneous_holders_are_invalid_whatever_shows_the_first(evidence):
    history = HistoryBuilder()
    acquire(history, 1)
    acquire(history, 2, at=100)
    evidence(history)
    release(history, 2, at=400)
    found, sentence = exclusion(history)
    assert found is Verdict.INVALID
    assert "at least 199 ms: token 1 (event 1) and token 2 (event 3)" in sentence


def test_findings_name_the_contradicting_events():
    history = HistoryBuilder()
    acquire(history, 1)
    acquire(history, 2, at=100)
    release(history, 1, at=300)
    release(history, 2)
    finding = check_exclusion(history.events)
    assert finding.key == NAME
    assert set(finding.contradiction) == set(range(8))


def test_the_owner_of_a_live_lease_is_a_holder():
    history = HistoryBuilder()
    acquire(history, 1, lease_id=7)  # granted at 0: safe until 950
    acquire(history, 2, at=800)
    release(history, 2, at=900)
    assert exclusion(history)[0] is Verdict.INVALID


@pytest.mark.parametrize("ends", ["release", "revoke", "time"])
def test_the_owner_of_a_lease_that_may_have_ended_is_no_holder(ends):
    history = HistoryBuilder()
    acquire(history, 1, lease_id=7)
    history.at(600)
    if ends == "release":
        history.send("release", NAME, token=1)
    elif ends == "revoke":
        history.send("revoke", lease_id=7)
    acquire(history, 2, at=1_000 if ends == "time" else 700)
    release(history, 2, at=1_100)
    assert exclusion(history)[0] is Verdict.VALID


@pytest.mark.parametrize(
    ("renewal", "verdict"), [(True, Verdict.INVALID), (None, Verdict.VALID), (False, Verdict.VALID)]
)
def test_only_answered_renewals_extend_a_hold(renewal, verdict):
    history = HistoryBuilder()
    acquire(history, 1, lease_id=7)
    keep = history.at(900).send("keep_alive", lease_id=7)
    if renewal is not None:
        history.end(keep, "ok", {"alive": renewal})
    acquire(history, 2, at=1_200)
    release(history, 2, at=1_300)
    assert exclusion(history)[0] is verdict


def test_a_grant_during_a_hold_is_invalid_even_if_it_was_lost_at_once():
    history = HistoryBuilder()
    acquire(history, 1)
    acquire(history, 2, at=100)
    release(history, 1, at=300)
    release(history, 2, held=False)
    assert exclusion(history)[0] is Verdict.INVALID


def test_two_clients_that_both_keep_using_a_lock_are_invalid():
    history = HistoryBuilder()
    early = history.send("acquire", NAME, wait_ms=500, ttl_ms=TTL_MS)
    acquire(history, 2)
    history.at(100).end(early, "ok", {"token": 1})
    release(history, 1, at=200)
    release(history, 2, at=300)
    assert exclusion(history)[0] is Verdict.INVALID


def test_every_earlier_holder_is_compared_and_not_only_the_first():
    history = HistoryBuilder()
    for token, at in ((1, 0), (2, 300)):
        acquire(history, token, at=at)
        release(history, token, at=at + 100)
    acquire(history, 3, at=500)
    acquire(history, 4, at=600)
    release(history, 3, at=700)
    assert exclusion(history)[0] is Verdict.INVALID


def test_a_grant_concurrent_with_a_hold_may_have_come_before_it():
    history = HistoryBuilder()
    early = history.send("acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    acquire(history, 2)
    history.at(100).end(early, "ok", {"token": 1})
    release(history, 2, at=300)
    assert exclusion(history)[0] is Verdict.VALID


def test_a_client_that_is_silent_may_have_lost_the_lock():
    history = HistoryBuilder()
    acquire(history, 1)
    history.send("release", NAME, token=1)
    acquire(history, 2, at=100)
    refused = "[STALE_FENCE]"
    history.fail(refused, "fenced_put", "k", value="v", lock=NAME, token=1)
    history.info("fenced_put", "k", value="v", lock=NAME, token=1)
    history.at(200).ok({"held": False}, "hold", NAME, token=1, ms=10)
    release(history, 1, held=False, released=False)
    history.info("check_fence", NAME, token=1)
    release(history, 2, at=300)
    assert exclusion(history)[0] is Verdict.VALID


def test_holders_of_different_locks_do_not_conflict():
    history = HistoryBuilder()
    acquire(history, 1)
    acquire(history, 2, name="lock/b")
    history.at(100).ok({"held": True}, "check_fence", NAME, token=1)
    history.ok({"held": True}, "check_fence", "lock/b", token=2)
    assert exclusion(history)[0] is Verdict.VALID


def test_a_long_hold_is_still_compared_after_a_short_one():
    history = HistoryBuilder()
    early = history.send("acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    acquire(history, 2)
    history.at(100).end(early, "ok", {"token": 1})  # lost by then, for all that is known
    acquire(history, 3, at=200)
    release(history, 2, at=300)
    found, sentence = exclusion(history)
    assert found is Verdict.INVALID
    assert "token 2 (event 2) and token 3 (event 5)" in sentence


def test_a_history_without_a_hold_is_unknown():
    history = HistoryBuilder()
    history.fail("LockTimeout", "acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    assert exclusion(history)[0] is Verdict.UNKNOWN
    assert check_tokens(history.events).verdict is Verdict.UNKNOWN


# -- tokens


def test_growing_tokens_are_valid_and_concurrent_ones_in_any_order():
    history = HistoryBuilder()
    first = history.send("acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    second = history.send("acquire", "lock/b", wait_ms=0, ttl_ms=TTL_MS)
    history.end(first, "ok", {"token": 2})
    history.end(second, "ok", {"token": 1})
    history.info("acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    acquire(history, 4)
    finding = check_tokens(history.events)
    assert finding.verdict is Verdict.VALID
    assert finding.sentence == "3 tokens, each larger than earlier ones"


@pytest.mark.parametrize("name", [NAME, "lock/b"])
def test_a_token_granted_twice_is_invalid_for_any_lock(name):
    history = HistoryBuilder()
    first = history.send("acquire", NAME, wait_ms=0, ttl_ms=TTL_MS)
    second = history.send("acquire", name, wait_ms=0, ttl_ms=TTL_MS)
    history.end(first, "ok", {"token": 3})
    history.end(second, "ok", {"token": 3})
    finding = check_tokens(history.events)
    assert finding.verdict is Verdict.INVALID
    assert "token 3 was granted twice" in finding.sentence
    assert finding.contradiction == (0, 2, 1, 3)


def test_a_smaller_token_after_a_larger_one_is_invalid():
    history = HistoryBuilder()
    acquire(history, 5)
    acquire(history, 9, name="lock/b")
    acquire(history, 6)
    finding = check_tokens(history.events)
    assert finding.verdict is Verdict.INVALID
    assert "token 6 of lock/a was requested after token 9 of lock/b" in finding.sentence
