"""Conditions give the true answer or an error, from cluster version 11."""

import pytest

from kvraft.core.apply.evaluation import Verdict, evaluate
from kvraft.core.checks.validation import ConditionCheck
from kvraft.core.format.commands import (
    Acquire,
    CompareAndSet,
    Expect,
    KeyRequestId,
    Put,
    Reason,
    Request,
    Txn,
)
from kvraft.core.format.conditions import All, AnyOf, Exact, Not
from kvraft.core.format.limits import NUMERAL_BYTES, RequestLimits
from kvraft.core.format.results import PutResult, Refused, Replayed
from tests.support.core.access import unchanged
from tests.support.core.conditions import Records, clause
from tests.support.core.states import apply, upgraded

T, F, E, LARGE = True, False, Reason.WRONG_TYPE, Reason.TOO_LARGE
JSON_BYTES = 2_000


def verdict(condition, stored):
    assert ConditionCheck(RequestLimits()).refusal(condition) is None
    records = {} if stored is None else {b"k": (stored, 2, 5, 3, 9)}
    return evaluate(condition, Records(records, JSON_BYTES))


def answer(condition, stored):
    result = verdict(condition, stored)
    return result.reason if isinstance(result, Refused) else result.holds


def member(operator, *operands):
    return clause("k", "JSON", operator, *operands, pointer="/a")


def plain(operator, *operands):
    return clause("k", "VALUE" if isinstance(operands[0], bytes) else "NUMBER", operator, *operands)


def columns(test, operand):
    return [test("EQ", operand), test("NE", operand), test("LT", operand), Not(test("LT", operand))]


EXISTS = clause("k", "EXISTS", "EQ", True, pointer="/a")
MISSING, NULL = (F, T, F, E, F, F), (F, T, F, E, T, F)
EQUAL, LESS, OTHER = (T, F, F, T, F, T), (F, T, T, F, F, T), (E, E, E, E, F, T)
TOO_LONG = b'{"a":100,"b":"%s"}' % (b"x" * JSON_BYTES)
UNSET = {None: MISSING, b"{}": MISSING, b"5": MISSING, b'{"a":null}': NULL}
UNSET |= {b'{"a":100,"b":NaN}': (E,) * 6, b"[" * 99 + b"]" * 99: (E,) * 6, TOO_LONG: (LARGE,) * 6}
NUMBERS = {b"100": EQUAL, b"100.0": EQUAL, b"1e2": EQUAL, b"12.5": LESS, b'"100"': OTHER}
NUMBERS |= dict.fromkeys((b"true", b"[100]", b"{}"), OTHER)
STRINGS = {b'"paid"': EQUAL, b'"open"': LESS, b"100": OTHER, b"false": OTHER, b"[]": OTHER}


@pytest.mark.parametrize("operand", [100, 100.0, Exact("100.00"), "paid"], ids=repr)
def test_the_table_for_members(operand):
    rows = STRINGS if isinstance(operand, str) else NUMBERS
    table = UNSET | {b'{"a":%s}' % stored: row for stored, row in rows.items()}
    tests = [*columns(member, operand), member("EQ", None), member("NE", None)]
    assert {stored: tuple(answer(it, stored) for it in tests) for stored in table} == table


@pytest.mark.parametrize("operand", [100, 100.0, Exact("100")], ids=repr)
def test_the_table_for_plain_numbers(operand):
    table = NUMBERS | {None: MISSING, b"100\n": EQUAL, b"9" * 30: (F, T, F, T)}
    table |= dict.fromkeys((b"", b"free", b"0100", b"+100", b"null", b"NaN"), OTHER)
    table[b"1" * (JSON_BYTES + 1)] = (LARGE,) * 4
    for stored, row in table.items():
        assert tuple(answer(it, stored) for it in columns(plain, operand)) == row[:4], stored


def test_the_table_for_plain_strings():
    for stored, row in {None: MISSING, b"paid": EQUAL, b"100": LESS}.items():
        assert tuple(answer(it, stored) for it in columns(plain, b"paid")) == row[:4]


