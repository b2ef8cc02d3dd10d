"""Revisions have one order over all keys."""

from kvraft_chaos.checkers.linearizability import ordered
from kvraft_chaos.checkers.verdict import Verdict
from tests.support.chaos.history_builder import HistoryBuilder


def refusal(revision):
    return {"succeeded": False, "current": {"value": "x", "mod_revision": revision}}


def test_writes_of_different_keys_have_one_order_of_revisions():
    history = HistoryBuilder()
    history.ok({"mod_revision": 2}, "put", "a")
    history.ok({"mod_revision": 3}, "put", "b")
    late = history.send("cas", "a")
    history.ok({"mod_revision": 5}, "put", "c")
    history.end(late, result={"succeeded": True, "mod_revision": 4})
    history.ok({"deleted": True, "revision": 6}, "delete", "a")
    history.ok({"deleted": False, "revision": 6}, "delete", "a")
    history.ok(refusal(3), "cas", "b")
    found = ordered(history.events)
    assert found.verdict is Verdict.VALID
    assert found.sentence == "checked the revision order of 5 writes"


def test_a_revision_used_twice_is_invalid():
    history = HistoryBuilder()
    for call in history.send("put", "a"), history.send("put", "b"):
        history.end(call, result={"mod_revision": 2})
    found = ordered(history.events)
    assert (found.verdict, found.contradiction) == (Verdict.INVALID, (2, 3))
    assert found.sentence.endswith(": events 2 and 3 both wrote revision 2")


def test_a_write_below_a_revision_seen_earlier_is_invalid():
    history = HistoryBuilder()
    history.ok({"value": "x", "mod_revision": 9}, "get", "a")
    history.ok({"mod_revision": 8}, "put", "b")
    found = ordered(history.events)
    assert (found.verdict, found.contradiction) == (Verdict.INVALID, (1, 3))
    assert found.sentence.endswith(": event 3 wrote revision 8 after event 1 showed 9")


def test_revisions_in_refusals_count_too():
    history = HistoryBuilder()
    history.ok(refusal(9), "cas", "a")
    history.ok({"deleted": True, "revision": 9}, "delete", "b")
    assert ordered(history.events).verdict is Verdict.INVALID
