"""The checker of leases: early ends, and keys deleted separately or not at all, are invalid."""

import pytest

from kvraft_chaos.checkers.leases import LATE_MS, check_lease_keys, check_lease_times
from kvraft_chaos.checkers.verdict import Verdict
from tests.support.chaos.history_builder import HistoryBuilder

PREFIX, HEALED = "lease/", "lease/healed/"
KEYS = ("lease/0-0/0", "lease/0-0/1")
TTL_MS = 1_000
ENDED = [(4, KEYS[0], None), (4, KEYS[1], None)]


def value(key):
    return f"{key} of 7"


WRITTEN = [(2, KEYS[0], value(KEYS[0])), (3, KEYS[1], value(KEYS[1]))]


def granted(keys=KEYS, lease_id=7):
    """Sent at 0, answered at 1; then its keys, at revisions 2 and 3."""
    history = HistoryBuilder()
    history.ok({"lease_id": lease_id}, "grant", ttl_ms=TTL_MS)
    for revision, key in enumerate(keys, 2):
        put = history.send("put_leased", key, value=value(key), lease_id=lease_id)
        history.end(put, "ok", {"mod_revision": revision})
    return history


def looked(history, key, *, sent, ended, there):
    look = history.at(sent).send("get", key)
    found = {"value": value(key), "mod_revision": 2} if there else {"value": None}
    history.at(ended).end(look, "ok", found)


def kept(history, *, sent, ended, alive=True):
    keep = history.at(sent).send("keep_alive", lease_id=7)
    history.at(ended).end(keep, "ok", {"alive": alive})


def times(history):
    finding = check_lease_times(history.events, HEALED)
    return finding.verdict, finding.sentence


def test_a_lease_that_lasts_its_ttl_is_valid_and_its_lateness_is_reported():
    history = granted()
    looked(history, KEYS[0], sent=1_100, ended=1_101, there=True)
    looked(history, KEYS[0], sent=1_200, ended=1_210, there=False)
    found, sentence = times(history)
    assert found is Verdict.VALID
    assert sentence == (
        "1 of 1 leases were seen to expire, none early; the largest delay was 89 to 220 ms, "
        "including periods with faults"
    )


@pytest.mark.parametrize("sign", ["key", "keep_alive", "put"])
def test_a_lease_that_ends_early_is_invalid(sign):
    history = granted()
    history.at(900)
    if sign == "key":
        looked(history, KEYS[1], sent=900, ended=950, there=False)
    elif sign == "keep_alive":
        kept(history, sent=900, ended=950, alive=False)
    else:
        history.fail("[LEASE_NOT_FOUND]", "put_leased", "lease/x", value="x", lease_id=7)
    found, sentence = times(history)
    assert found is Verdict.INVALID
    assert "lease 7 (TTL 1000 ms) expired" in sentence


@pytest.mark.parametrize("sign", ["same key", "other key", "keep_alive"])
def test_a_lease_that_exists_again_after_its_end_is_invalid(sign):
    history = granted()
    looked(history, KEYS[0], sent=1_100, ended=1_101, there=False)
    if sign == "keep_alive":
        kept(history, sent=1_200, ended=1_201)
    else:
        key = KEYS[sign == "other key"]
        looked(history, key, sent=1_200, ended=1_201, there=True)
    found, sentence = times(history)
    assert found is Verdict.INVALID
    if sign != "keep_alive":  # a renewal promises a whole TTL, so it was over early
        assert "existed again (event 9) after it had expired" in sentence


def test_a_read_concurrent_with_the_expiry_may_see_the_key():
    history = granted()
    look = history.at(1_100).send("get", KEYS[1])
    looked(history, KEYS[0], sent=1_110, ended=1_111, there=False)
    history.at(1_120).end(look, "ok", {"value": value(KEYS[1]), "mod_revision": 3})
    assert times(history)[0] is Verdict.VALID


@pytest.mark.parametrize(
    ("ended", "verdict"), [(988, Verdict.INVALID), (990, Verdict.VALID)], ids=["early", "in time"]
)
def test_the_ttl_counts_from_the_moment_the_renewal_was_sent(ended, verdict):
    history = HistoryBuilder()
    grant = history.send("grant", ttl_ms=TTL_MS)
    history.at(100).end(grant, "ok", {"lease_id": 7})
    put = history.send("put_leased", KEYS[0], value=value(KEYS[0]), lease_id=7)
    history.end(put, "ok", {"mod_revision": 2})
    looked(history, KEYS[0], sent=500, ended=ended, there=False)
    assert times(history)[0] is verdict