@pytest.mark.parametrize(
    ("condition", "missing", "null"),
    [
        (Not(member("EQ", "x")), T, T),
        (Not(member("IN", "x", 1)), T, T),
        (Not(member("BEGINS_WITH", "x")), T, T),
        (member("BETWEEN", 1, 2), F, F),
        (Not(member("BETWEEN", 1, 2)), E, E),
        (Not(Not(member("GE", 5))), E, E),
        (Not(AnyOf((member("EQ", 1), member("GE", 5)))), E, E),
        (member("IN", 1, None), F, T),
        (Not(member("IN", 1, None)), E, F),
        (Not(member("EQ", None)), E, F),
        (Not(member("NE", None)), E, T),
        (AnyOf((Not(EXISTS), Not(member("GE", 5)))), T, E),
        (All((EXISTS, Not(member("EQ", None)))), F, F),
    ],
)
def test_negated_tests_of_missing_and_null_values(condition, missing, null):
    assert [answer(condition, it) for it in (None, b"{}", b'{"a":null}')] == [missing] * 2 + [null]


def test_in_is_an_or_of_equality_tests():
    stored = b'{"a":true}'
    assert answer(member("IN", 1, True), stored) is True
    assert answer(member("IN", 1, False), stored) is E
    assert answer(member("IN", None, False), stored) is False


def test_exists_is_an_error_only_for_a_member_of_unreadable_json():
    assert [answer(Not(EXISTS), it) for it in (None, b"{}", b'{"a":null}')] == [T, T, F]
    assert [answer(Not(EXISTS), it) for it in (b"{", TOO_LONG)] == [E, LARGE]
    assert answer(clause("k", "EXISTS", "EQ", True), b"{") is True


TRUE, FALSE, ERROR = plain("EQ", b"x"), plain("NE", b"x"), plain("EQ", 1)


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (All((FALSE, ERROR)), Verdict(F, 0, (1,))),
        (All((ERROR, TRUE, FALSE)), Verdict(F, 2, (0,))),
        (AnyOf((TRUE, ERROR)), Verdict(T, 0, (1,))),
        (AnyOf((Not(ERROR), TRUE)), Verdict(T, 1, (0,))),
        (AnyOf((FALSE, FALSE)), Verdict(F, 0, ())),
        (Not(All((TRUE, TRUE))), Verdict(F, 0, ())),
        (All((TRUE, ERROR)), 1),
        (Not(AnyOf((ERROR, FALSE))), 0),
        (AnyOf((All((ERROR, FALSE)), ERROR)), 2),
    ],
)
def test_an_error_counts_only_if_it_decides_the_result(condition, expected):
    result = verdict(condition, b"x")
    if isinstance(expected, int):
        assert (result.reason, result.message.split()[:2]) == (E, ["clause", str(expected)])
    else:
        assert result == expected


@pytest.mark.parametrize(
    ("stored", "operator", "operands", "expected"),
    [
        ("7", "GE", ["1000"], E),
        ("9.00", "GE", ["12.50"], E),
        ("-1", "LT", ["-2"], E),
        ("+5", "GT", ["4"], E),
        ("1.0", "LT", ["1.00"], E),
        ("20", "BETWEEN", ["3", "100"], E),
        ("5", "BETWEEN", ["10", "z"], E),
        ("5", "BETWEEN", ["1", "z"], T),
        ("7", "GE", ["10a"], T),
        ("7a", "GE", ["1000"], T),
        ("10", "LT", ["200"], T),
        ("0042", "GE", ["0100"], F),
        ("2026-05-01", "GE", ["2026-01-01"], T),
        ("1.0", "EQ", ["1.00"], F),
        ("70", "BEGINS_WITH", ["7"], T),
        ("7" * NUMERAL_BYTES, "GT", ["1"], T),
        ("7" * (NUMERAL_BYTES + 1), "GT", ["1"], LARGE),
        ("1" * NUMERAL_BYTES + ".5", "LT", ["2"], LARGE),
        ("1.", "LT", ["02"], F),
    ],
    ids=lambda each: str(each)[:20],
)
def test_numerals_are_ordered_only_where_text_and_number_agree(
    stored, operator, operands, expected
):
    assert answer(plain(operator, *map(str.encode, operands)), stored.encode()) is expected
    assert answer(member(operator, *operands), b'{"a":"%s"}' % stored.encode()) is expected


