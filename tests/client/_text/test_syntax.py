"""The text form of conditions and actions: one grammar, read and written."""

import json
from contextlib import suppress
from decimal import Decimal

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvraft_client import InvalidRequest, actions
from kvraft_client import conditions as c
from kvraft_client._operands.checks import is_above
from kvraft_client._text.syntax import (
    TextError,
    format_action,
    format_condition,
    parse_action,
    parse_condition,
)
from kvraft_client.conditions import All, AnyOf, Clause, Not, Operator, Target

KEY = b"item/456"

CONDITIONS = {
    "value > 500": c.number(KEY) > 500,
    "value = 5": c.number(KEY) == 5,
    "value == -5": c.number(KEY) == -5,
    'value != "abc"': c.value(KEY) != b"abc",
    'value = b"\\x00\\xff\\n"': c.value(KEY) == b"\x00\xff\n",
    'value begins with "ab"': c.value(KEY).startswith(b"ab"),
    "value in (1, 2)": c.number(KEY).isin([1, 2]),
    'value in ("a", "b")': c.value(KEY).isin([b"a", b"b"]),
    "value between 1 and 5": c.number(KEY).between(1, 5),
    "value./price >= 5": c.json(KEY, "/price") >= 5,
    'value("other")./a-b/0 < 1.5': c.json("other", "/a-b/0") < 1.5,
    'value."/a b~1c" = null': c.json(KEY, "/a b~1c") == None,  # noqa: E711 - makes a clause
    'value."" = true': c.json(KEY, "") == True,  # noqa: E712 - makes a clause
    'value./name begins with "é"': c.json(KEY, "/name").startswith("é"),
    "exists": c.exists(KEY),
    "not exists": ~c.exists(KEY),
    'exists("x")./a': c.exists("x", "/a"),
    "version = 3": c.version(KEY) == 3,
    'mod_revision("k") = 12': c.mod_revision("k") == 12,
    "create_revision <= 9": c.create_revision(KEY) <= 9,
    "lease_id != 0": c.lease_id(KEY) != 0,
    'count("seat/") < 10': c.count("seat/") < 10,
    "exists and version = 1 and lease_id = 0": (
        c.exists(KEY) & (c.version(KEY) == 1) & (c.lease_id(KEY) == 0)
    ),
    "exists or version = 1 and lease_id = 0": (
        c.exists(KEY) | (c.version(KEY) == 1) & (c.lease_id(KEY) == 0)
    ),
    "not (exists or value between 1 and 2 and exists)": (
        ~(c.exists(KEY) | c.number(KEY).between(1, 2) & c.exists(KEY))
    ),
}

ACTIONS = {
    'value = "x"': actions.set("x"),
    "value = 500": actions.set("500"),
    "value += 3": actions.add(3),
    "value -= 75": actions.add(-75),
    'value .= "tail"': actions.append("tail"),
    'value ?= "first"': actions.set_if_absent("first"),
    "value min= 5": actions.min(5),
    "value max= -5": actions.max(-5),
    "delete": actions.delete(),
    "value./price = 5": actions.json_set("/price", 5),
    'value./a = {"b": [1, 2.5, "x", null, true, []]}': actions.json_set(
        "/a", {"b": [1, 2.5, "x", None, True, []]}
    ),
    "value./n-=1": actions.json_add("/n", -1),
    "value./n += 1.5": actions.json_add("/n", 1.5),
    'remove value."/a b"': actions.json_remove("/a b"),
}

MISTAKES = {
    "value >": (7, "ends too early"),
    "value > > 5": (8, "unexpected '>'"),
    "valu > 5": (0, "unexpected 'valu'"),
    'value = "abc': (8, "no closing quote"),
    "": (0, "empty"),
    "version > 9223372036854775808": (10, "int64"),
    "value > true": (8, "numbers or with strings"),
    'value in (1, "a")': (13, "numbers or with strings"),
    "value begins with 5": (18, "needs a string"),
    'version = "x"': (10, "version must be compared with integers"),
    "version./a = 1": (0, "pointer"),
    "count < 5": (0, 'count("...")'),
    'value = "a\\q"': (8, "escape"),
    'value = "a\\\u00e4"': (8, "unknown escape \\\u00e4"),
    'value = "\\u00e"': (8, "\\u needs four hexadecimal digits"),
    'value = "\\x4"': (8, "\\x needs two hexadecimal digits"),
    'value = "\\ud83d"': (8, "\\ud83d is a lone surrogate"),
    'value = "\\udc80"': (8, "\\udc80 is a lone surrogate"),
    'value = "\\ude00\\ud83d"': (8, "\\ude00 is a lone surrogate"),
    'value./a = "\\ud83d\\u0041"': (11, "\\ud83d is a lone surrogate"),
    "value./~2 = 1": (5, "~0 and ~1"),
    'value."a" = 1': (6, "must start with"),
    'value./a = "\\xff"': (11, "UTF-8"),
    "value > 5 5": (10, "unexpected '5'"),
    "value = 'x'": (8, "must be in double quotes"),
    "exists && value = free": (18, "must be in double quotes"),
    "value(seat) > 5": (6, "must be in double quotes"),
    "value \u2265 5 && > 5": (13, "unexpected '>'"),
    "(value > 5": (10, "ends too early"),
    "value is null": (6, "write exists, or not exists"),
    "value != null": (9, "write exists, or not exists"),
    'value like "a%"': (6, 'write begins with "..."'),
    "value =< 5": (7, "write <="),
    "value === 5": (8, "write ="),
    "value in [1, 2]": (9, "write (...)"),
    "value = `free`": (8, "must be in double quotes"),
    "value.a.b = 1": (6, "JSON member as ./a/b"),
    "5 < value": (0, "must start with its target"),
    "revision = 7": (0, "write mod_revision"),
}


