"""JSON for conditions and actions, with bounded cost and identical results on every node.

Python's JSON scanner is recursive, and int() has a configurable digit limit. The nesting depth is
therefore measured before parsing, and integers of more than 19 digits are parsed as floats. Numbers
must be finite, and the last duplicate of an object key wins. Encoding preserves the order of object
keys and, from cluster version 3, the original text of numbers. From version 7, that text also
determines a number's value in sums and comparisons. From version 8, a number with a fraction or an
exponent also equals its nearest float; from version 11, only if the operand is a float.
"""

import json
import re
from decimal import Decimal
from enum import Enum
from itertools import accumulate, chain
from math import isfinite, nan
from typing import NoReturn

from kvraft.core.format.decimals import Exact, parse_decimal, rounded_sum, unrounded_sum
from kvraft.core.format.limits import JSON_DEPTH
from kvraft.core.format.versions import (
    FIRST_VERSION,
    STRICT_CONDITIONS_SINCE,
    is_decimal,
    keeps_numbers,
    matches_floats,
)

_MATCHING_INTEGERS = 1 << 53
"""From this magnitude on, several integers share one float, so integer operands do not match."""


class Written:
    """A JSON number that preserves its original text."""

    __slots__ = ("_parsed", "_read_as", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self._parsed: tuple[Decimal, bool] | None = None
        self._read_as: float | None = None

    @property
    def value(self) -> int | float:
        return _integer(self.text) if _is_integer(self.text) else _finite(self.text)

    @property
    def parsed(self) -> tuple[Decimal, bool]:
        """The result of `parse_decimal`, cached because many clauses can test one long number."""
        if self._parsed is None:
            self._parsed = parse_decimal(self.text)
        return self._parsed

    @property
    def read_as(self) -> float:
        """The float that a JSON parser returns, or NaN for an integer. Cached like `parsed`."""
        if self._read_as is None:
            self._read_as = nan if _is_integer(self.text) else float(self.text)
        return self._read_as


JsonNumber = int | float | Written
JsonValue = None | bool | JsonNumber | str | list["JsonValue"] | dict[str, "JsonValue"]


class Unreadable(Enum):
    """Why a value could not be parsed as JSON."""

    NOT_JSON = 1
    OVER_BUDGET = 2


class JsonBudget:
    """Tracks the bytes of JSON that one command may still process, and caches parsed documents.

    A document that is too large is not charged, so a later, smaller document can still be parsed.
    """

    __slots__ = ("_keeps_numbers", "_left", "_read", "is_decimal", "is_exact", "matches_floats")

    def __init__(self, json_bytes: int, version: int = FIRST_VERSION) -> None:
        """`version` is the cluster version, which determines how numbers are treated."""
        self._left = json_bytes
        self._keeps_numbers = keeps_numbers(version)
        self.is_decimal = is_decimal(version)
        self.matches_floats = matches_floats(version)
        self.is_exact = version >= STRICT_CONDITIONS_SINCE
        self._read: dict[bytes, JsonValue | Unreadable] = {}

    def spend(self, size: int) -> bool:
        """Deduct `size` bytes from the command's JSON budget; return False if too few remain."""
        if size > self._left:
            return False
        self._left -= size
        return True

    def read(self, data: bytes) -> JsonValue | Unreadable:
        """Return a cached parsed value, which the caller must not modify."""
        known = self._read.get(data, Unreadable.OVER_BUDGET)
        if known is Unreadable.OVER_BUDGET and self.spend(len(data)):
            known = self._read[data] = parse(data, keeps_digits=self.is_decimal)
        return known

    def take(self, data: bytes) -> JsonValue | Unreadable:
        """Return a parsed value that the caller owns and may modify."""
        known = self._read.pop(data, Unreadable.OVER_BUDGET)
        if known is not Unreadable.OVER_BUDGET and not self._keeps_numbers:
            return known
        if known is Unreadable.OVER_BUDGET and not self.spend(len(data)):
            return known
        return parse(data, keeps_numbers=self._keeps_numbers)


def parse(
    data: bytes, *, keeps_numbers: bool = False, keeps_digits: bool = False
) -> JsonValue | Unreadable:
    """Parse UTF-8 JSON; return `Unreadable.NOT_JSON` if it is invalid or nested too deeply.

    With `keeps_numbers`, a number that Python would reformat, such as 0.10, keeps its text.
    `keeps_digits` is faster and suffices for comparisons, but can turn -0 into 0.
    """
    if nested_deeper(data, JSON_DEPTH):
        return Unreadable.NOT_JSON
    if keeps_numbers:
        decoder = _KEEPING
    elif _has_long_number(data):
        decoder = _KEEPING if keeps_digits else _GUARDED
    else:
        decoder = _KEEPING_FRACTIONS if keeps_digits else _PLAIN
    try:
        value: JsonValue = decoder.decode(data.decode())
    except ValueError:  # includes UnicodeDecodeError
        return Unreadable.NOT_JSON
    return value


def encode(value: JsonValue, *, ascii_only: bool = False) -> bytes:
    """Encode JSON deterministically, without whitespace."""
    kept: list[str] = []

    def left_out(number: Written) -> float:
        kept.append(number.text)
        return nan

    encoder = json.JSONEncoder(
        ensure_ascii=ascii_only, check_circular=False, separators=(",", ":"), default=left_out
    )
    text = encoder.encode(value)
    if kept:
        text = _with_numbers(text, kept)
    try:
        return text.encode()
    except UnicodeEncodeError:  # a lone surrogate can only be written as an escape sequence
        return encode(value, ascii_only=True)


def nested_deeper(data: bytes, levels: int) -> bool:
    """Return whether arrays and objects are nested deeper than `levels`.

    For invalid JSON, the depth is never underestimated, so the parser cannot overflow the stack.
    """
    if data.count(b"[") + data.count(b"{") <= levels:
        return False
    # Remove escape sequences and strings first, so that brackets inside strings are not counted.
    parts = data.replace(rb"\\", b"").replace(rb"\"", b"").split(b'"')
    steps = b"".join(parts[::2]).translate(_STEPS, _NO_BRACKETS)
    return max(accumulate(memoryview(steps).cast("b")), default=0) > levels


_NO_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Change of depth for each bracket: 1 for opening, -1 (as a signed byte) for closing."""

_INTEGER_DIGITS = 19  # enough for int64, and always below Python's digit limit for int()
_DIGITS_AS_ZERO = bytes.maketrans(b"123456789E", b"000000000e")
_LONG = (b"0" * (_INTEGER_DIGITS + 1), b"e000", b"e+000")


def _has_long_number(data: bytes) -> bool:
    """Return whether the JSON might contain a number that overflows an int or a float.

    It looks for more than 19 digits, or a three-digit exponent, and can also match inside strings.
    """
    zeros = data.translate(_DIGITS_AS_ZERO)
    return any(pattern in zeros for pattern in _LONG)


def _finite(text: str) -> float:
    value = float(text)
    if not isfinite(value):
        raise ValueError(text[:_INTEGER_DIGITS])
    return value


def _integer(text: str) -> int | float:
    return int(text) if len(text.lstrip("-")) <= _INTEGER_DIGITS else _finite(text)


def _constant(name: str) -> NoReturn:
    raise ValueError(name)  # NaN and Infinity, which Python accepts but JSON does not


# -- Numbers that Python would reformat, such as 0.10, 1E5 and -0


_is_integer = re.compile("-?[0-9]+").fullmatch
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|NaN')
"""Matches a JSON string, or a NaN written as a placeholder for a number's original text."""


def _kept_integer(text: str) -> int | Written:
    return int(text) if len(text) <= _INTEGER_DIGITS and text != "-0" else _kept(text)


def _kept_float(text: str) -> float | Written:
    value = float(text)
    return value if repr(value) == text else _kept(text)


def _kept(text: str) -> Written:
    _finite(text)
    return Written(text)


def _with_numbers(text: str, kept: list[str]) -> str:
    parts = text.split("NaN")
    if len(parts) == len(kept) + 1:
        return "".join(chain.from_iterable(zip(parts, [*kept, ""], strict=True)))
    # Slow path: a JSON string contains "NaN", which is also the placeholder for numbers.
    texts = iter(kept)
    return _TOKEN.sub(lambda found: next(texts) if found[0] == "NaN" else found[0], text)


_PLAIN = json.JSONDecoder(parse_constant=_constant)
_GUARDED = json.JSONDecoder(parse_constant=_constant, parse_int=_integer, parse_float=_finite)
_KEEPING = json.JSONDecoder(
    parse_constant=_constant, parse_int=_kept_integer, parse_float=_kept_float
)
_KEEPING_FRACTIONS = json.JSONDecoder(parse_constant=_constant, parse_float=Written)


# -- Numbers as decimals


def as_decimal(number: JsonNumber | Exact) -> Decimal:
    """Return a number's decimal value. A float means its shortest decimal form."""
    if isinstance(number, Written):
        return number.parsed[0]
    return Decimal(number.text if isinstance(number, Exact) else repr(number))


def is_match(stored: JsonNumber, operand: float) -> bool:
    """Return whether an operand equals the float that a program reads from a number's text.

    A number that is not `Written` has no hidden digits, so its decimal value suffices.
    """
    return (
        isinstance(stored, Written)
        and stored.read_as == operand
        and (isinstance(operand, float) or abs(operand) < _MATCHING_INTEGERS)
    )


def is_negligible(number: JsonNumber) -> bool:
    """Return whether a number is too close to zero for a `Decimal` to represent it."""
    return isinstance(number, Written) and not number.parsed[1]


def decimal_sum(left: JsonNumber, right: JsonNumber) -> Written | None:
    """Return the rounded sum, or None if it is so large that `parse` would reject it."""
    text = rounded_sum(as_decimal(left), as_decimal(right))
    return Written(text) if isfinite(float(text)) else None


def exact_sum(left: JsonNumber, right: int | Exact) -> JsonNumber | None:
    """Return the sum, or None if it would be rounded or `parse` would reject it.

    The sum of two integers is an integer.
    """
    if isinstance(left, int) and isinstance(right, int):
        return left + right  # at most 21 digits, even after all actions of an update
    addend = as_decimal(right)
    if is_negligible(left):
        return None if addend else left
    is_integer = _is_written_as_integer(left) and _is_written_as_integer(right)
    text = unrounded_sum(as_decimal(left), addend, is_integer=is_integer)
    return Written(text) if text is not None and isfinite(float(text)) else None


def _is_written_as_integer(number: JsonNumber | Exact) -> bool:
    if isinstance(number, (Written, Exact)):
        return _is_integer(number.text) is not None
    return isinstance(number, int)


# -- JSON pointers (RFC 6901); callers validate them with `pointer_fault` first


MISSING = sentinel("MISSING")
"""The result for a JSON element that does not exist. None stands for JSON null."""

_INDEX = re.compile("0|[1-9][0-9]{0,8}").fullmatch  # matches an array index of up to 9 digits
_BEHIND_LAST = "-"
_BAD_ESCAPE = re.compile("~(?![01])").search


def pointer_fault(pointer: str) -> str | None:
    """Return an error message if `pointer` is not a valid JSON pointer, or None."""
    if pointer and not pointer.startswith("/"):
        return f"the JSON pointer {pointer[:64]!r} must be empty or begin with '/'"
    if _BAD_ESCAPE(pointer):
        return f"in the JSON pointer {pointer[:64]!r} a '~' must be followed by 0 or 1"
    return None


def find(document: JsonValue, pointer: str) -> JsonValue | MISSING:
    """Return the element at a JSON pointer."""
    value: JsonValue | MISSING = document
    for token in pointer.split("/")[1:]:
        if isinstance(value, dict):
            value = value.get(_unescaped(token), MISSING)
        elif isinstance(value, list):
            index = _index(value, token)
            value = MISSING if index is None else value[index]
        else:
            return MISSING
    return value


def put_at(document: JsonValue | MISSING, pointer: str, value: JsonValue) -> JsonValue | MISSING:
    """Set the element at a JSON pointer; return the document, or MISSING if there is no parent.

    A missing document counts as an empty object. The array index "-" appends.
    """
    if not pointer:
        return value
    root: JsonValue = {} if document is MISSING else document
    head, _, token = pointer.rpartition("/")
    parent = find(root, head)
    if isinstance(parent, dict):
        parent[_unescaped(token)] = value
        return root
    if not isinstance(parent, list):
        return MISSING
    index = _index(parent, token)
    if index is not None:
        parent[index] = value
    elif token == _BEHIND_LAST:
        parent.append(value)
    else:
        return MISSING
    return root


def remove(document: JsonValue, pointer: str) -> bool:
    """Remove the element at a non-empty JSON pointer; return False if it does not exist."""
    head, _, token = pointer.rpartition("/")
    parent = find(document, head)
    if isinstance(parent, dict):
        return parent.pop(_unescaped(token), MISSING) is not MISSING
    if isinstance(parent, list):
        index = _index(parent, token)
        if index is not None:
            del parent[index]
            return True
    return False


def _unescaped(token: str) -> str:
    return token.replace("~1", "/").replace("~0", "~") if "~" in token else token


def _index(array: list[JsonValue], token: str) -> int | None:
    if not _INDEX(token):
        return None
    index = int(token)
    return index if index < len(array) else None
