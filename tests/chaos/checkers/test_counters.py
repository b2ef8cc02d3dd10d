"""The checker of counters: lost, doubled and invented increments are invalid."""

import pytest

from kvraft_chaos.checkers.effects import check_counters
from kvraft_chaos.checkers.verdict import Verdict
from tests.support.chaos.history_builder import HistoryBuilder

KEY = "counter/0"
HONEST = [(2, KEY, "1 a"), (3, KEY, "2 b"), (5, KEY, "3 c")]


def increments(rows, *, known=True):
    """Acknowledged writes of these rows, one after the other."""
    history = HistoryBuilder()
    for revision, key, value in rows:
        write = history.send("fenced_put", key, value=value, lock=key, token=1)
        history.end(write, *(("ok", {"mod_revision": revision}) if known else ("info",)))
    return history


def verdict(history):
    finding = check_counters(history.events, "counter/")
    return finding.verdict, finding.sentence


def test_increments_counted_once_are_valid():
    history = increments(HONEST)
    history.ok({"value": "3 c", "mod_revision": 5}, "get", KEY)
    history.log("counter/", *HONEST)
    assert verdict(history) == (
        Verdict.VALID,
        (
            "3 increments: 3 acknowledged, and 0 of 0 with an unknown outcome found "
            "in the change log; "
            "each counts once"
        ),
    )


@pytest.mark.parametrize(("logged", "settled"), [(2, 0), (3, 1)])
def test_an_unknown_increment_is_settled_by_the_log(logged, settled):
    history = increments(HONEST[:2])
    history.info("fenced_put", KEY, value="3 c", lock=KEY, token=1)
    history.log("counter/", *HONEST[:logged])
    found, sentence = verdict(history)
    assert found is Verdict.VALID
    assert f"{settled} of 1 with an unknown outcome" in sentence


@pytest.mark.parametrize(
    ("told", "log", "word"),
    [
        ([(2, KEY, "1 a"), (3, KEY, "1 b")], None, "lost"),
        ([(2, KEY, "1 a"), (3, KEY, "3 b")], None, "lost"),
        ([(2, KEY, "2 a")], None, "over nothing"),
        ([(2, KEY, "1 a"), (3, KEY, "2 b")], [(2, KEY, "1 a")], "is not in the log"),
        ([(2, KEY, "1 a"), (3, KEY, "2 b")], [(2, KEY, "1 a"), (4, KEY, "2 b")], "revision 4"),
        ([(2, KEY, "1 a")], [(2, KEY, "1 a"), (3, KEY, "2 x")], "no client wrote"),
        ([(2, KEY, "1 a")], [(2, KEY, "1 a"), (3, KEY, None)], "no client wrote"),
    ],
)
def test_a_lost_or_invented_increment_is_invalid(told, log, word):
    history = increments(told)
    history.log("counter/", *(log or told))
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert word in sentence


def test_an_increment_counted_twice_is_invalid():
    history = increments([(2, KEY, "1 a")], known=False)
    history.log("counter/", (2, KEY, "1 a"), (3, KEY, "1 a"))
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "applied twice" in sentence


def test_a_refused_increment_that_counts_is_invalid():
    history = increments(HONEST[:1])
    history.fail("StaleFence: [STALE_FENCE]", "fenced_put", KEY, value="2 b", lock=KEY, token=1)
    history.log("counter/", *HONEST[:2])
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "was refused" in sentence


def test_a_read_of_a_value_missing_in_the_log_is_invalid():
    history = increments(HONEST)
    history.ok({"value": "3 x", "mod_revision": 5}, "get", KEY)
    history.log("counter/", *HONEST)
    assert verdict(history)[0] is Verdict.INVALID


@pytest.mark.parametrize(
    "read", [{"value": "1 a", "mod_revision": 2}, {"value": None}], ids=["older", "absent"]
)
def test_a_stale_read_is_invalid(read):
    history = increments(HONEST)
    history.ok(read, "get", KEY)
    history.log("counter/", *HONEST)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "a stale read" in sentence


def test_a_read_that_began_before_the_write_ended_may_miss_it():
    history = increments(HONEST[:1])
    write = history.send("fenced_put", KEY, value="2 b", lock=KEY, token=1)
    read = history.send("get", KEY)
    history.end(write, "ok", {"mod_revision": 3})
    history.end(read, "ok", {"value": "1 a", "mod_revision": 2})
    history.log("counter/", *HONEST[:2])
    assert verdict(history)[0] is Verdict.VALID


def test_without_the_log_only_a_number_written_twice_is_invalid():
    assert verdict(increments(HONEST))[0] is Verdict.UNKNOWN
    assert verdict(increments(HONEST, known=False))[0] is Verdict.UNKNOWN
    history = increments(HONEST)
    history.info("fenced_put", KEY, value="3 d", lock=KEY, token=1)
    assert verdict(history)[0] is Verdict.UNKNOWN
    found, sentence = verdict(increments([*HONEST, (6, KEY, "3 d")]))
    assert found is Verdict.INVALID
    assert "set to 3 twice" in sentence


@pytest.mark.parametrize(
    ("runs", "verdict"), [(0, Verdict.VALID), (1, Verdict.VALID), (2, Verdict.INVALID)]
)
def test_a_locked_change_without_a_response_may_count_once(runs, verdict):
    history = HistoryBuilder()
    history.info("locked_add", KEY, name="a", by="modify", stall_ms=0)
    history.log("counter/", *([2 + run, KEY, f"{1 + run} a"] for run in range(runs)))
    assert check_counters(history.events, "counter/").verdict == verdict