@pytest.mark.parametrize("text", CONDITIONS)
def test_condition_is_read_and_written(text):
    parsed = parse_condition(text, KEY)
    assert parsed == CONDITIONS[text]
    assert parse_condition(format_condition(parsed, KEY), KEY) == parsed
    assert parse_condition(format_condition(parsed)) == parsed


@pytest.mark.parametrize("text", ACTIONS)
def test_action_is_read_and_written(text):
    parsed = parse_action(text)
    assert parsed == ACTIONS[text]
    assert parse_action(format_action(parsed)) == parsed


@pytest.mark.tier("slow")
@given(st.text())
@example("K\u00e4se \U0001f600 \b\f\0\x7f\u2028 \\u00e4 \\\u00e4")
def test_a_string_from_json_dumps_means_the_text_it_was_made_from(text):
    string = json.dumps(text)
    assert parse_action(f"value = {string}") == actions.set(text)
    assert parse_action(f"value .= {string}") == actions.append(text)
    document = {text: [text]}
    assert parse_action(f"value./a = {json.dumps(document)}") == actions.json_set("/a", document)
    key = f"k{text}"
    assert parse_condition(f"value({json.dumps(key)}) = {string}") == (c.value(key) == text)
    assert parse_condition(f"value./a = {string}", KEY) == (c.json(KEY, "/a") == text)


@pytest.mark.parametrize(
    ("string", "data"),
    [
        (r'"a\/b"', b"a/b"),
        (r'"\u00E4\uD83D\uDE00"', "\u00e4\U0001f600".encode()),
        (r'b"\xff\u00ff"', b"\xff\xc3\xbf"),
        (r'"\\u00e4"', rb"\u00e4"),
        (r'"\u005cn"', rb"\n"),
        ('"\udcff"', b"\xff"),  # a byte of a command-line argument that is not UTF-8
    ],
)
def test_escapes_that_json_dumps_does_not_write(string, data):
    assert parse_action(f"value = {string}") == actions.set(data)


def test_an_unescaped_lone_surrogate_is_a_text_error():
    with pytest.raises(TextError, match="ud83d is a lone surrogate"):
        parse_action('value = "\ud83d"')


def test_formatting_uses_only_escapes_that_every_release_reads():
    assert format_action(actions.set("/\b\f\u00e4")) == 'value = "/\\x08\\x0c\u00e4"'


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ('VALUE > 500 AND NOT EXISTS("AND")', 'value > 500 and not exists("AND")'),
        ("Value Between 1 AND 5 OR Count('seat/') < 3".replace("'", '"'),
         'value between 1 and 5 or count("seat/") < 3'),
        ("value > 500 && exists", "value > 500 and exists"),
        ("value < 5 || !exists", "value < 5 or not exists"),
        ("value < 5||!(exists&&exists)", "value < 5 or not (exists and exists)"),
        ("value <> 5 and value \u2260 6", "value != 5 and value != 6"),
        ("value \u2265 \u22125 and value \u2264 5", "value >= -5 and value <= 5"),
        ("value./n > \u22120.5", "value./n > -0.5"),
        ("value = \u201cfree\u201d", 'value = "free"'),
        ("value(\u201eseat/1\u201c) Begins With \u201cf\u201d", 'value("seat/1") begins with "f"'),
        ('value = "\u201c && AND 007"', 'value = "\u201c && AND 007"'),
        ("value./AND = TRUE", "value./AND = true"),
    ],
)  # fmt: skip
def test_a_condition_is_read_as_people_type_it(written, meant):
    assert parse_condition(written, KEY) == parse_condition(meant, KEY)


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("VALUE \u2212= 75", "value -= 75"),
        ("value./n \u2013= 0.5", "value./n -= 0.5"),
        ("Value MIN= \u22125", "value min= -5"),
        ("Remove Value./a", "remove value./a"),
        ("DELETE", "delete"),
    ],
)
def test_an_action_is_read_as_people_type_it(written, meant):
    assert parse_action(written) == parse_action(meant)


