"""The reference model of conditions from cluster version 11: the manual's table, cell by cell."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from fractions import Fraction
from typing import Any

from kvraft.core.format.commands import Fence, Reason
from kvraft.core.format.conditions import AnyOf, Clause, Condition, Exact, Not, Operator, Target
from kvraft.core.format.results import Unmet
from kvraft_sim.model.amounts import amount_of, matches
from kvraft_sim.model.values import (
    FIELDS,
    MISSING,
    Documents,
    Entries,
    Mismatch,
    Refusal,
    compared,
    digits_of,
    number_of,
    record,
    tokens_of,
)

Truth = bool | Reason
"""True, false, or the reason of an error."""
ERROR = Reason.WRONG_TYPE
NUMERAL_BYTES = 1_024

EQUAL, UNEQUAL, ORDER, IS_NULL, NOT_NULL = range(5)
UNSET: dict[tuple[str, bool], tuple[Truth, ...]] = {
    ("missing", False): (False, True, False, False, False),
    ("missing", True): (False, True, ERROR, ERROR, ERROR),
    ("null", False): (False, True, False, True, False),
    ("null", True): (False, True, ERROR, True, False),
}
"""The result of each kind of test, by the stored value and by whether a `not` is above the test."""


def joined(truths: list[Truth], *, deciding: bool) -> int:
    """Return the position of the truth that an OR (`deciding`) or an AND has as its result."""
    ranks = [0 if each is deciding else 1 if isinstance(each, Reason) else 2 for each in truths]
    return ranks.index(min(ranks))


def kind_of(value: Any) -> type:
    """Return the JSON type of a value or operand. `float` stands for every number."""
    is_number = isinstance(value, int | float | Exact) and not isinstance(value, bool)
    return float if is_number else type(value)


def numeral_of(text: str | bytes) -> Fraction | None:
    """Return the number that a string of digits denotes, or None for any other string."""
    plain = text if isinstance(text, str) else text.decode("ascii", "replace")
    if re.fullmatch(r"[+-]?\d+(\.\d+)?", plain, re.ASCII):
        return amount_of(plain.removeprefix("+"))
    return None


def text_order(stored: Any, tests: Sequence[tuple[Operator, Any]]) -> Truth:
    """Order a string against one or two bounds, both as text and as a number."""
    starts = (numeral_of(stored[:size]) for size in (NUMERAL_BYTES, NUMERAL_BYTES + 1))
    numeral = next((each for each in starts if each is not None), None)
    as_text, as_number = [], []
    for operator, bound in tests:
        as_text.append(compared(stored, operator, [bound]))
        if numeral is None or (other := numeral_of(bound)) is None:
            as_number.append(as_text[-1])
        elif len(stored) > NUMERAL_BYTES:
            return Reason.TOO_LARGE
        else:
            as_number.append(compared(numeral, operator, [other]))
    return all(as_text) if all(as_text) == all(as_number) else ERROR


def cell(stored: Any, operator: Operator, operand: Any, *, is_negated: bool) -> Truth:
    """Return the table's cell for a stored value, and a test with one operand."""
    if stored is MISSING or stored is None:
        columns = {Operator.EQ: EQUAL, Operator.BEGINS_WITH: EQUAL, Operator.NE: UNEQUAL}
        if operand is None:
            columns = {Operator.EQ: IS_NULL, Operator.NE: NOT_NULL}
        row = UNSET["null" if stored is None else "missing", is_negated]
        return row[columns.get(operator, ORDER)]
    if operand is None:
        return operator == Operator.NE
    if kind_of(stored) is not kind_of(operand):
        return ERROR
    if kind_of(stored) is float:
        text = digits_of(stored)
        is_same = isinstance(operand, float) and matches(operand, text)
        stored, operand = amount_of(text), amount_of(text if is_same else digits_of(operand))
    return compared(stored, operator, [operand])


