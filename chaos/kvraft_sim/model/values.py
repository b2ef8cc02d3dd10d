"""The reference model of transaction conditions, and of update actions such as append and add."""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from fractions import Fraction
from itertools import count
from math import isfinite
from typing import Any, Never

from kvraft.core.format.commands import Action, ActionKind, Fence, Reason
from kvraft.core.format.conditions import AnyOf, Clause, Condition, Exact, Not, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import KeyValue, Unmet
from kvraft_sim.model.amounts import amount_of, exact_sum_of, matches, sum_of

INT64 = range(-(1 << 63), 1 << 63)
INT64_DIGITS = 19
DEPTH = 64
"""Maximum nesting depth of a JSON value."""
MISSING: Any = sentinel("MISSING")
"""A sentinel for a missing value. None cannot be used, because it represents JSON null."""


class Refusal(Exception):  # noqa: N818 - a result, not an error
    """Raised when the reference model rejects a command. The command then has no effect."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(reason)
        self.reason = reason


class Mismatch(Exception):  # noqa: N818 - a result, not an error
    """A condition cannot be evaluated on the stored value, for example because of its type."""


# -- Numbers and JSON, by Python's own parser


def number_of(value: bytes) -> int | None:
    """Parse a decimal ASCII int64. Return None if the value is not such a number."""
    if not re.fullmatch(rb"-?(0|[1-9][0-9]{0,18})", value):
        return None
    return int(value) if int(value) in INT64 else None


class Integer(int):
    """A JSON integer that remembers its original text."""

    text = ""


class Floating(float):
    """A JSON floating-point number that remembers its original text."""

    text = ""


def digits_of(number: float | Exact) -> str:
    """Return the text of a stored number, or the shortest text of an operand."""
    return number.text if isinstance(number, Integer | Floating | Exact) else repr(number)


def exact(value: Any) -> Any:
    """Return a number as a fraction, and any other scalar unchanged."""
    return amount_of(digits_of(value)) if type_of(value) is float else value


def json_of(raw: bytes) -> Any:
    """Parse JSON. Raise ValueError if it is malformed or nested too deeply."""

    def refuse(word: str) -> Never:
        raise ValueError(word)

    def integer(digits: str) -> Integer | Floating:
        if len(digits.lstrip("-")) > INT64_DIGITS:
            return floating(digits)
        number = Integer(digits)
        number.text = digits
        return number

    def floating(digits: str) -> Floating:
        number = Floating(digits)
        number.text = digits
        return number if isfinite(number) else refuse(digits)

    value = json.loads(raw.decode(), parse_constant=refuse, parse_int=integer, parse_float=floating)
    if depth_of(value) > DEPTH:
        raise ValueError("too deep")
    return value


def depth_of(value: Any) -> int:
    """Return the nesting depth of arrays and objects in a value."""
    if isinstance(value, dict):
        value = list(value.values())
    return 1 + max(map(depth_of, value), default=0) if isinstance(value, list) else 0


def bytes_of(value: Any, *, keeps_numbers: bool) -> bytes:
    """Serialize JSON as UTF-8, or with ASCII escapes if a string has a lone surrogate."""

    def text_of(part: Any, *, escapes: bool) -> str:
        if isinstance(part, dict):
            members = [
                f"{text_of(name, escapes=escapes)}:{text_of(each, escapes=escapes)}"
                for name, each in part.items()
            ]
            return "{" + ",".join(members) + "}"
        if isinstance(part, list):
            return "[" + ",".join(text_of(each, escapes=escapes) for each in part) + "]"
        if keeps_numbers and isinstance(part, Integer | Floating):
            return part.text
        return json.dumps(part, ensure_ascii=escapes, allow_nan=False)

    try:
        return text_of(value, escapes=False).encode()
    except UnicodeEncodeError:
        return text_of(value, escapes=True).encode()


class Documents:
    """Limits how many bytes of JSON one command may parse and write, and caches the parsed
    values.
    """

    def __init__(
        self,
        budget: int,
        *,
        keeps_numbers: bool = False,
        is_decimal: bool = False,
        matches_floats: bool = False,
        is_exact: bool = False,
    ) -> None:
        """With `keeps_numbers`, unmodified JSON numbers are written back with their original
        text. With `is_decimal`, sums and comparisons are decimal. With `matches_floats`, a
        number also equals its nearest float. With `is_exact`, only float operands are rounded.
        """
        self._budget = budget
        self.keeps_numbers = keeps_numbers
        self.is_decimal = is_decimal
        self._matches_floats = matches_floats
        self.is_exact = is_exact
        self._seen: dict[bytes, Any] = {}

    def is_match(self, stored: Any, operand: Any) -> bool:
        """Return whether an operand counts as a stored number, whatever digits it lacks."""
        are_numbers = type_of(stored) is type_of(operand) is float
        return self._matches_floats and are_numbers and matches(operand, digits_of(stored))

    def spend(self, size: int, otherwise: Exception) -> None:
        """Subtract `size` from the number of JSON bytes that the command may still process.

        Raises the exception `otherwise` if fewer than `size` bytes remain.
        """
        if size > self._budget:
            raise otherwise
        self._budget -= size

    def parse(self, raw: bytes, over_budget: Exception, malformed: Exception) -> Any:
        """Parse a JSON value for read-only use. Repeated reads of a value are charged only once."""
        if raw not in self._seen:
            self.spend(len(raw), over_budget)
            try:
                self._seen[raw] = json_of(raw)
            except ValueError:
                self._seen[raw] = MISSING
        if self._seen[raw] is MISSING:
            raise malformed
        return self._seen[raw]

    def take(self, raw: bytes, malformed: Reason = Reason.WRONG_TYPE) -> Any:
        """Parse a JSON value and return a copy that the caller may modify.

        The parsed value does not stay cached. Parsing it again therefore counts again towards the
        limit on the JSON bytes that one command may process.
        """
        try:
            return deepcopy(self.parse(raw, Refusal(Reason.TOO_LARGE), Refusal(malformed)))
        finally:
            self._seen.pop(raw, None)


# -- JSON pointers (RFC 6901)


def tokens_of(pointer: str) -> list[str]:
    """Split a JSON pointer into its unescaped tokens."""
    parts = pointer.split("/")[1:]
    return [part.replace("~1", "/").replace("~0", "~") for part in parts]


def step(value: Any, token: str) -> Any:
    """Return an object member or array element, or MISSING if there is none."""
    if isinstance(value, dict):
        return value.get(token, MISSING)
    if isinstance(value, list) and re.fullmatch(r"0|[1-9][0-9]*", token, re.ASCII):
        return value[int(token)] if int(token) < len(value) else MISSING
    return MISSING


def record(value: Any, tokens: Sequence[str]) -> Any:
    """Return the part of a JSON value at a path, or MISSING if the path does not exist."""
    for token in tokens:
        value = step(value, token)
    return value


# -- Conditions


Entries = Mapping[bytes, KeyValue]
FIELDS = {
    Target.VERSION: "version",
    Target.CREATE_REVISION: "create_revision",
    Target.MOD_REVISION: "mod_revision",
    Target.LEASE_ID: "lease_id",
}


class Evaluation:
    """Evaluates a condition as cluster versions below 11 do, without short-circuiting."""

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
        self._mismatched: list[int] = []
        self._keys: dict[bytes, None] = {}
        self._numbers: Iterator[int] = count()

    def unmet(self, condition: Condition) -> Unmet | None:
        """Return the reason why the condition is false, or None if it is true."""
        is_true, deciding = self._truth(condition)
        if is_true:
            return None
        found = tuple(self._entries[key] for key in self._keys if key in self._entries)
        return Unmet(deciding, tuple(self._mismatched), found)

    def _truth(self, part: Condition) -> tuple[bool, int]:
        """Evaluate part of a transaction condition.

        Return whether it is true, and the index of the comparison that determined this result.
        """
        if isinstance(part, Clause):
            return self._clause(part)
        if isinstance(part, Not):
            is_true, index = self._truth(part.part)
            return not is_true, index
        truths = [self._truth(inner) for inner in part.parts]
        # An OR is decided by its first true operand, and an AND by its first false operand.
        deciding = isinstance(part, AnyOf)
        decided = [index for is_true, index in truths if is_true == deciding]
        return (deciding, decided[0]) if decided else (not deciding, truths[0][1])

    def _clause(self, clause: Clause) -> tuple[bool, int]:
        index = next(self._numbers)
        if clause.target == Target.FENCE:
            token: Any = clause.operands[0]
            held = self._is_held(Fence(clause.key, token))
            return held == (clause.operator == Operator.EQ), index
        if clause.target not in (Target.COUNT, Target.PREFIX_DIGEST):
            self._keys[clause.key] = None
        try:
            return self._holds(clause), index
        except Mismatch:
            self._mismatched.append(index)
            return False, index

    def _holds(self, clause: Clause) -> bool:
        if clause.target == Target.PREFIX_DIGEST:
            return compared(self._digest(clause.key), clause.operator, clause.operands)
        actual = self._value(clause)
        if clause.target == Target.EXISTS:
            there = actual is not MISSING
            return (there == clause.operands[0]) == (clause.operator == Operator.EQ)
        if actual is MISSING:
            return clause.operator == Operator.NE
        if clause.target == Target.JSON and self._documents.is_decimal:
            is_match = self._documents.is_match
            meant = [actual if is_match(actual, each) else each for each in clause.operands]
            return compared(exact(actual), clause.operator, [*map(exact, meant)])
        return compared(actual, clause.operator, clause.operands)

    def _value(self, clause: Clause) -> Any:
        """Return the stored value or metadata that a condition's clause tests, or MISSING if
        absent.
        """
        if clause.target == Target.COUNT:
            return sum(key.startswith(clause.key) for key in self._entries)
        entry = self._entries.get(clause.key)
        if entry is None:
            return MISSING
        if clause.target in FIELDS:
            return getattr(entry, FIELDS[clause.target])
        if clause.target == Target.NUMBER:
            number = number_of(entry.value)
            if number is None:
                raise Mismatch
            return number
        if clause.target == Target.VALUE or (clause.target == Target.EXISTS and not clause.pointer):
            return entry.value
        document = self._documents.parse(entry.value, Mismatch(), Mismatch())
        return record(document, tokens_of(clause.pointer))


def type_of(value: Any) -> type:
    """Return the type by which a value is compared. Values of different types cannot be
    compared.
    """
    if isinstance(value, bool) or value is None:
        return type(value)
    if isinstance(value, int | float | Fraction):
        return float
    if isinstance(value, bytes | str):
        return type(value)
    raise Mismatch  # JSON arrays and objects cannot be compared


def compared(actual: Any, operator: Operator, operands: Sequence[Any]) -> bool:
    """Apply a condition's comparison operator to a stored value and the given operands."""
    alike = [operand for operand in operands if type_of(operand) == type_of(actual)]
    if operator == Operator.IN:
        if not alike:
            raise Mismatch
        return actual in alike
    if len(alike) < len(operands):
        raise Mismatch
    if operator in (Operator.EQ, Operator.NE):
        return bool(actual == operands[0]) == (operator == Operator.EQ)
    if type_of(actual) in (bool, type(None)):
        raise Mismatch  # booleans and null have no order
    return in_order(actual, operator, operands)


