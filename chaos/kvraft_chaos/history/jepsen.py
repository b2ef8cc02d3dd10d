"""Reads Jepsen histories from `history.edn`, `history.txt` or Jepsen's log output.

`read`, `write` and `cas` become register operations, and `acquire` and `release` become mutex
operations. Other operations keep their names, and are reported as not checked. An operation's key
comes from its `:key` field, or from a `[key value]` pair as used in Jepsen's multi-key tests. Fault
injection (nemesis) events are ignored.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from kvraft_chaos.history import edn

_PREAMBLE = r"\A(?:[\s,\[(]|;.*|\#_)*+"
_EDN = re.compile(_PREAMBLE + r"(?:\#[\w./-]+\s*)?\{[\s,]*[:;]")
"""Matches the start of a Jepsen `history.edn` file. The file starts with an EDN map, which may
follow comments or be inside a vector.
"""
_JSON = re.compile(r'\s*\[?\s*\{\s*"')
_MARKS = re.compile(r"\A[\s\[(]*;|:(?:invoke|ok|fail|info)\s+:|\bjepsen[. ]")
"""Matches text that identifies a Jepsen file: a comment, an event line or a Jepsen logger name."""
_LINE = re.compile(
    r"(?<!\S)(?P<process>\S+)\s+:(?P<type>invoke|ok|fail|info)\s+:(?P<f>\S+)\s*(?P<rest>.*)"
)
"""Matches an event line in Jepsen's `history.txt` or log output. The group `rest` captures the EDN
value and any error text after it.
"""
_TYPES = ("invoke", "ok", "fail", "info")
_NAMES = {"read": "get", "write": "put", "cas": "cas", "acquire": "acquire", "release": "release"}
"""Maps each Jepsen operation that can be checked to the name that the checkers use."""
_SHOWN = 60
"""Maximum number of characters of a value in an error message."""


class JepsenError(ValueError):
    """The file cannot be read as a Jepsen history."""


class Step(NamedTuple):
    """A Jepsen client event, converted to the form that kvraft's checkers use."""

    process: int
    type: str
    f: str
    key: str | None
    value: Any
    error: str | None


@dataclass(slots=True)
class _Event:
    """A client event as it was read from the Jepsen file."""

    process: int
    type: str
    f: str
    value: Any = None
    error: Any = None
    key: str | None = None


def wrote(beginning: str) -> bool:
    """Whether a file that starts with this text is a Jepsen history."""
    return not _JSON.match(beginning) and bool(_EDN.match(beginning) or _MARKS.search(beginning))


def steps(text: str) -> Iterator[Step]:
    """Yield the client events in order, skipping nemesis events.

    Raises JepsenError if the text is malformed or has no client event.
    """
    events = list(_from_edn(text) if _EDN.match(text) else _from_lines(text))
    if not events:
        raise JepsenError("the history has no client operation")
    if any(map(_shows_independent_keys, events)):
        _unwrap(events)
    _complete(events)
    for each in events:
        error = None if each.error is None else str(each.error)
        f = _NAMES.get(each.f, each.f)
        yield Step(each.process, each.type, f, each.key, _value(each), error)


# -- The two file formats


def _from_edn(text: str) -> Iterator[_Event]:
    try:
        given = list(edn.values(text))
    except edn.EdnError as error:
        raise JepsenError(f"line {error.line}: {error}") from error
    for value in given:
        for each in value if isinstance(value, list) else [value]:
            if not isinstance(each, dict) or not {"process", "type", "f"} <= each.keys():
                raise JepsenError(f"an event needs :process, :type and :f, not {_shown(each)}")
            process, kind, f = each["process"], each["type"], str(each["f"])
            if not _is_client(process, f):
                continue
            if kind not in _TYPES:
                raise JepsenError(f"unknown event type {_shown(kind)}: use {', '.join(_TYPES)}")
            key = None if each.get("key") is None else str(each["key"])
            yield _Event(process, kind, f, each.get("value"), each.get("error"), key)


