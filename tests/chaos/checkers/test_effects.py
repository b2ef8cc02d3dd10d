"""The checkers of appends and sets: each kind of wrong read is invalid."""

import pytest

from kvraft_chaos.checkers.effects import check_appends, check_set
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import HistoryError
from tests.support.chaos.history_builder import HistoryBuilder


class Effects(HistoryBuilder):
    def append(self, word, kind="ok", value=None):
        result = {} if value is None else {"value": value}
        self.end(self.send("update", "a/1", append=f"{word};"), kind, result)

    def read(self, value):
        self.ok({"value": value}, "get", "a/1")

    def add(self, element, kind="ok", *, succeeded=True):
        call = self.send("cas", f"s/0/{element}", value="x", expect={"absent": True})
        self.end(call, kind, {"succeeded": succeeded} if kind == "ok" else None)

    def list(self, *elements, prefix="s/0/"):
        self.ok({"entries": [[f"s/0/{element}", "x", 5] for element in elements]}, "list", prefix)

    def appends(self):
        return check_appends(self.events)

    def set(self):
        return check_set(self.events)


def test_appends_in_order_are_valid():
    history = Effects()
    history.read(None)
    history.append("1", value="1;")
    history.append("2", "info")
    history.append("3", "fail")
    history.read("1;")
    history.append("4", value="1;2;4;")
    history.read("1;2;4;")
    assert history.appends().sentence == (
        "2 acknowledged additions, each present exactly once in 5 reads"
    )


def test_a_list_without_appends_reads_as_empty_in_every_form():
    history = Effects()
    history.read(None)
    history.list()
    history.end(history.send("list", "a/"), "ok", {"entries": []})
    assert history.appends().verdict is Verdict.VALID


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("1;1;2;", "shows 1 2 times"),
        ("1;", "does not show 2"),
        (None, "does not show 1"),
        ("2;1;", "is listed later"),
        ("1;2;9;", "which no client added"),
        ("1;2;3;", "adding it failed in event 5"),
    ],
)
def test_a_wrong_list_is_invalid(value, words):
    history = Effects()
    history.append("1")
    history.append("2")
    history.append("3", "fail")
    history.read(value)
    finding = history.appends()
    assert finding.verdict is Verdict.INVALID
    assert words in finding.sentence
    assert finding.key == "a/1"
    assert finding.contradiction


def test_a_word_read_before_its_append_was_sent_is_invalid():
    history = Effects()
    history.read("1;")
    history.append("1")
    history.read("1;")
    assert "before its request in event 2" in history.appends().sentence


@pytest.mark.parametrize("later", ["2;", "", "2;1;"])
def test_a_word_that_was_read_once_must_stay_in_its_place(later):
    """Both appends are unknown; the first read settles them."""
    history = Effects()
    history.append("1", "info")
    history.append("2", "info")
    history.read("1;2;")
    history.read("1;2;")
    assert history.appends().verdict is Verdict.VALID
    history.read(later)
    assert history.appends().verdict is Verdict.INVALID


def test_a_read_may_miss_concurrent_appends():
    history = Effects()
    slow = history.send("get", "a/1")
    history.append("1")
    history.end(slow, "ok", {"value": None})
    history.read("1;")
    assert history.appends().verdict is Verdict.VALID


def test_words_that_were_never_read_are_unknown():
    history = Effects()
    history.append("1")
    assert history.appends().verdict is Verdict.UNKNOWN


def test_a_set_with_all_acknowledged_elements_is_valid():
    history = Effects()
    history.add(1)
    history.list(1)
    history.add(2, "info")
    history.add(3, "fail")
    history.add(4, succeeded=False)
    history.add(5)
    history.list(1, 5)
    history.list(1, 2, 5, prefix="s/")
    finding = history.set()
    assert finding.sentence == "2 acknowledged additions, each present exactly once in 3 reads"


@pytest.mark.parametrize("prefix", ["s/0/", "s/"])
@pytest.mark.parametrize(
    ("elements", "words"),
    [
        ((1,), "does not show s/0/5"),
        ((), "does not show s/0/1"),
        ((1, 5, 3), "adding it failed in event"),
        ((1, 5, 4), "adding it failed in event"),
        ((1, 5, 9), "which no client added"),
        ((1, 5, 5), "shows s/0/5 2 times"),
    ],
)
def test_a_wrong_set_is_invalid(elements, words, prefix):
    history = Effects()
    history.add(1)
    history.add(3, "fail")
    history.add(4, succeeded=False)
    history.add(5)
    history.list(*elements, prefix=prefix)
    finding = history.set()
    assert finding.verdict is Verdict.INVALID
    assert words in finding.sentence


def test_an_element_that_was_read_once_must_stay():
    history = Effects()
    history.add(2, "info")
    history.list(2)
    history.list()
    finding = history.set()
    assert finding.verdict is Verdict.INVALID
    assert finding.contradiction == [2, 3, 4, 5]


def test_an_element_that_is_added_twice_is_refused():
    history = Effects()
    history.add(1)
    history.add(1)
    with pytest.raises(HistoryError, match="events 0 and 2 add the same element"):
        history.set()
