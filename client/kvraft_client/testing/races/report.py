"""Describes the calls of a run."""

import re
import traceback
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from google.protobuf.message import Message

from kvraft.v1 import kv_pb2, lock_pb2, watch_pb2
from kvraft_client import conditions
from kvraft_client._text.syntax import format_condition
from kvraft_client._wire import rpc
from kvraft_client._wire.grpc_errors import failure_from
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.quoting import shown
from kvraft_client.testing.races.source import Line

STEPS_MAX = 200
"""Maximum number of steps in a listing. Of a longer run, only the start and the end are shown."""
ITEMS_MAX = 6
"""Maximum number of entries or operations that are shown for one call."""
VALUE_MAX = 80
"""Maximum number of characters that are shown of a function's return value."""
_NAMES = {
    rpc.COMPARE_AND_SET: "cas",
    rpc.ACQUIRE: "lock",
    rpc.RELEASE: "unlock",
    rpc.RESOLVE: "outcome",
}
_UNNAMED = frozenset(
    {"key", "more_keys", "value", "names", "entry", "entries", "events", "actions", "lock"}
)
_HIDDEN = frozenset({"header", "identity", "must_understand", "consistency", "password", "limit"})


@dataclass(slots=True)
class Step:
    """A call with its result, or another event of a run."""

    name: str
    text: str
    line: Line | None = None
    result: str | None = None


def listing(steps: Sequence[Step]) -> str:
    """Return the steps as a table, in which the calls are numbered."""
    name_width = max(len(each.name) for each in steps)
    line_width = max(len(str(each.line or "")) for each in steps)
    rows, calls = [], 0
    for step in steps:
        calls += step.result is not None
        number, result = ("", "") if step.result is None else (f"{calls}.", f" -> {step.result}")
        start = f"{number:>4} {step.name:{name_width}}  {step.line or ''!s:{line_width}}"
        rows.append(f"{start}  {step.text}{result}")
    if len(rows) > STEPS_MAX:
        kept = STEPS_MAX // 10
        rows[kept:-kept] = [f"     ... {len(rows) - 2 * kept} more steps"]
    return "\n".join(rows)


def cause_text(error: BaseException) -> str:
    """Return one line about a failed assertion or an exception."""
    text = str(error).partition("\n")[0]
    if isinstance(error, AssertionError):
        return text or traceback.extract_tb(error.__traceback__)[-1].line or "assertion failed"
    return f"{type(error).__name__}: {text}"


def brief(value: object) -> str:
    """Return a value's `repr`, shortened."""
    text = repr(value)
    return text if len(text) <= VALUE_MAX else f"{text[:VALUE_MAX]}..."


def name_of(method: rpc.Method[Any, Any]) -> str:
    """Return a method's name as users know it."""
    service, name = re.findall(r"(\w+)Service/(\w+)", method.path)[0]
    words = service + name if service in {"Lease", "Lock"} else name
    return _NAMES.get(method) or re.sub(r"\B([A-Z])", r" \1", words).lower()


def request_text(method: rpc.Method[Any, Any], request: Any) -> str:
    """Describe a request."""
    return f"{name_of(method)} {_text(request)}".strip()


def response_text(response: Any) -> str:  # noqa: C901, PLR0911, PLR0912 - one case for each kind
    """Describe a response or an error. The text is empty if a response has nothing to report."""
    match response:
        case CallFailed():
            failure = failure_from(response, "", sent=True)
            return f"refused: {failure.reason or failure.code}"
        case kv_pb2.CompareAndSetResponse(succeeded=False):
            return f"conflict: {_value_in(response)}"
        case _ if hasattr(response, "unmet") and response.HasField("unmet"):
            return "condition failed"
        case _ if response.header.replayed:
            return "the stored result of an earlier request"
        case kv_pb2.GetResponse():
            return ", ".join(map(_value_in, (response, *response.more_results[:ITEMS_MAX])))
        case kv_pb2.UpdateResponse():
            return _value_in(response)
        case kv_pb2.PutResponse() | kv_pb2.CompareAndSetResponse():
            return ""
        case kv_pb2.TxnResponse():
            reads = [
                each for each in response.results if each.WhichOneof("kind") in {"get", "list"}
            ]
            return _text(reads) if reads else ""
        case kv_pb2.ListResponse():
            return (
                f"{response.count} keys" if response.count else _text(response.entries) or "no keys"
            )
        case kv_pb2.DeleteResponse():
            return f"{response.deleted} deleted"
        case watch_pb2.WatchResponse():
            return _text(response.events)
        case lock_pb2.AcquireResponse():
            return _lock_state(response)
        case lock_pb2.ReleaseResponse(released=held) | lock_pb2.CheckFenceResponse(held=held):
            return "" if held else "not held"
    return _text(response)


def _lock_state(response: lock_pb2.AcquireResponse) -> str:
    if results := response.granted.results[:ITEMS_MAX]:
        return f"granted: {', '.join(map(_value_in, results))}"
    ended = lock_pb2.AcquisitionEnd.Name(response.ended).removeprefix("ACQUISITION_END_")
    return f"not granted: {ended}" if response.ended else response.WhichOneof("standing") or ""


def _value_in(response: Any) -> str:
    return shown(response.entry.value) if response.HasField("entry") else "absent"


def _text(value: Any) -> str:  # noqa: PLR0911 - one case for each kind
    match value:
        case bytes():
            return shown(value)
        case str() | int() | float():
            return repr(value)
        case kv_pb2.Entry():
            return f"{shown(value.key)}={shown(value.value)}"
        case kv_pb2.Condition():
            return format_condition(_condition(value))
        case watch_pb2.Event():
            is_put = value.type == watch_pb2.EVENT_TYPE_PUT
            return _text(value.entry) if is_put else f"{shown(value.entry.key)} deleted"
        case lock_pb2.AcquireRequest():
            return _text(value.names)
        case lock_pb2.ReleaseRequest():
            return _text(value.fence)
        case kv_pb2.ReleaseAfter():
            return shown(value.lock)
        case Message():
            fields = [(field.name, each) for field, each in value.ListFields()]
            return " ".join(_field(name, each) for name, each in fields if name not in _HIDDEN)
    items = [_text(each) for each in list(value)[:ITEMS_MAX]]
    return ", ".join(items + ["..."] * (len(value) > ITEMS_MAX))


def _field(name: str, value: Any) -> str:
    if name in _UNNAMED:
        return _text(value)
    if value is True:
        return name
    text = _text(value)
    return f"{name}={text}" if isinstance(value, bytes | str | int | float) else f"{name}({text})"


def _operand(literal: kv_pb2.Literal) -> conditions.Scalar:
    if literal.decimal:
        return Decimal(literal.decimal)
    return None if literal.null else literal.ListFields()[0][1]


def _condition(message: kv_pb2.Condition) -> conditions.Condition:
    kind = message.WhichOneof("kind") or "all"
    part = getattr(message, kind)
    if kind == "not":
        return conditions.Not(_condition(part))
    if kind != "clause":
        joined = conditions.All if kind == "all" else conditions.AnyOf
        return joined(tuple(map(_condition, part.parts)))
    operands = tuple(map(_operand, part.operands))
    target, operator = conditions.Target(part.target), conditions.Operator(part.operator)
    return conditions.Clause(part.key, target, operator, operands, part.pointer)