def test_an_answered_renewal_extends_the_lease():
    history = granted()
    kept(history, sent=600, ended=700)
    looked(history, KEYS[0], sent=1_500, ended=1_510, there=False)
    assert times(history)[0] is Verdict.INVALID


@pytest.mark.parametrize("ending", ["info", "fail", "open"])
@pytest.mark.parametrize(("ms", "there"), [(1_100, False), (9_000, True)])
def test_an_unanswered_renewal_extends_only_the_latest_end(ending, ms, there):
    history = granted([f"{HEALED}0"])
    looked(history, f"{HEALED}0", sent=500, ended=510, there=True)
    keep = history.at(600).send("keep_alive", lease_id=7)
    if ending != "open":
        history.end(keep, ending, error="UNKNOWN_RESULT")
    looked(history, f"{HEALED}0", sent=ms, ended=ms + 10, there=there)
    finding = check_lease_times(history.events, HEALED)
    assert finding.verdict is (Verdict.UNKNOWN if there else Verdict.VALID)


@pytest.mark.parametrize("ending", ["ok", "info", "fail"])
def test_an_unanswered_revoke_may_have_ended_the_lease(ending):
    history = granted()
    revoke = history.at(100).send("revoke", lease_id=7)
    history.end(revoke, ending, {"deleted": 2} if ending == "ok" else None)
    looked(history, KEYS[0], sent=200, ended=210, there=False)
    found, sentence = times(history)
    assert found is Verdict.UNKNOWN
    assert sentence == "no lease expiry was observed"


def test_a_revoke_does_not_excuse_an_earlier_early_end():
    history = granted()
    looked(history, KEYS[0], sent=200, ended=210, there=False)
    history.ok({"deleted": 0}, "revoke", lease_id=7)
    assert times(history)[0] is Verdict.INVALID


@pytest.mark.parametrize("sign", ["key", "keep_alive"])
def test_a_lease_that_exists_after_its_revocation_is_invalid(sign):
    history = granted()
    history.ok({"deleted": 2}, "revoke", lease_id=7)
    if sign == "key":
        looked(history, KEYS[0], sent=200, ended=210, there=True)
    else:
        kept(history, sent=200, ended=210)
    found, sentence = times(history)
    assert found is Verdict.INVALID
    assert "after it was revoked" in sentence


def test_a_key_whose_write_is_unknown_proves_nothing():
    history = HistoryBuilder()
    history.ok({"lease_id": 7}, "grant", ttl_ms=TTL_MS)
    history.info("put_leased", KEYS[0], value=value(KEYS[0]), lease_id=7)
    looked(history, KEYS[0], sent=200, ended=210, there=False)
    assert times(history)[0] is Verdict.UNKNOWN


@pytest.mark.parametrize(
    ("key", "late_ms", "verdict"),
    [
        (f"{HEALED}0", LATE_MS + 50, Verdict.INVALID),
        (f"{HEALED}0", LATE_MS - 50, Verdict.VALID),
        (KEYS[0], 60_000, Verdict.VALID),
    ],
    ids=["healed, too late", "healed", "under faults"],
)
def test_lateness_is_limited_only_without_faults(key, late_ms, verdict):
    history = granted([key])
    seen = 1_011 + late_ms
    looked(history, key, sent=seen, ended=seen + 1, there=True)
    looked(history, key, sent=seen + 10, ended=seen + 11, there=False)
    assert times(history)[0] is verdict


# -- keys


def keys(history):
    finding = check_lease_keys(history.events, PREFIX, HEALED)
    return finding.verdict, finding.sentence


def test_keys_deleted_in_one_revision_are_valid():
    history = granted()
    history.log(PREFIX, *WRITTEN, *ENDED)
    assert keys(history) == (Verdict.VALID, "2 keys were deleted, in one revision for each lease")


def test_without_the_log_the_result_is_unknown():
    assert keys(granted())[0] is Verdict.UNKNOWN


@pytest.mark.parametrize(
    "ends",
    [[(4, KEYS[0], None), (5, KEYS[1], None)], [(4, KEYS[0], None)]],
    ids=["two revisions", "one stays"],
)
def test_keys_deleted_in_several_revisions_are_invalid(ends):
    history = granted()
    history.log(PREFIX, *WRITTEN, *ends)
    found, sentence = keys(history)
    assert found is Verdict.INVALID
    assert "was not deleted atomically" in sentence