@pytest.mark.parametrize("target", ["VERSION", "CREATE_REVISION", "MOD_REVISION"])
def test_an_absent_key_has_version_and_revisions_zero(target):
    def test(*arguments):
        return clause("k", target, *arguments)

    tests = [*columns(test, 0), test("IN", 7, 0), test("LT", 1), test("NE", 7)]
    assert [answer(each, None) for each in tests] == [T, F, F, E, T, F, T]
    assert [answer(each, b"") for each in tests] == [F, T, F, T, F, F, T]


def test_an_absent_key_neither_has_a_lease_nor_lacks_one():
    def test(*arguments):
        return clause("k", "LEASE_ID", *arguments)

    tests = [*columns(test, 0), *columns(test, 9), test("IN", 0, 9)]
    assert [answer(each, None) for each in tests] == [F, F, F, T, F, T, F, T, F]


@pytest.mark.parametrize(
    ("expect", "is_absent"),
    [
        (Expect(version=0), True),
        (Expect(mod_revision=0), True),
        (Expect(create_revision=0, version=0), True),
        (Expect(version=0, mod_revision=1), False),
        (Expect(version=0, value=b""), False),
    ],
)
def test_a_compare_and_set_that_expects_zero_expects_an_absent_key(expect, is_absent):
    machine, command = upgraded(11), CompareAndSet(b"k", b"", expect)
    assert [apply(machine, command).succeeded for _ in range(2)] == [is_absent, False]
    assert not apply(upgraded(10), command).succeeded


def test_an_error_runs_neither_branch_and_is_stored_for_a_retry():
    machine, write = upgraded(11), Put(b"written", b"")
    apply(machine, Put(b"k", b"x"))
    txn = Txn(ERROR, (write,), (write,))
    for command in (txn, Txn(None, (Put(b"other", b""), txn)), Request(write, Not(ERROR))):
        assert apply(machine, command).reason is E
    once = Request(write, ERROR, KeyRequestId(b"id"))
    first, _, again = apply(machine, once, Put(b"k", b"1"), once)
    assert (type(again), again.result, len(machine.store.keys)) == (Replayed, first, 1)


def test_the_documents_of_one_request_share_the_json_budget():
    machine, keys = upgraded(11), [f"k{number}" for number in range(6)]
    apply(
        machine,
        *(Put(key.encode(), b'{"%s":"%s"}' % (key.encode(), b"x" * 100_000)) for key in keys),
    )
    locked = [clause(key, "EXISTS", "EQ", True, pointer="/locked") for key in keys]
    assert apply(machine, Txn(Not(AnyOf(tuple(locked[:5]))), ())).unmet is None
    assert apply(machine, Txn(Not(AnyOf(tuple(locked))), ())).reason is LARGE


def test_a_digest_past_its_limit_is_an_error():
    machine = upgraded(11, touched_entries=1)
    apply(machine, Put(b"p/1", b""), Put(b"p/2", b""))
    assert apply(machine, Txn(unchanged(b"p/1", 2), ())).unmet is None
    assert apply(machine, Txn(Not(unchanged(b"p/", 2, 3)), ())).reason is LARGE


def test_count_and_fence():
    machine = upgraded(11)
    (fence,) = apply(machine, Acquire(b"id", (b"lock",), ttl_ms=60_000)).fences
    held = All((clause("lock", "FENCE", "EQ", fence.token), Not(clause("p/", "COUNT", "GE", 1))))
    assert isinstance(apply(machine, Request(Put(b"p/1", b""), held)), PutResult)
    assert apply(machine, Request(Put(b"p/1", b""), held)).clause == 1


def test_an_error_names_the_clause_and_the_types_but_no_value():
    message = verdict(All((EXISTS, member("GT", 5))), b'{"a":"secret"}').message
    assert all(each in message for each in ("clause 1", "'k'", "'/a'", "a string", "a number"))
    assert "secret" not in message + verdict(ERROR, b"secret").message
