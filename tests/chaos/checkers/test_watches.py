"""The checker of watches: gaps, repeats, wrong order and wrong values are invalid."""

import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.checkers.watches import check_watches
from kvraft_chaos.history.events import HistoryError
from tests.support.chaos.history_builder import HistoryBuilder

A, B = "watch/0", "watch/1"
LOG = [(2, A, "a"), (3, B, "b"), (5, A, "c"), (5, B, "d"), (6, A, None)]


def written():
    history = HistoryBuilder()
    for revision, key, value in (LOG[0], LOG[1]):
        put = history.send("put", key, value=value)
        history.end(put, "ok", {"mod_revision": revision})
    txn = history.send("txn", then=[["put", A, "c"], ["put", B, "d"]])
    history.end(txn, "ok", {"succeeded": True, "revision": 5, "results": [{}, {}]})
    return history


def watched(history, begins, through, *events, key="watch/", asked=..., **argument):
    argument = {"from_": begins if asked is ... else asked, "events": 1, "ms": 500, **argument}
    watch = history.send("watch", key, **argument)
    rows = [list(event) for event in events]
    history.end(watch, "ok", {"from": begins, "events": rows, "through": through})


def verdict(history, log=LOG):
    if log is not None:
        history.log("watch/", *log)
    finding = check_watches(history.events, "watch/")
    return finding.verdict, finding.sentence


def test_answers_equal_to_the_log_are_valid():
    history = written()
    watched(history, 1, 2, LOG[0])
    watched(history, 3, 4, LOG[1])
    watched(history, 5, 9, *LOG[2:])
    watched(history, 10, 9)
    watched(history, 3, 5, LOG[1], LOG[3], key=B)
    assert verdict(history) == (
        Verdict.VALID,
        "7 events in 5 watch results match the change log, with no gaps",
    )


@pytest.mark.parametrize(
    ("begins", "through", "events", "word"),
    [
        (1, 3, [LOG[1]], "revision 2 of watch/0 is missing"),
        (1, 4, [LOG[0]], "revision 3 of watch/1 is missing"),
        (5, 5, [LOG[2]], "revision 5 of watch/1 is missing"),
        (6, 9, [], "revision 6 of watch/0 is missing"),
        (1, 3, [LOG[0], LOG[0], LOG[1]], "was delivered twice"),
        (1, 3, [LOG[1], LOG[0]], "out of order"),
        (3, 3, [LOG[0], LOG[1]], "the watch was already at 3"),
        (1, 2, [LOG[0], LOG[1]], "claims to be at 2"),
        (1, 2, [(2, A, "x")], "had 'x', but the log has 'a'"),
        (6, 6, [(6, A, "x")], "had 'x', but the log has None"),
        (1, 2, [LOG[0], (2, B, "x")], "is not in the log"),
        (5, 5, [LOG[3], LOG[2]], "were delivered out of order"),
    ],
)
def test_an_answer_that_differs_from_the_log_is_invalid(begins, through, events, word):
    history = written()
    watched(history, begins, through, *events)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert word in sentence


@pytest.mark.parametrize(
    ("events", "verdict_"),
    [([LOG[0], LOG[0]], Verdict.INVALID), ([LOG[1], LOG[0]], Verdict.INVALID), ([], None)],
    ids=["repeat", "order", "honest"],
)
def test_a_watch_can_contradict_itself_without_the_log(events, verdict_):
    history = written()
    watched(history, 1, 3, *events)
    assert verdict(history, log=None)[0] is (verdict_ or Verdict.UNKNOWN)


def test_a_history_without_answers_is_unknown():
    history = written()
    history.fail("Unreachable", "watch", "watch/", from_=1, events=1, ms=500)
    assert verdict(history)[0] is Verdict.UNKNOWN


@pytest.mark.parametrize(
    ("begins", "expected"), [(5, Verdict.INVALID), (6, Verdict.VALID)], ids=["behind", "now"]
)
def test_a_watch_from_now_on_starts_after_all_acknowledged_writes(begins, expected):
    history = written()
    watched(history, begins, begins - 1, asked=None)
    assert verdict(history)[0] is expected