def in_order(actual: Any, operator: Operator, operands: Sequence[Any]) -> bool:
    """Evaluate an ordering, range or prefix comparison on numbers, strings or bytes."""
    first = operands[0]
    if operator == Operator.BEGINS_WITH:
        if type_of(actual) is float:
            raise Mismatch
        return bool(actual.startswith(first))
    if operator == Operator.BETWEEN:
        return bool(first <= actual <= operands[1])
    ordered: dict[Operator, bool] = {
        Operator.LT: actual < first,
        Operator.LE: actual <= first,
        Operator.GT: actual > first,
        Operator.GE: actual >= first,
    }
    return ordered[operator]


# -- Actions


class Draft:
    """The intermediate value of a key during an update, stored as bytes or as parsed JSON."""

    def __init__(self, value: bytes | None, documents: Documents) -> None:
        self.value, self.documents = value, documents
        self.tree, self.changed = MISSING, False

    def absent(self) -> bool:
        """Whether the key has no value at this point of the update."""
        return self.value is None and not self.changed

    def raw(self) -> bytes | None:
        """Return the value as bytes."""
        if self.changed:
            keeps_numbers = self.documents.keeps_numbers
            self.value, self.changed = bytes_of(self.tree, keeps_numbers=keeps_numbers), False
            self.documents.spend(len(self.value), Refusal(Reason.TOO_LARGE))
        return self.value

    def root(self) -> Any:
        """Return the value parsed as JSON. An absent key counts as an empty object."""
        if self.tree is MISSING:
            self.tree = {} if self.value is None else self.documents.take(self.value)
        return self.tree


