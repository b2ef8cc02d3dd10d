"""Parts common to many requests: conditions, request IDs, fencing tokens and read options."""

from collections.abc import Iterable, Sequence
from decimal import Context, Decimal
from itertools import filterfalse, islice
from typing import Any, Final, Literal, NamedTuple, Protocol
from urllib.parse import unquote_to_bytes

from google.protobuf.descriptor import EnumDescriptor

from kvraft.api.common.errors import CallError, invalid, require
from kvraft.core.checks.field_checks import at, below, not_within, too_many
from kvraft.core.checks.validation import group_refusal
from kvraft.core.format.commands import (
    Fence,
    KeyRequestId,
    Mutation,
    Request,
    RequestId,
    SessionRequestId,
)
from kvraft.core.format.conditions import (
    All,
    AnyOf,
    Clause,
    Condition,
    Exact,
    Not,
    Operator,
    Target,
)
from kvraft.core.format.conditions import Literal as Operand
from kvraft.core.format.limits import RequestLimits
from kvraft.v1 import kv_pb2

# -- Requests that protobuf cannot decode
#
# kvraft rejects an undecodable request itself, like any other malformed request. Otherwise gRPC
# would log an exception and return UNKNOWN, and the client could not tell that nothing was applied.
# A request is also undecodable if its conditions are nested more than 100 levels deep.


class Unreadable:
    """Placeholder for a request that protobuf could not decode. The handler rejects it."""

    def __init__(self, data: bytes) -> None:
        self._size = len(data)

    def error(self) -> CallError:
        text = f"the {self._size}-byte request cannot be read: it is malformed or nested too deeply"
        return invalid(text)


# -- Read options


class ReadOptions(NamedTuple):
    """Consistency and revision of a read. The default is linearizable, at the newest revision."""

    serializable: bool = False
    min_revision: int = 0
    revision: int | None = None
    """Read the state as it was at this revision."""
    max_age_ms: int | None = None
    """Maximum staleness that a serializable read accepts."""


LINEARIZABLE = ReadOptions()


def is_serializable(consistency: int) -> bool:
    """Return whether a read may be served from the local state without a quorum."""
    if consistency not in kv_pb2.Consistency.values():
        raise no_choice("consistency", kv_pb2.Consistency.DESCRIPTOR, consistency)
    return consistency == kv_pb2.CONSISTENCY_SERIALIZABLE


def no_choice(field: str, choices: EnumDescriptor, given: int) -> CallError:
    """Return the error for an unknown enum value. The message lists the valid names."""
    names = ", ".join(each.name for each in choices.values if each.number)
    return invalid(f"{field}: must be one of {names}, got {given}")


def none_set(where: str, fields: Iterable[Any]) -> CallError:
    """Return the error for a protobuf `oneof` in which no field is set."""
    return invalid(f"{where}one of {', '.join(each.name for each in fields)} must be set, got none")


def least(field: str, number: int, lowest: int) -> int:
    require(below(lowest, field, number))
    return number


def page_limit(asked: int, most: int) -> int:
    """Return the page size for a list request. A requested size of 0 means the maximum."""
    if asked < 0:
        raise invalid(f"limit: must not be negative, got {asked}; 0 selects the maximum page size")
    return min(asked or most, most)


# -- Conditions
# Conditions are fully validated later, with their command. The conversion from protobuf only counts
# clauses, operands and levels, to reject an oversized condition early. No group may be empty, so
# these counts also bound the number of groups.


TARGETS: Final = {each.value: each for each in Target}
OPERATORS: Final = {each.value: each for each in Operator}


def condition_of(given: kv_pb2.Condition, limits: RequestLimits) -> Condition:
    """Convert a protobuf condition; raise CallError if it is malformed or too large."""
    return ConditionReader(limits).read(given, "condition")


class ConditionReader:
    """Converts the conditions of one command, and limits their total number of clauses."""

    def __init__(self, limits: RequestLimits) -> None:
        self._limits, self._most = limits, limits.clauses
        self._clauses = 0
        self._field = ""

    def read(self, given: kv_pb2.Condition, field: str) -> Condition:
        self._field = field
        return self._read(given, 1)

    def _read(self, given: kv_pb2.Condition, level: int) -> Condition:
        match given.WhichOneof("kind"):
            case "clause":
                return self._clause(given.clause)
            case "not":
                return Not(*self._group("not", [getattr(given, "not")], level))
            case "all":
                return All(self._group("all", given.all.parts, level))
            case "any":
                return AnyOf(self._group("any", given.any.parts, level))
            case _:
                raise invalid(f"{self._field}: one of `clause`, `all`, `any` or `not` must be set")

    def _group(
        self, kind: str, parts: Sequence[kv_pb2.Condition], level: int
    ) -> tuple[Condition, ...]:
        refused = group_refusal(kind, len(parts), level, self._limits)
        require(refused and at(self._field, refused))
        return tuple([self._read(each, level + 1) for each in parts])

    def _clause(self, given: kv_pb2.Clause) -> Clause:
        place = f"{self._field}: clause {self._clauses}"
        self._clauses += 1
        refused = too_many("clauses", self._clauses, self._most)
        refused = refused or too_many("operands", len(given.operands), self._most)
        require(refused and at(self._field, refused))
        target, operator = TARGETS.get(given.target), OPERATORS.get(given.operator)
        if target is None:
            raise no_choice(f"{place}: target", kv_pb2.Target.DESCRIPTOR, given.target)
        if operator is None:
            raise no_choice(f"{place}: operator", kv_pb2.Operator.DESCRIPTOR, given.operator)
        operands = tuple(_operand(each, place) for each in given.operands)
        return Clause(given.key, target, operator, operands, given.pointer)