def tested(stored: Any, clause: Clause, *, is_negated: bool) -> Truth:
    """Reduce a clause to tests with one operand: IN is an OR, and BETWEEN is an AND."""
    operator, operands = clause.operator, clause.operands
    tests = [(Operator.EQ if operator == Operator.IN else operator, each) for each in operands]
    if operator == Operator.BETWEEN:
        tests = [(Operator.GE, operands[0]), (Operator.LE, operands[1])]
    is_order = tests[0][0] not in (Operator.EQ, Operator.NE, Operator.BEGINS_WITH)
    if is_order and isinstance(stored, str | bytes) and type(operands[0]) is type(stored):
        return text_order(stored, tests)
    truths = [cell(stored, *test, is_negated=is_negated) for test in tests]
    return truths[joined(truths, deciding=operator == Operator.IN)]


class TableEvaluation:
    """Evaluates one condition against the stored keys, without short-circuiting."""

    def __init__(
        self,
        entries: Entries,
        documents: Documents,
        is_held: Callable[[Fence], bool],
        digest: Callable[[bytes], bytes],
    ) -> None:
        self._entries = entries
        self._documents = documents
        self._is_held = is_held
        self._digest = digest
        self._truths: list[Truth] = []
        self._keys: dict[bytes, None] = {}

    def unmet(self, condition: Condition) -> Unmet | None:
        """Return why the condition is false, or None if it is true. Raise Refusal for an error."""
        truth, deciding = self._truth(condition, is_negated=False)
        if isinstance(truth, Reason):
            raise Refusal(truth)
        errors = tuple(at for at, each in enumerate(self._truths) if isinstance(each, Reason))
        found = tuple(self._entries[key] for key in self._keys if key in self._entries)
        return None if truth else Unmet(deciding, errors, found)

    def _truth(self, part: Condition, *, is_negated: bool) -> tuple[Truth, int]:
        """Return the truth of a part, and the index of the clause that determined it."""
        if isinstance(part, Not):
            truth, index = self._truth(part.part, is_negated=True)
            return (truth if isinstance(truth, Reason) else not truth), index
        if isinstance(part, Clause):
            try:
                self._truths.append(self._clause(part, is_negated=is_negated))
            except Refusal as refusal:
                self._truths.append(refusal.reason)
            return self._truths[-1], len(self._truths) - 1
        truths = [self._truth(inner, is_negated=is_negated) for inner in part.parts]
        return truths[joined([truth for truth, _ in truths], deciding=isinstance(part, AnyOf))]

    def _clause(self, clause: Clause, *, is_negated: bool) -> Truth:
        key, target, operator = clause.key, clause.target, clause.operator
        operands: tuple[Any, ...] = clause.operands
        if target == Target.FENCE:
            return self._is_held(Fence(key, operands[0])) == (operator == Operator.EQ)
        if target == Target.COUNT:
            return compared(sum(each.startswith(key) for each in self._entries), operator, operands)
        if target == Target.PREFIX_DIGEST:
            with suppress(Mismatch):
                return compared(self._digest(key), operator, operands)
            return Reason.TOO_LARGE
        self._keys[key] = None
        stored = self._stored(clause)
        if target == Target.EXISTS:
            stored = stored is not MISSING
        elif stored is MISSING and target == Target.LEASE_ID:
            return operator == Operator.NE and operands[0] != 0
        elif stored is MISSING and target in FIELDS:
            stored = 0 if operator in (Operator.EQ, Operator.NE, Operator.IN) else MISSING
        return tested(stored, clause, is_negated=is_negated)

    def _stored(self, clause: Clause) -> Any:
        """Return what a clause tests, or MISSING. Raise Refusal if the value is unreadable."""
        entry, target = self._entries.get(clause.key), clause.target
        if entry is None:
            return MISSING
        if target in FIELDS:
            return getattr(entry, FIELDS[target])
        if target == Target.VALUE or (target == Target.EXISTS and not clause.pointer):
            return entry.value
        if target == Target.NUMBER and (whole := number_of(entry.value)) is not None:
            return whole
        document = self._documents.parse(entry.value, Refusal(Reason.TOO_LARGE), Refusal(ERROR))
        if target == Target.NUMBER and kind_of(document) is not float:
            raise Refusal(ERROR)
        return record(document, tokens_of(clause.pointer))