def test_a_key_with_an_unknown_write_may_be_missing():
    history = granted(KEYS[:1])
    history.info("put_leased", KEYS[1], value=value(KEYS[1]), lease_id=7)
    history.log(PREFIX, WRITTEN[0], ENDED[0])
    assert keys(history)[0] is Verdict.VALID


@pytest.mark.parametrize(
    ("read_ms", "verdict"),
    [(20_000 + LATE_MS + 10, Verdict.INVALID), (20_000 + LATE_MS - 50, Verdict.VALID)],
)
def test_keys_that_outlive_their_lease_are_invalid_after_the_faults(read_ms, verdict):
    history = granted()
    history.at(20_000).ok({"value": None}, "get", f"{HEALED}0")
    history.at(read_ms).log(PREFIX, *WRITTEN)
    assert keys(history)[0] is verdict


ENDS = {
    "revoke": lambda it: it.ok({"deleted": 2}, "revoke", lease_id=7),
    "late revoke": lambda it: it.fail("LEASE_NOT_FOUND", "revoke", lease_id=7),
    "keep_alive": lambda it: it.ok({"alive": False}, "keep_alive", lease_id=7),
    "get": lambda it: it.ok({"value": None}, "get", KEYS[0]),
    "put": lambda it: it.fail("LEASE_NOT_FOUND", "put_leased", "lease/x", value="x", lease_id=7),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("read_ms", [20_010, 30_000])
@pytest.mark.parametrize("is_unsure", [False, True])
def test_keys_of_a_lease_that_is_known_to_have_ended_violate_safety(end, read_ms, is_unsure):
    history = granted()
    if is_unsure:
        history.info("keep_alive", lease_id=7)
    ENDS[end](history.at(2_000))
    history.at(20_000).ok({"value": None}, "get", f"{HEALED}0")
    history.at(read_ms).log(PREFIX, *WRITTEN)
    assert check_lease_keys(history.events, PREFIX, HEALED).concerns == "safety"


@pytest.mark.parametrize("end", ENDS)
def test_a_key_that_is_read_after_the_known_end_of_its_lease_violates_safety(end):
    history = granted()
    ENDS[end](history.at(2_000))
    looked(history, KEYS[1], sent=9_000, ended=9_001, there=True)
    assert check_lease_times(history.events, PREFIX).concerns == "safety"


@pytest.mark.parametrize("end", ENDS)
def test_a_lease_may_end_while_the_log_is_read(end):
    history = granted()
    read = history.at(2_000).send("log", PREFIX)
    ENDS[end](history)
    history.end(read, "ok", [list(row) for row in WRITTEN])
    history.fail("Unavailable", "log", PREFIX)
    assert keys(history)[0] is Verdict.VALID


def test_keys_that_remain_after_an_unanswered_revoke_are_only_late():
    history = granted()
    history.info("revoke", lease_id=7)
    history.at(20_000).ok({"value": None}, "get", f"{HEALED}0")
    history.at(30_000).log(PREFIX, *WRITTEN)
    assert check_lease_keys(history.events, PREFIX, HEALED).concerns == "availability"


@pytest.mark.parametrize(("revision", "concerns"), [(6, "availability"), (7, "safety")])
def test_remaining_keys_hide_no_partial_deletion(revision, concerns):
    history, others = granted(), ("lease/1-0/0", "lease/1-0/1")
    history.ok({"lease_id": 8}, "grant", ttl_ms=TTL_MS)
    for at, key in enumerate(others, 4):
        history.ok({"mod_revision": at}, "put_leased", key, value=key, lease_id=8)
    history.at(20_000).ok({"value": None}, "get", f"{HEALED}0")
    log = [(at, key, key) for at, key in enumerate(others, 4)]
    history.at(30_000).log(
        PREFIX, *WRITTEN, *log, (6, others[0], None), (revision, others[1], None)
    )
    assert check_lease_keys(history.events, PREFIX, HEALED).concerns == concerns


def test_an_acknowledged_write_missing_in_the_log_is_invalid():
    history = granted()
    history.log(PREFIX, WRITTEN[0], (4, KEYS[0], None))
    found, sentence = keys(history)
    assert found is Verdict.INVALID
    assert "is not in the log" in sentence


def test_a_logged_write_that_nobody_sent_is_invalid():
    history = granted()
    history.log(PREFIX, *WRITTEN, *ENDED, (9, "lease/9-9/0", "ghost"))
    found, sentence = keys(history)
    assert found is Verdict.INVALID
    assert "which no client wrote" in sentence
