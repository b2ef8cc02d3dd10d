"""Revisions have one order over all keys."""

from kvraft_chaos.checkers.linearizability import check_revisions
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Recorder


class HistoryBuilder:
    def __init__(self):
        self.recorder = Recorder()

    def call(self, f, key):
        process = self.recorder.process()
        self.recorder.record(process, "invoke", f, key=key, value={})
        return process, f, key

    def ok(self, call, **result):
        process, f, key = call
        self.recorder.record(process, "ok", f, key=key, value=result)

    def put(self, key, revision):
        self.ok(self.call("put", key), mod_revision=revision)

    def report(self):
        return check_revisions(self.recorder.events)


def test_writes_of_different_keys_have_one_order_of_revisions():
    history = HistoryBuilder()
    history.put("a", 2)
    history.put("b", 3)
    late = history.call("cas", "a")
    history.put("c", 5)
    history.ok(late, succeeded=True, mod_revision=4)
    history.ok(history.call("delete", "a"), deleted=True, revision=6)
    history.ok(history.call("delete", "a"), deleted=False, revision=6)
    history.ok(history.call("cas", "b"), succeeded=False, current={"value": "x", "mod_revision": 3})
    report = history.report()
    assert report.verdict is Verdict.VALID
    assert report.sentence() == "checked the revision order of 5 writes"


def test_a_revision_used_twice_is_invalid():
    history = HistoryBuilder()
    first, second = history.call("put", "a"), history.call("put", "b")
    history.ok(first, mod_revision=2)
    history.ok(second, mod_revision=2)
    report = history.report()
    assert report.verdict is Verdict.INVALID
    assert report.contradiction == "events 2 and 3 both wrote revision 2"
    assert report.events == (2, 3)


def test_a_write_below_a_revision_seen_earlier_is_invalid():
    history = HistoryBuilder()
    history.ok(history.call("get", "a"), value="x", mod_revision=9)
    history.put("b", 8)
    report = history.report()
    assert report.verdict is Verdict.INVALID
    assert report.contradiction == "event 3 wrote revision 8 after event 1 showed 9"
    assert report.events == (1, 3)


def test_revisions_in_refusals_count_too():
    history = HistoryBuilder()
    history.ok(history.call("cas", "a"), succeeded=False, current={"value": "x", "mod_revision": 9})
    history.ok(history.call("delete", "b"), deleted=True, revision=9)
    assert history.report().verdict is Verdict.INVALID