def test_leading_zeros_are_refused():
    with pytest.raises(TextError, match='1234, or "01234" for a string') as caught:
        parse_condition("value = 01234", KEY)
    assert caught.value.position == 8
    with pytest.raises(TextError, match='write 7, or "007" for a string'):
        parse_action("value -= 007")
    assert parse_condition("value = 0", KEY) == (c.number(KEY) == 0)


def test_bounds_that_are_reversed_only_as_text_get_that_reason():
    with pytest.raises(TextError, match="ordered as text"):
        parse_condition('value between "9" and "10"', KEY)
    with pytest.raises(InvalidRequest, match="ordered as text"):
        c.json(KEY, "/a").between("9", "10")


@pytest.mark.parametrize("bounds", ['"b" and "a"', "true and false", "5 and 1", "5 and 4.5"])
def test_reversed_bounds_are_refused(bounds):
    with pytest.raises(TextError, match="never true"):
        parse_condition(f"value./a between {bounds}", KEY)
    with pytest.raises(InvalidRequest, match="never true"):
        c.json(KEY, "/a").between(*map(json.loads, bounds.split(" and ")))


def test_brackets_in_a_pointer_are_refused():
    for use in (
        lambda: parse_condition('exists."/a[0]"', KEY),
        lambda: actions.json_set("/a[0]", 1),
    ):
        with pytest.raises(InvalidRequest, match="/a/0"):
            use()


@pytest.mark.parametrize("text", MISTAKES)
def test_a_syntax_error_is_pointed_at(text):
    position, words = MISTAKES[text]
    with pytest.raises(TextError) as caught:
        parse_condition(text, KEY)
    assert words in str(caught.value)
    assert caught.value.position == position
    *_, shown, caret = str(caught.value).splitlines()
    assert caret.index("^") - 2 == position
    assert shown.strip() == text.strip()


def test_a_target_without_a_key_is_refused_without_a_default_key():
    with pytest.raises(TextError, match=r'value\("\.\.\."\)'):
        parse_condition("value > 5")


@pytest.mark.parametrize("text", ["not " * 3_000 + "exists", "exists and " * 9_000 + "exists"])
def test_deeply_nested_text_is_refused(text):
    with pytest.raises(TextError, match=r"levels|characters"):
        parse_condition(text, KEY)


def test_deeply_nested_json_is_refused():
    with pytest.raises(TextError, match="nested more than"):
        parse_action("value./a = " + "[" * 3_000 + "]" * 3_000)


@given(st.text(max_size=60))
def test_any_text_is_parsed_or_refused(text):
    for parse in (lambda: parse_condition(text, KEY), lambda: parse_action(text)):
        with suppress(TextError):
            parse()


keys = st.binary(min_size=1, max_size=12)
int64 = st.integers(c.INT64_MIN, c.INT64_MAX)
unicode = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
fractions = st.floats(allow_nan=False, allow_infinity=False).map(lambda it: Decimal(repr(it)))
scalars = st.none() | st.booleans() | int64 | fractions
pointers = unicode.map(lambda text: "/" + text.replace("~", "~0"))
NO_POINTER = st.just("")
INT_TARGETS = [Target.VERSION, Target.CREATE_REVISION, Target.MOD_REVISION, Target.LEASE_ID]
COMPARISONS = list(Operator)[:6]


def clauses(operands):
    def many(target, operand, pointer=NO_POINTER):
        one = st.tuples(st.sampled_from(COMPARISONS), st.tuples(operand))
        several = st.tuples(st.just(Operator.IN), st.lists(operand, min_size=1, max_size=3))
        two = st.tuples(
            st.just(Operator.BETWEEN),
            st.tuples(operand, operand).map(lambda it: it[::-1] if is_above(*it) else it),
        )
        compared = one | several | two
        return st.builds(
            lambda key, which, pair, place: Clause(key, which, pair[0], tuple(pair[1]), place),
            keys.filter(lambda it: not it.endswith(b"*")),  # `count` refuses a wildcard.
            target,
            compared,
            pointer,
        )

    return (
        many(st.sampled_from([*INT_TARGETS, Target.NUMBER, Target.COUNT]), int64)
        | many(st.just(Target.VALUE), st.binary(max_size=12))
        | many(st.just(Target.JSON), scalars | unicode, pointers)
        | st.builds(c.exists, keys, NO_POINTER | pointers)
        | st.builds(c.fence, keys, int64)
        | st.builds(
            Clause, keys, st.just(Target.FENCE), st.just(Operator.NE), st.tuples(int64), NO_POINTER
        )
        | operands
    )


