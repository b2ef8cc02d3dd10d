"""Random conditions agree with the model's table, and differ from version 10 only as listed."""

import json
from collections import Counter
from fractions import Fraction
from random import Random

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import Bootstrap, Entry, Put, Txn, Upgrade
from kvraft.core.format.conditions import (
    All,
    AnyOf,
    Clause,
    Exact,
    Not,
    Operator,
    Target,
    clauses_of,
    number,
)
from kvraft.core.format.encoding import version_of
from kvraft.core.format.float_operands import with_floats
from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft.core.format.results import Refused
from kvraft.core.machine import StateMachine
from kvraft_sim.model.store import Model
from tests.support.core.states import MEMBERS, knowing

SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.tier("slow")) for seed in range(2, 10))]
NUMERALS = ["7", "1000", "007", "9.00", "12.50", "-1", "-2", "+7"]
STRINGS = [*NUMERALS, "", "paid", "pa", "2026-05-01"]
ELEMENTS = ["100", "100.0", "1e2", "12.5", "0", "0.999999999999999999", "1" + "0" * 25]
ELEMENTS += ["null", "null", "true", "false", "[1]", "{}", *map(json.dumps, STRINGS[::2])]
VALUES = [*ELEMENTS, *STRINGS, "100\n", "7" * 1_025, *(f'{{"a":{it}}}' for it in ELEMENTS * 2)]
VALUES += ['{"a":100,"b":NaN}', '{"a":100,"b":"%s"}' % ("x" * 200), "[" * 65 + "]" * 65]
STORED = {b"%d" % index: value.encode() for index, value in enumerate(VALUES)}
NUMBERS = [0, 1, 100, 7, 1.0, 12.5, Exact("1"), Exact("12.50"), Exact("0.999999999999999999")]
OPERANDS = {
    Target.EXISTS: [True, False],
    Target.VALUE: [each.encode() for each in STRINGS],
    Target.NUMBER: NUMBERS,
    Target.JSON: [*NUMBERS, *STRINGS[::2], True, False, *[None] * 6],
}
TARGETS = [*Target, *[Target.JSON] * 8, Target.NUMBER, Target.NUMBER, Target.VALUE, Target.VALUE]


def random_clause(random):
    while True:
        target, operator = random.choice(TARGETS), random.choice([*Operator, Operator.NE])
        key = b"absent" if random.random() < 0.2 else random.choice([*STORED])
        size = {Operator.IN: random.randint(1, 3), Operator.BETWEEN: 2}.get(operator, 1)
        pool = [b""] if target is Target.PREFIX_DIGEST else OPERANDS.get(target, [0, 0, 1, 2])
        pointer = random.choice(["", "/a", "/a"]) if target in (Target.JSON, Target.EXISTS) else ""
        clause = Clause(key, target, operator, tuple(random.choices(pool, k=size)), pointer)
        if validate(Txn(clause, ()), RequestLimits()) is None:
            return clause


def random_condition(random, depth=0):
    roll = random.random()
    if depth == 4 or roll < 0.5:
        return random_clause(random)
    if roll < 0.7:
        return Not(random_condition(random, depth + 1))
    parts = tuple(random_condition(random, depth + 1) for _ in range(random.randint(1, 3)))
    return All(parts) if roll < 0.85 else AnyOf(parts)


def results_of(apply, version, commands):
    limits = ApplyLimits(json_bytes=200, touched_entries=5)
    setup = (Bootstrap(7, MEMBERS, limits), *knowing(version), Upgrade(version))
    apply(1, Entry(1, setup))
    apply(2, Entry(2, tuple(Put(*each) for each in STORED.items())))
    results = apply(3, Entry(3, tuple(commands)))
    return [it.reason if isinstance(it, Refused) else it.unmet for it in results]


def machine_results(version, commands):
    machine = StateMachine()
    return results_of(lambda *entry: machine.apply_whole(*entry).results, version, commands)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_evaluator_agrees_with_the_model_of_the_table(seed):
    random = Random(seed)
    commands = [Txn(random_condition(random), ()) for _ in range(300 if seed == 1 else 1_000)]
    results, expected = machine_results(11, commands), results_of(Model().apply, 11, commands)
    for command, result, modelled in zip(commands, results, expected, strict=True):
        assert result == modelled, command.condition
    errors = Counter(each for each in results if isinstance(each, str))
    assert set(errors) == {"WRONG_TYPE", "TOO_LARGE"}
    assert 0 < results.count(None) < len(results) - errors.total()


def correction(clause):
    """Return the changelog's correction that can change a clause's answer, or None."""
    value, operands = STORED.get(clause.key), clause.operands
    if value is None and clause.target is Target.LEASE_ID:
        return "lease_id != 0" if (clause.operator, operands) == (Operator.NE, (0,)) else None
    if clause.target in (Target.VERSION, Target.CREATE_REVISION, Target.MOD_REVISION):
        is_equality = clause.operator in (Operator.EQ, Operator.NE, Operator.IN)
        return "version 0" if value is None and is_equality and 0 in operands else None
    if (clause.operator, operands) == (Operator.NE, (None,)):
        return "!= null"
    return None if value is None else correction_for_value(clause, value)


def correction_for_value(clause, value):
    try:
        stored = json.loads(value, parse_float=Fraction)
    except ValueError:
        return None
    if clause.pointer:
        stored = stored.get("a", ...) if isinstance(stored, dict) else ...
    if clause.target is Target.NUMBER:
        return "plain number" if type(stored) in (int, Fraction) and number(value) is None else None
    if clause.target is Target.JSON and stored is None and clause.operator is Operator.NE:
        return "null differs"
    is_rounded = isinstance(stored, Fraction) and Fraction(repr(float(stored))) != stored
    is_exact = any(type(each) in (int, Exact) for each in clause.operands)
    return "exact operand" if clause.target is Target.JSON and is_rounded and is_exact else None


def flips(seed, count):
    """Yield the corrections in each condition whose answer differs between versions 10 and 11."""
    random = Random(seed)
    commands = [Txn(random_condition(random), ()) for _ in range(count)]
    commands = [each for each in commands if version_of(with_floats(each)) <= 10]
    before, after = machine_results(10, map(with_floats, commands)), machine_results(11, commands)
    for command, old, new in zip(commands, before, after, strict=True):
        if not isinstance(new, str) and (old is None) != (new is None):
            corrections = {*map(correction, clauses_of(command.condition))} - {None}
            assert corrections, command.condition
            yield corrections


def test_an_answer_flips_only_in_a_listed_correction():
    assert list(flips(1, 400))


@pytest.mark.tier("slow")
def test_every_listed_correction_flips_an_answer():
    alone = {each.pop() for each in flips(2, 20_000) if len(each) == 1}
    assert alone == {
        "version 0",
        "lease_id != 0",
        "!= null",
        "null differs",
        "plain number",
        "exact operand",
    }
