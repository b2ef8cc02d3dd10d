"""Hand-made histories that are linearizable, and ones that are not."""

import re

import pytest

from kvraft_chaos.checkers.linearizability import check
from kvraft_chaos.checkers.specification import Model
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import HistoryError, Recorder

VALID, INVALID, UNKNOWN = Verdict.VALID, Verdict.INVALID, Verdict.UNKNOWN


class HistoryBuilder:
    """Writes a history down: `a = s.call(...)`, later `s.ok(a, ...)`; `s.did` is both at once."""

    def __init__(self):
        self.recorder = Recorder()
        self.open = {}

    def call(self, f, key="k", **argument):
        process = self.recorder.process()
        self.recorder.record(process, "invoke", f, key=key, value=argument)
        self.open[process] = (f, key)
        return process

    def end(self, process, kind, result=None):
        f, key = self.open[process]
        self.recorder.record(process, kind, f, key=key, value=result)

    def ok(self, process, **result):
        self.end(process, "ok", result)

    def did(self, f, argument=None, key="k", **result):
        self.ok(self.call(f, key=key, **(argument or {})), **result)

    def put(self, value, revision):
        self.did("put", {"value": value}, mod_revision=revision)

    def saw(self, value, revision=None):
        self.did("get", value=value, mod_revision=revision)

    def swapped(self, value, revision, /, **expect):
        self.did("cas", {"value": value, "expect": expect}, succeeded=True, mod_revision=revision)

    def refused(self, value, current, /, **expect):
        self.did("cas", {"value": value, "expect": expect}, succeeded=False, current=current)

    def verdict(self):
        return check(self.recorder.events).verdict


@pytest.fixture
def s():
    return HistoryBuilder()


# -- Valid histories


def test_an_empty_history_is_valid(s):
    assert s.verdict() is VALID


def test_sequential_operations_are_valid(s):
    s.saw(None)
    s.put("a", 2)
    s.saw("a", 2)
    s.swapped("b", 3, mod_revision=2)
    s.refused("c", {"value": "b", "mod_revision": 3}, mod_revision=2)
    s.did("delete", deleted=True, revision=4)
    s.did("delete", deleted=False, revision=9)
    s.refused("c", None, value="b")
    s.swapped("d", 10, absent=True)
    s.saw("d", 10)
    assert s.verdict() is VALID


def test_concurrent_reads_may_see_before_or_after(s):
    s.put("a", 2)
    write = s.call("put", value="b")
    s.saw("b", 3)
    s.ok(write, mod_revision=3)
    write = s.call("put", value="c")
    s.saw("b", 3)
    s.ok(write, mod_revision=4)
    assert s.verdict() is VALID


def test_an_unknown_write_may_take_effect_late(s):
    s.put("a", 2)
    s.end(s.call("put", value="u"), "info")
    s.saw("a", 2)
    s.saw("u", 7)
    s.saw("u", 7)
    assert s.verdict() is VALID


def test_an_unknown_write_may_never_take_effect(s):
    s.end(s.call("put", value="u"), "info")
    s.call("put", value="never answered")
    s.put("a", 2)
    s.saw("a", 2)
    assert s.verdict() is VALID


def test_an_unknown_cas_may_have_succeeded(s):
    s.put("a", 2)
    s.end(s.call("cas", value="u", expect={"mod_revision": 2}), "info")
    s.saw("u", 3)
    assert s.verdict() is VALID


def test_an_unknown_write_may_show_only_in_a_delete(s):
    s.end(s.call("put", value="u"), "info")
    s.did("delete", deleted=True, revision=3)
    assert s.verdict() is VALID


def test_an_unknown_write_may_show_only_in_an_expected_revision(s):
    s.end(s.call("put", value="u"), "info")
    s.swapped("b", 8, mod_revision=5)
    assert s.verdict() is VALID


def test_an_unknown_delete(s):
    s.put("a", 2)
    s.end(s.call("delete"), "info")
    s.saw("a", 2)
    s.saw(None)
    assert s.verdict() is VALID


def test_keys_are_independent(s):
    s.did("put", {"value": "a"}, key="x", mod_revision=5)
    s.did("put", {"value": "b"}, key="y", mod_revision=4)
    assert s.verdict() is VALID
    assert [report.key for report in check(s.recorder.events).keys] == ["x", "y"]


# -- Invalid histories


def test_stale_read(s):
    s.put("a", 2)
    s.put("b", 3)
    s.saw("a", 2)
    assert s.verdict() is INVALID


def test_stale_read_by_revision_alone(s):
    s.put("same", 2)
    s.put("same", 3)
    s.saw("same", 2)
    assert s.verdict() is INVALID


def test_reads_that_go_back_in_time_during_one_write(s):
    s.put("a", 2)
    write = s.call("put", value="b")
    s.saw("b", 3)
    s.saw("a", 2)
    s.ok(write, mod_revision=3)
    assert s.verdict() is INVALID