JSON_KINDS = (ActionKind.JSON_SET, ActionKind.JSON_ADD, ActionKind.JSON_REMOVE)
BLIND_KINDS = (ActionKind.SET, ActionKind.DELETE, ActionKind.SET_IF_ABSENT)


def updated(
    value: bytes | None, actions: Sequence[Action], limits: ApplyLimits, documents: Documents
) -> tuple[bytes | None, bool]:
    """Apply update actions to a value.

    Returns the new value, or None if the key is absent, and whether any action performed a write.
    """
    draft, wrote = Draft(value, documents), False
    for action in actions:
        if action.kind in JSON_KINDS:
            wrote |= reshaped(draft, action)
            continue
        # These actions do not read the old value, so earlier JSON changes need not be serialized.
        if action.kind in BLIND_KINDS:
            after = replaced(action, absent=draft.absent())
        else:
            after = acted(draft.raw(), action.kind, action.operand)
        if after is not MISSING:
            draft, wrote = Draft(after, documents), True
    written = draft.raw()
    if written is not None and len(written) > limits.value_bytes:
        raise Refusal(Reason.TOO_LARGE)
    return written, wrote


def replaced(action: Action, *, absent: bool) -> Any:
    """Apply SET, DELETE or SET_IF_ABSENT. Return MISSING if the action writes nothing."""
    if action.kind == ActionKind.SET:
        return action.operand
    if action.kind == ActionKind.DELETE:
        return MISSING if absent else None
    return action.operand if absent else MISSING


