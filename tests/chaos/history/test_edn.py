"""The EDN parser, on what Clojure prints into the values and errors of a history."""

import pytest

from kvraft_chaos.history import edn


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("nil true -3 4N 1.5 2e3 2.5M", [None, True, -3, 4, 1.5, 2000.0, 2.5]),
        (":a/b nan 1_0 1/2 0x1f", ["a/b", "nan", "1_0", "1/2", "0x1f"]),
        (r'"a\n\"\\ ; [" "\u00e4\ud83d\ude00"', ['a\n"\\ ; [', "\u00e4\U0001f600"]),
        (r"[\( \" \; \newline]", [[r"\(", r"\"", r"\;", r"\newline"]]),
        ("{:a ##Inf, :b #'user/f, :c 1}", [{"a": "##Inf", "b": "#'user/f", "c": 1}]),
        (r'{:a #"\[x", :b #<Error [cut off>}', [{"a": "[x", "b": "#<Error [cut off>"}]),
        ('#inst "2020" #{1} #my.Record{[1] (2)}', ["2020", [1], {"[1]": [2]}]),
        ("#_1 [2 #_[3 #_4] #_ #_ 5 6 7]", [[2, 7]]),
    ],
)
def test_values(text, expected):
    assert list(edn.values(text)) == expected


def test_text_after_the_requested_values_is_not_read():
    values = edn.values("[1 2] not EDN ]")
    assert next(values) == [1, 2]
    with pytest.raises(edn.EdnError, match="no matching opening bracket"):
        list(values)


def test_absurd_nesting_is_an_error_with_a_line():
    with pytest.raises(edn.EdnError, match="levels deep") as raised:
        list(edn.values("1\n{" + "[" * 1_500 + "]" * 1_500 + " 1}"))
    assert raised.value.line == 2