def test_lost_update(s):
    s.put("a", 2)
    first = s.call("cas", value="b", expect={"mod_revision": 2})
    second = s.call("cas", value="c", expect={"mod_revision": 2})
    s.ok(first, succeeded=True, mod_revision=3)
    s.ok(second, succeeded=True, mod_revision=4)
    assert s.verdict() is INVALID


def test_lost_acknowledged_write(s):
    s.put("a", 2)
    s.saw(None)
    assert s.verdict() is INVALID


def test_cas_applied_twice(s):
    s.put("a", 2)
    s.swapped("b", 3, value="a")
    s.swapped("a", 4, value="b")
    s.saw("b", 5)
    assert s.verdict() is INVALID


def test_unknown_cas_applied_twice(s):
    s.put("a", 2)
    s.end(s.call("cas", value="b", expect={"value": "a"}), "info")
    s.saw("b", 3)
    s.put("a", 4)
    s.saw("b", 5)
    assert s.verdict() is INVALID


def test_phantom_read(s):
    s.put("a", 2)
    s.saw("nobody wrote this", 3)
    assert s.verdict() is INVALID


def test_read_of_a_write_that_certainly_failed(s):
    s.end(s.call("put", value="x"), "fail")
    s.saw("x", 2)
    assert s.verdict() is INVALID


def test_the_effect_of_an_unknown_write_cannot_disappear_again(s):
    s.put("a", 2)
    s.end(s.call("put", value="u"), "info")
    s.saw("u", 3)
    s.saw("a", 2)
    assert s.verdict() is INVALID


def test_a_value_read_before_its_write_was_sent_is_invalid(s):
    s.saw("a", 2)
    s.put("a", 2)
    assert s.verdict() is INVALID


def test_decreasing_revisions_are_invalid(s):
    s.put("a", 5)
    s.put("b", 4)
    assert s.verdict() is INVALID


def test_a_revision_used_twice_is_invalid(s):
    s.put("a", 5)
    s.put("b", 5)
    assert s.verdict() is INVALID


def test_an_unknown_write_has_one_revision(s):
    s.end(s.call("put", value="u"), "info")
    s.saw("u", 3)
    s.saw("u", 4)
    assert s.verdict() is INVALID


def test_a_refused_cas_whose_expectation_held_is_invalid(s):
    s.put("a", 2)
    s.refused("b", {"value": "a", "mod_revision": 2}, mod_revision=2)
    assert s.verdict() is INVALID


def test_a_successful_cas_whose_expectation_failed_is_invalid(s):
    s.put("a", 2)
    s.swapped("b", 3, absent=True)
    assert s.verdict() is INVALID


def test_a_delete_that_missed_an_existing_key_is_invalid(s):
    s.put("a", 2)
    s.did("delete", deleted=False, revision=2)
    assert s.verdict() is INVALID


def test_the_report_names_the_longest_legal_prefix_and_the_contradiction(s):
    s.put("a", 2)
    s.put("b", 3)
    s.saw("a", 2)
    s.put("c", 4)
    (report,) = check(s.recorder.events).keys
    assert [op.argument.get("value") for op in report.prefix] == ["a", "b"]
    assert (report.stuck.f, report.stuck.invoked) == ("get", 4)
    assert report.sentence() == (
        "k: not linearizable (4 operations): the longest valid order has length 2 "
        '(last: put {"value": "b"} -> '
        "{\"mod_revision\": 3} (process 1, events 2 to 3)) and leaves 'b' at revision 3; "
        'get -> {"value": "a", "mod_revision": 2} (process 2, events 4 to 5) '
        "is impossible after that"
    )
    assert (
        check(s.recorder.events).sentence().startswith("checked 4 operations on 1 keys\n  k: not")
    )


def test_a_write_of_the_same_value_is_not_treated_as_a_read():
    """It may have to take effect after a concurrent write."""

    def step_of(operation):
        if operation.f == "write":
            return lambda _state: operation.argument
        return lambda state: state if state == operation.result else None

    model = Model("cell", None, step_of, lambda operation: operation.f == "read")
    recorder = Recorder()
    for process, kind, f, value in (
        (0, "invoke", "write", "a"), (0, "ok", "write", None),
        (0, "invoke", "write", "a"), (1, "invoke", "write", "b"),
        (0, "ok", "write", None), (1, "ok", "write", None),
        (0, "invoke", "read", None), (0, "ok", "read", "a"),
    ):  # fmt: skip
        recorder.record(process, kind, f, value=value)
    assert check(recorder.events, model=model).verdict is VALID


@pytest.mark.parametrize(
    ("f", "argument", "answer", "words"),
    [
        ("get", None, None, 'use {"value": null} for an absent key'),
        ("get", None, {"vlaue": "a"}, "event 0: malformed get"),
        ("cas", {"value": "a", "expect": {"version": 1}}, {"succeeded": True}, "'version'"),
    ],
)
def test_ambiguous_arguments_and_answers_are_refused(s, f, argument, answer, words):
    s.end(s.call(f, **(argument or {})), "ok", answer)
    with pytest.raises(HistoryError, match=re.escape(words)):
        s.verdict()