def test_writes_acknowledged_while_a_watch_starts_may_be_included_or_not():
    history = written()
    put = history.send("put", A, value="e")
    watch = history.send("watch", "watch/", from_=None, events=1, ms=500)
    history.end(put, "ok", {"mod_revision": 7})
    history.end(watch, "ok", {"from": 7, "events": [[7, A, "e"]], "through": 7})
    assert verdict(history, [*LOG, (7, A, "e")])[0] is Verdict.VALID


@pytest.mark.parametrize(("through", "expected"), [(5, Verdict.INVALID), (6, Verdict.VALID)])
def test_a_watch_that_never_reaches_the_end_is_invalid_if_it_was_awaited(through, expected):
    history = written()
    events = [event for event in LOG if event[0] <= through]
    watched(history, 1, through, *events, until=6)
    assert verdict(history)[0] is expected


@pytest.mark.parametrize(("events", "concerns"), [(LOG[:2], "availability"), (LOG[:1], "safety")])
def test_a_late_watch_hides_no_gap(events, concerns):
    history = written()
    watched(history, 1, 3, *events, until=6)
    history.log("watch/", *LOG)
    assert check_watches(history.events, "watch/").concerns == concerns


@pytest.mark.parametrize(
    ("log", "word"),
    [(LOG[1:], "is not in the log"), ([(4, A, "a"), *LOG[2:]], "at revision 4")],
)
def test_an_acknowledged_write_logged_at_another_revision_is_invalid(log, word):
    found, sentence = verdict(written(), log)
    assert found is Verdict.INVALID
    assert word in sentence


@pytest.mark.parametrize(
    ("revision", "expected"), [(6, Verdict.VALID), (7, Verdict.INVALID), (2, Verdict.INVALID)]
)
def test_an_acknowledged_delete_is_logged_at_its_revision(revision, expected):
    history = written()
    history.ok({"deleted": False, "revision": 5}, "delete", "watch/9")
    history.ok({"deleted": True, "revision": revision}, "delete", A)
    watched(history, 1, 9, *LOG, (8, A, None))
    assert verdict(history, [*LOG, (8, A, None)])[0] is expected


@pytest.mark.parametrize("logged", [True, False])
def test_an_unknown_write_may_be_logged_or_not(logged):
    history = written()
    history.info("put", A, value="u")
    log = [*LOG, (7, A, "u")] if logged else LOG
    watched(history, 1, 9, *log)
    assert verdict(history, log)[0] is Verdict.VALID


def test_a_logged_write_that_was_refused_is_invalid():
    history = written()
    history.fail("NO_QUORUM", "put", A, value="u")
    found, sentence = verdict(history, [*LOG, (7, A, "u")])
    assert found is Verdict.INVALID
    assert "was refused" in sentence


@pytest.mark.parametrize(
    ("changes", "word"),
    [
        ([(7, A, "ghost")], "no client wrote"),
        ([(7, A, "u"), (8, A, "u")], "repeats 'u' of revision 7"),
    ],
)
def test_logged_writes_that_nobody_sent_or_that_repeat_are_invalid(changes, word):
    """Even if every watch agrees with the log."""
    history = written()
    history.info("put", A, value="u")
    watched(history, 1, 9, *LOG, *changes)
    found, sentence = verdict(history, [*LOG, *changes])
    assert found is Verdict.INVALID
    assert word in sentence


def test_a_watch_that_starts_later_than_requested_is_invalid():
    history = written()
    watched(history, 3, 9, *LOG[1:], asked=1)
    found, sentence = verdict(history)
    assert found is Verdict.INVALID
    assert "starts at revision 3, but 1 was requested" in sentence


@pytest.mark.parametrize("log", [[(2, A)], [(3, A, "x"), (2, A, "y")], [5]])
def test_a_malformed_log_is_one_line_of_error(log):
    history = HistoryBuilder()
    history.ok(log, "log", "watch/")
    with pytest.raises(HistoryError, match=r"^event 1: malformed log: "):
        check_watches(history.events, "watch/")