def _operand(given: kv_pb2.Literal, place: str) -> Operand:
    kind = given.WhichOneof("value")
    if given.decimal:
        return exact_operand(given, kind, f"{place}: operands")
    if kind is None:
        raise none_set(f"{place}: operands: ", kv_pb2.Literal.DESCRIPTOR.fields)
    value: Operand = None if kind == "null" else getattr(given, kind)
    return value


_QUIET = Context(traps=[])


def _is_same(text: str, number: float) -> bool:
    """Return whether a text is a float's shortest decimal form. Invalid text compares as NaN."""
    return not _QUIET.compare(Decimal(text, _QUIET), Decimal(repr(number)))


def exact_operand(given: kv_pb2.Literal | kv_pb2.JsonAdd, other: str | None, place: str) -> Exact:
    """Return the field `decimal`. `other` names the operand that is set beside it, if any.

    A node of an earlier release reads only that other operand, so it must be the same number.
    """
    text = given.decimal
    if other is None or (other == "number" and _is_same(text, given.number)):
        return Exact(text)
    raise invalid(f"{place}: `{other}` differs from `decimal`; set only `decimal`")


# -- Common fields of mutations: condition, fencing tokens and request ID


class Identified(Protocol):
    """The protobuf fields that all write requests share, such as the request ID."""

    @property
    def identity(self) -> kv_pb2.Identity: ...
    @property
    def fences(self) -> Sequence[kv_pb2.Fence]: ...
    @property
    def must_understand(self) -> Sequence[str]: ...
    def HasField(self, field_name: Literal["identity"], /) -> bool: ...


class Conditional(Identified, Protocol):
    """The request of a mutation that may have a condition."""

    @property
    def condition(self) -> kv_pb2.Condition: ...
    def HasField(self, field_name: Literal["identity", "condition"], /) -> bool: ...


def identity_of(given: kv_pb2.Identity) -> RequestId:
    """Convert a protobuf request ID to its internal form; raise CallError if it is empty."""
    match given.WhichOneof("kind"):
        case "session":
            session = given.session
            return SessionRequestId(session.session_id, session.sequence, session.first_unacked)
        case "idempotency_key":
            return KeyRequestId(given.idempotency_key)
        case _:
            raise invalid("identity: either `session` or `idempotency_key` must be set")


def fences_in(text: str, header: str) -> tuple[Fence, ...]:
    """Parse a header's comma-separated LOCK=TOKEN pairs, whose lock names are percent-encoded."""
    fences = []
    require(too_many("fences", text.count(",") + 1, RequestLimits().fences))
    for fence in text.split(","):
        lock, _, token = fence.strip().rpartition("=")
        if not lock or not (token.isascii() and token.isdigit()) or len(token) > 18:
            raise invalid(f"{header}: must have the form LOCK=TOKEN, got {fence.strip()!r}")
        name = unquote_to_bytes(lock.encode("latin-1", "backslashreplace"))
        fences.append(Fence(name, int(token)))
    return tuple(fences)


def identified(
    mutation: Mutation,
    request: Identified,
    limits: RequestLimits,
    condition: Condition | None = None,
) -> Mutation | Request:
    """Attach the request's fencing tokens and request ID, if any, to a write command."""
    if request.must_understand:
        require_understood(request.must_understand)
    identity = identity_of(request.identity) if request.HasField("identity") else None
    fences: tuple[Fence, ...] = ()
    if request.fences:
        require(not_within("fences", len(request.fences), limits.fences))
        fences = tuple([Fence(each.lock, each.token) for each in request.fences])
    if condition is None and identity is None and not fences:
        return mutation
    return Request(mutation, condition, identity, fences)


def conditional(
    mutation: Mutation, request: Conditional, limits: RequestLimits
) -> Mutation | Request:
    """Attach the request's condition, fencing tokens and request ID to a write command."""
    condition = None
    if request.HasField("condition"):
        condition = condition_of(request.condition, limits)
    return identified(mutation, request, limits, condition)


UNDERSTOOD = frozenset({"detach", "decimal"})
"""The optional features that this server supports. A client lists the features that a request needs
in `must_understand`, so that an older server rejects the request instead of ignoring fields.
"""
FEATURES_MAX: Final = 1_000
"""Maximum number of features that a request may list, including repetitions."""


def require_understood(features: Sequence[str]) -> None:
    """Raise CallError if a request needs a feature that this version lacks."""
    require(too_many("features in must_understand", len(features), FEATURES_MAX))
    unknown = list(islice(filterfalse(UNDERSTOOD.__contains__, features), 4))
    if unknown:
        named = ", ".join(feature[:64] for feature in unknown)
        raise invalid(f"the request requires features that this server does not support: {named}")


def decoded(request: Any) -> Any:
    """Return a request unchanged, or raise CallError if it could not be decoded."""
    if isinstance(request, Unreadable):
        raise request.error()
    return request