def joined(parts):
    several = st.lists(parts, min_size=2, max_size=3).map(tuple)
    return st.builds(All, several) | st.builds(AnyOf, several) | st.builds(Not, parts)


@pytest.mark.tier("slow")
@given(st.recursive(clauses(st.nothing()), joined, max_leaves=8), keys)
def test_every_condition_equals_its_parsed_text(condition, key):
    assert parse_condition(format_condition(condition, key), key) == condition


json_values = st.recursive(
    scalars | unicode,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(unicode, inner, max_size=3),
    max_leaves=8,
)
all_actions = (
    st.builds(actions.set, st.binary(max_size=12))
    | st.builds(actions.append, st.binary(max_size=12))
    | st.builds(actions.set_if_absent, st.binary(max_size=12))
    | st.builds(actions.add, int64)
    | st.builds(actions.min, int64)
    | st.builds(actions.max, int64)
    | st.just(actions.delete())
    | st.builds(actions.json_set, pointers, json_values)
    | st.builds(actions.json_add, pointers, int64 | fractions)
    | st.builds(actions.json_remove, pointers)
)


@pytest.mark.tier("slow")
@given(st.text() | st.binary())
def test_a_named_value_is_never_read_as_a_part_of_the_text(given):
    try:
        wanted = given.encode() if isinstance(given, str) else given
    except UnicodeEncodeError:
        return
    values = {"who": given}
    parsed = parse_condition("value = :who or not exists(:who)", b"k", values=values)
    assert parsed == (c.value("k") == wanted) | ~Clause(wanted, *_EXISTS)
    assert parse_action("value = :who", values=values) == actions.set(wanted)


_EXISTS = (Target.EXISTS, Operator.EQ, (True,))


@pytest.mark.parametrize(
    ("text", "given", "built"),
    [
        ("value > :x", 5, c.number("k") > 5),
        ("value = :x", "5", c.value("k") == "5"),
        ("value(:x) in (:x, 'b')".replace("'", '"'), "a", c.value("a").isin(["a", "b"])),
        ("value between 1 and :x", 5, c.number("k").between(1, 5)),
        ("version=:x", 2, c.version("k") == 2),
        ("value./n >= :x", 1.5, c.json("k", "/n") >= 1.5),
        ("value./n = :x", None, c.json("k", "/n") == None),  # noqa: E711
        ("value./n = :x", True, c.json("k", "/n") == True),  # noqa: E712
        ("value.:x = 1", "/a b", c.json("k", "/a b") == 1),
        ("count(:x) < 9", b"a/", c.count("a/") < 9),
    ],
)
def test_a_named_value_may_stand_for_any_literal(text, given, built):
    assert parse_condition(text, b"k", values={"x": given}) == built


@pytest.mark.parametrize(
    ("text", "given", "built"),
    [
        ("value = :x", 5, actions.set("5")),
        ("value += :x", 5, actions.add(5)),
        ("value -= :x", 5, actions.add(-5)),
        ("value ?= :x", "a", actions.set_if_absent("a")),
        ("value .= :x", b"a", actions.append("a")),
        ("value min= :x", 5, actions.min(5)),
        ("value./a -= :x", 0.5, actions.json_add("/a", -0.5)),
        ("value./a = :x", [1, {"b": None}], actions.json_set("/a", [1, {"b": None}])),
        ('value./a = {:x: :x, "t":true}', '"', actions.json_set("/a", {'"': '"', "t": True})),
        ("remove value.:x", "/a", actions.json_remove("/a")),
    ],
)
def test_a_named_value_may_stand_in_actions(text, given, built):
    assert parse_action(text, values={"x": given}) == built


@pytest.mark.parametrize(
    ("text", "given", "problem"),
    [
        ("value = :y", 1, "no value is given for :y"),
        ("value = :x", [1], ":x must be a string or a number, not list"),
        ("version = :x", 1 << 63, "does not fit int64"),
        ("value = :x", True, "compared with numbers or with strings"),
        ("value = :x", None, "a value is never null"),
        ("exists(:x)", 5, ":x is not a string"),
        ("version = :x", "5", "compared with integers"),
    ],
)
def test_a_named_value_of_a_wrong_type_is_pointed_out(text, given, problem):
    with pytest.raises(TextError, match=problem):
        parse_condition(text, b"k", values={"x": given})


@given(all_actions)
def test_every_action_equals_its_parsed_text(action):
    assert parse_action(format_action(action)) == action