def _from_lines(text: str) -> Iterator[_Event]:
    """Yield the events in Jepsen's `history.txt` or log output.

    Ordinary log messages and the continuation lines of error messages are skipped.
    """
    in_error = False
    for number, line in enumerate(text.split("\n"), 1):
        found = _LINE.search(line)
        if found is None or line.lstrip().startswith(";"):
            continue
        # In history.txt, an event starts at the beginning of its line. Text that looks like an
        # event later in a line can be part of a multi-line error message.
        starts_line = not line[: found.start()].strip()
        if in_error and not starts_line:
            continue
        in_error = starts_line and found["type"] in ("fail", "info")
        try:
            yield from _from_line(found)
        except (edn.EdnError, JepsenError) as error:
            raise JepsenError(f"line {number}: {error}") from error


def _from_line(line: re.Match[str]) -> Iterator[_Event]:
    name, kind, f, rest = line.group("process", "type", "f", "rest")
    process: Any = int(name) if re.fullmatch(r"-?[0-9]{1,18}", name) else name.removeprefix(":")
    if not _is_client(process, f):
        return
    if kind in ("fail", "info"):  # old Jepsen versions put the error in the value's place
        yield _Event(process, kind, f, error=rest.partition("\t")[2] or rest or None)
    elif (kind, f, rest) == ("ok", "read", ""):
        raise JepsenError("truncated: a read has no value")
    else:
        yield _Event(process, kind, f, next(edn.values(rest), None))


def _is_client(process: Any, f: str) -> bool:
    """Whether the event comes from a client.

    Raises JepsenError for a client operation without a process number, because silently dropping
    the operation could change the verdict.
    """
    if isinstance(process, int):
        return True
    if process != "nemesis" and f in _NAMES:
        raise JepsenError(f"the process of a {f} must be a number, not {_shown(process)}")
    return False


# -- Keys and values


def _shows_independent_keys(event: _Event) -> bool:
    """Whether the event shows that the history has multiple keys, with values as `[key value]`.

    Jepsen's `independent` module produces such pairs. A write is no evidence, because the written
    value itself could be a pair.
    """
    if event.type != "invoke" or not isinstance(event.value, list):
        return False
    if event.f == "cas":
        return [isinstance(each, list) for each in event.value] == [False, True]
    return event.f in ("read", "acquire", "release")


def _unwrap(events: Sequence[_Event]) -> None:
    """Split each event's `[key value]` pair into the event's key and value.

    The pair is required in invocations and successful reads, and optional in other events.
    """
    for event in events:
        is_needed = event.type == "invoke" or (event.type, event.f) == ("ok", "read")
        if is_needed:
            key, event.value = _pair(event)
            event.key = str(key) if event.key is None else f"{event.key} {key}"
        else:
            event.key = None
            event.value = event.value[1] if _is_pair(event.value) else None


def _complete(events: Sequence[_Event]) -> None:
    """Fill in the fields that Jepsen records in only one event of an operation.

    A missing key is copied from the invocation to the completion. A write's missing value is copied
    from the completion to the invocation.
    """
    invocations: dict[int, _Event] = {}
    for event in events:
        if event.type == "invoke":
            invocations[event.process] = event
        elif invocation := invocations.pop(event.process, None):
            if event.key is None:
                event.key = invocation.key
            if (event.type, event.f, invocation.value) == ("ok", "write", None):
                invocation.value = event.value


def _value(event: _Event) -> Any:
    """Return the argument or the result in the form that the checkers use."""
    match event.f, event.type:
        case _, "fail" | "info":
            return None
        case "cas", "invoke":
            old, new = _pair(event)
            return {"value": new, "expect": {"value": old}}
        case "cas", "ok":
            return {"succeeded": True}
        case ("read", "ok") | ("write", "invoke"):
            return {"value": event.value}
        case "transfer", _:
            raise JepsenError("cannot check a bank history: Jepsen records no opening balances")
    return None if event.f in _NAMES else event.value


def _is_pair(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def _pair(event: _Event) -> tuple[Any, Any]:
    if not _is_pair(event.value):
        raise JepsenError(f"the value of {event.f} must be a pair, not {_shown(event.value)}")
    return event.value[0], event.value[1]


def _shown(given: Any) -> str:
    text = str(given)
    return repr(text if len(text) <= _SHOWN else f"{text[:_SHOWN]}...")