def acted(value: bytes | None, kind: ActionKind, operand: Any) -> Any:
    """Apply an APPEND, ADD, MIN or MAX action. Return the new value, or MISSING for no write."""
    if kind == ActionKind.APPEND:
        return (value or b"") + operand
    old = None if value is None else number_of(value)
    if old is None and value is not None:
        raise Refusal(Reason.WRONG_TYPE)
    if kind == ActionKind.ADD:
        new = (old or 0) + operand
        if new not in INT64:
            raise Refusal(Reason.INVARIANT)
    elif old is None:
        new = operand
    else:
        new = min(old, operand) if kind == ActionKind.MIN else max(old, operand)
        if new == old:
            return MISSING
    return str(new).encode()


def reshaped(draft: Draft, action: Action) -> bool:
    """Apply an action that sets, adds to or removes a JSON field. Return whether it wrote."""
    tokens = tokens_of(action.pointer)
    removing, absent = action.kind == ActionKind.JSON_REMOVE, draft.absent()
    if removing and absent:
        return False
    operand: Any = action.operand
    if action.kind == ActionKind.JSON_SET:
        operand = draft.documents.take(operand, Reason.INVALID)
        if depth_of(operand) + len(tokens) > DEPTH:
            raise Refusal(Reason.TOO_LARGE)
    holder = {"": draft.root()}  # wrap the document so its root needs no special case
    parent = record(holder, ["", *tokens][:-1])
    token = ["", *tokens][-1]
    there = MISSING if absent and not tokens else step(parent, token)
    if removing:
        if there is MISSING:
            return False
        parent.pop(int(token) if isinstance(parent, list) else token)
    elif action.kind == ActionKind.JSON_ADD:
        put_in(parent, token, summed(there, operand, draft.documents))
    else:
        put_in(parent, token, operand)
    draft.tree, draft.changed = holder[""], True
    return True


def summed(there: Any, operand: Any, documents: Documents) -> Any:
    """Add the operand to a JSON number. A missing number counts as 0."""
    there = 0 if there is MISSING else there
    if isinstance(there, bool) or not isinstance(there, int | float):
        raise Refusal(Reason.WRONG_TYPE)
    if documents.is_exact and not isinstance(operand, float):
        exact_text = exact_sum_of(digits_of(there), digits_of(operand))
        if exact_text is None or not isfinite(float(exact_text)):
            raise Refusal(Reason.INVARIANT)
        return json_of(exact_text.encode())
    total = there + operand
    if documents.is_decimal and isinstance(total, float):
        is_cancelled = documents.is_match(there, -operand)
        text = "0.0" if is_cancelled else sum_of(digits_of(there), digits_of(operand))
        total = Floating(text)
        total.text = text
    if not (total in INT64 if isinstance(total, int) else isfinite(total)):
        raise Refusal(Reason.INVARIANT)
    return total


def put_in(parent: Any, name: str, value: Any) -> None:
    """Set an object member or array element. The name `-` appends to an array."""
    if isinstance(parent, dict):
        parent[name] = value
    elif isinstance(parent, list) and name == "-":
        parent.append(value)
    elif isinstance(parent, list) and step(parent, name) is not MISSING:
        parent[int(name)] = value
    else:
        raise Refusal(Reason.WRONG_TYPE)
